//! A CustomResourceDefinition without its schemas, which are large and which no controller reads.

use k8s_openapi::{
    ClusterResourceScope, Metadata, Resource,
    apimachinery::pkg::apis::meta::v1::{ObjectMeta, Time},
};
use serde::{Deserialize, Serialize};

/// A CustomResourceDefinition as the controllers decode it. Write it only as a patch: it lacks fields.
#[derive(Clone, Debug, Default, PartialEq, Deserialize, Serialize)]
#[serde(default)]
pub struct Definition {
    /// The metadata.
    pub metadata: ObjectMeta,
    /// The group and the requested names.
    pub spec: Spec,
    /// The accepted names and the conditions.
    pub status: Status,
}

#[derive(Clone, Debug, Default, PartialEq, Deserialize, Serialize)]
#[serde(default)]
pub struct Spec {
    pub group: String,
    pub names: Names,
}

#[derive(Clone, Debug, Default, PartialEq, Deserialize, Serialize)]
#[serde(default, rename_all = "camelCase")]
pub struct Names {
    pub plural: String,
    pub singular: String,
    pub kind: String,
    pub list_kind: String,
    pub short_names: Vec<String>,
    pub categories: Vec<String>,
}

#[derive(Clone, Debug, Default, PartialEq, Deserialize, Serialize)]
#[serde(default, rename_all = "camelCase")]
pub struct Status {
    pub accepted_names: Names,
    pub conditions: Option<Vec<Condition>>,
}

#[derive(Clone, Debug, Default, PartialEq, Deserialize, Serialize)]
#[serde(default, rename_all = "camelCase")]
pub struct Condition {
    #[serde(rename = "type")]
    pub kind: String,
    pub status: String,
    pub reason: String,
    pub message: String,
    pub last_transition_time: Option<Time>,
    /// Only clients set this field, as in Kubernetes. A patch replaces all conditions, so it must carry it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub observed_generation: Option<i64>,
}

impl Status {
    /// Whether a condition is True.
    pub fn is_true(&self, kind: &str) -> bool {
        let mut conditions = self.conditions.iter().flatten();
        conditions.any(|condition| condition.kind == kind && condition.status == "True")
    }

    /// Sets a condition, and keeps its transition time unless its status changes.
    pub fn set(&mut self, kind: &str, is_true: bool, reason: &str, message: &str, now: &Time) {
        let mut new = Condition {
            kind: kind.to_owned(),
            status: if is_true { "True" } else { "False" }.to_owned(),
            reason: reason.to_owned(),
            message: message.to_owned(),
            last_transition_time: Some(now.clone()),
            observed_generation: None,
        };
        let conditions = self.conditions.get_or_insert_default();
        let Some(old) = conditions.iter_mut().find(|condition| condition.kind == kind) else {
            return conditions.push(new);
        };
        if old.status == new.status {
            new.last_transition_time = old.last_transition_time.take();
        }
        new.observed_generation = old.observed_generation;
        *old = new;
    }
}

impl Resource for Definition {
    const API_VERSION: &'static str = "apiextensions.k8s.io/v1";
    const GROUP: &'static str = "apiextensions.k8s.io";
    const KIND: &'static str = "CustomResourceDefinition";
    const VERSION: &'static str = "v1";
    const URL_PATH_SEGMENT: &'static str = "customresourcedefinitions";
    type Scope = ClusterResourceScope;
}

impl Metadata for Definition {
    type Ty = ObjectMeta;

    fn metadata(&self) -> &ObjectMeta {
        &self.metadata
    }

    fn metadata_mut(&mut self) -> &mut ObjectMeta {
        &mut self.metadata
    }
}
