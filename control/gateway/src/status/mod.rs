//! Builds statuses. Other controllers' entries and conditions stay, and a transition time changes only with
//! its condition's status.

mod class;
mod gateway;
mod route;

use serde_json::{Value, json};
use skiff_formats::json::list;

pub use self::{
    class::for_class,
    gateway::NodeState,
    route::{for_policy, for_route},
};
use crate::{Kind, Meta};

/// The types of conditions that are present only while they are true.
const OCCASIONAL: [&str; 3] = [
    "PartiallyInvalid",
    "OverlappingTLSConfig",
    "InsecureFrontendValidationMode",
];

/// The reason and message of a condition that reports a problem.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Fault {
    pub(crate) reason: &'static str,
    pub(crate) message: String,
}

impl Fault {
    /// Creates a fault with one of the specification's reasons.
    pub fn new(reason: &'static str, message: impl Into<String>) -> Self {
        Self {
            reason,
            message: message.into(),
        }
    }

    pub(crate) fn unsupported(message: impl Into<String>) -> Self {
        Self::new("UnsupportedValue", message)
    }
}

/// A status that differs from the stored one.
#[derive(Debug, PartialEq)]
pub struct Update {
    /// The object's kind.
    pub kind: Kind,
    /// The object's metadata. The resource version is the precondition of the write.
    pub meta: Meta,
    /// A merge patch for the object's status.
    pub status: Value,
}

impl Update {
    fn unless_stored(kind: Kind, meta: &Meta, stored: &Value, status: Value) -> Option<Self> {
        let is_stored = |(field, value): (&String, &Value)| {
            stored[field] == *value || stored[field].is_null() && *value == json!([])
        };
        (!status.as_object()?.iter().all(is_stored)).then(|| Self {
            kind,
            meta: meta.clone(),
            status,
        })
    }
}

struct Condition {
    name: &'static str,
    is_true: bool,
    detail: Fault,
}

impl Condition {
    /// Returns a condition that is true unless there is a fault.
    fn unless(name: &'static str, fault: Option<&Fault>) -> Self {
        Self {
            name,
            is_true: fault.is_none(),
            detail: fault.cloned().unwrap_or(Fault::new(name, "")),
        }
    }

    /// Returns a condition that is true, with a remark.
    fn with(name: &'static str, detail: Fault) -> Self {
        Self {
            name,
            is_true: true,
            detail,
        }
    }

    /// Sets the message if the condition is true.
    fn with_message(mut self, message: Option<&str>) -> Self {
        if self.is_true
            && let Some(message) = message
        {
            message.clone_into(&mut self.detail.message);
        }
        self
    }
}

/// Returns the new `conditions` of `stored`, which is a status or an entry of one.
fn merge(stored: &Value, conditions: &[Condition], meta: &Meta, now: &str) -> Vec<Value> {
    let mut merged = list(stored, "conditions").to_vec();
    let is_over = |name: &str| conditions.iter().all(|condition| condition.name != name);
    merged.retain(|known| {
        !OCCASIONAL
            .iter()
            .any(|name| known["type"] == *name && is_over(name))
    });
    for Condition {
        name,
        is_true,
        detail,
    } in conditions
    {
        let mut new = json!({
            "type": name, "status": if *is_true { "True" } else { "False" }, "reason": detail.reason,
            "message": detail.message, "observedGeneration": meta.generation, "lastTransitionTime": now,
        });
        match merged.iter_mut().find(|known| known["type"] == *name) {
            Some(known) => {
                if known["status"] == new["status"] {
                    new["lastTransitionTime"] = known["lastTransitionTime"].take();
                }
                *known = new;
            }
            None => merged.push(new),
        }
    }
    merged
}
