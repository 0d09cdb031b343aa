//! The conditions in an object's status.

use jiff::Timestamp;
use k8s_openapi::{
    api::core::v1::{Node, NodeCondition, NodeStatus, Pod, PodCondition, PodStatus},
    apimachinery::pkg::apis::meta::v1::Time,
};
use serde_json::Value;

use crate::{items, text};

/// One entry of `status.conditions`.
pub trait Condition {
    /// Returns the condition's `type` and its `status`.
    fn type_and_status(&self) -> (&str, &str);

    /// Returns `lastTransitionTime`.
    fn transition_time(&self) -> Option<Timestamp>;
}

/// An object that has conditions, or its typed status.
pub trait Conditions {
    /// The type of one condition.
    type Condition: Condition;

    /// Returns `status.conditions`.
    fn conditions(&self) -> &[Self::Condition];

    /// Returns the first condition of a type.
    fn condition(&self, type_: &str) -> Option<&Self::Condition> {
        self.conditions()
            .iter()
            .find(|it| it.type_and_status().0 == type_)
    }

    /// Returns the condition of a type if its status is `status`: `True`, `False` or `Unknown`.
    fn condition_if(&self, type_: &str, status: &str) -> Option<&Self::Condition> {
        self.condition(type_)
            .filter(|it| it.type_and_status().1 == status)
    }

    /// Whether the condition of a type has this status.
    fn has_condition(&self, type_: &str, status: &str) -> bool {
        self.condition_if(type_, status).is_some()
    }

    /// Whether the condition `Ready` is true.
    fn is_ready(&self) -> bool {
        self.has_condition("Ready", "True")
    }

    /// Returns the time at which a ready object became ready.
    fn ready_since(&self) -> Option<Timestamp> {
        self.condition_if("Ready", "True")?.transition_time()
    }
}

impl Condition for Value {
    fn type_and_status(&self) -> (&str, &str) {
        (text(&self["type"]), text(&self["status"]))
    }

    fn transition_time(&self) -> Option<Timestamp> {
        self["lastTransitionTime"].as_str()?.parse().ok()
    }
}

impl Conditions for Value {
    type Condition = Value;

    fn conditions(&self) -> &[Value] {
        items(&self["status"]["conditions"])
    }
}

macro_rules! implement_typed {
    ($object:ty, $status:ty, $condition:ty) => {
        impl Condition for $condition {
            fn type_and_status(&self) -> (&str, &str) {
                (&self.type_, &self.status)
            }

            fn transition_time(&self) -> Option<Timestamp> {
                self.last_transition_time.as_ref().map(|Time(time)| *time)
            }
        }

        impl Conditions for $status {
            type Condition = $condition;

            fn conditions(&self) -> &[$condition] {
                self.conditions.as_deref().unwrap_or_default()
            }
        }

        impl Conditions for $object {
            type Condition = $condition;

            fn conditions(&self) -> &[$condition] {
                self.status.as_ref().map_or_default(Conditions::conditions)
            }
        }
    };
}

implement_typed!(Pod, PodStatus, PodCondition);
implement_typed!(Node, NodeStatus, NodeCondition);
