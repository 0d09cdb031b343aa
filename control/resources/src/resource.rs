//! [`Resource`]: the names, schema and rules of one served kind in one version.

use std::{borrow::Cow, sync::Arc};

use serde_json::Value;
use skiff_schema::Schema;

use crate::{
    FieldError, Part, Strategy,
    custom::Custom,
    earlier_releases::ratchet,
    kinds::pod,
    validate::meta::path_prefix,
    value::{get, text},
};

/// One served kind in one version. It owns everything that it describes, so that kinds can come and go at run
/// time.
#[derive(Clone)]
pub struct Resource {
    /// API group, empty for core.
    pub group: Cow<'static, str>,
    /// Version, e.g. `v1`.
    pub version: Cow<'static, str>,
    /// Kind, e.g. `Deployment`.
    pub kind: Cow<'static, str>,
    /// Kind of a list of them.
    pub list_kind: Cow<'static, str>,
    /// Plural name in paths.
    pub plural: Cow<'static, str>,
    /// Singular name.
    pub singular: Cow<'static, str>,
    /// Short names for kubectl.
    pub short_names: Vec<String>,
    /// Categories such as `all`.
    pub categories: Vec<String>,
    /// Lives in a namespace.
    pub namespaced: bool,
    /// Verbs as discovery shows them.
    pub verbs: &'static [&'static str],
    /// Subresources as discovery shows them.
    pub subresources: &'static [Subresource],
    /// The group under which objects are stored (`events` of both groups share one place).
    pub storage_group: Cow<'static, str>,
    /// Differences from the usual handling of writes.
    pub rules: Rules,
    /// Field types, for decoding, patches and managed fields.
    pub schema: Schema,
    /// Behaviour.
    pub strategy: Arc<dyn Strategy>,
    /// `None` for a built-in resource.
    pub custom: Option<Custom>,
}

impl Resource {
    /// Whether this is the resource `plural` of `group`. A custom resource may share its plural or kind with
    /// a built-in one, so never compare those alone.
    pub fn is(&self, group: &str, plural: &str) -> bool {
        self.plural == plural && self.group == group
    }

    /// The key segments under which objects are stored.
    pub fn storage(&self) -> (&str, &str) {
        (&self.storage_group, &self.plural)
    }

    /// The path of the pod spec, for the built-in kinds that have one.
    pub fn pod_spec(&self) -> Option<&'static str> {
        match (&*self.group, &*self.kind) {
            ("", "Pod") => Some("spec"),
            ("", "PodTemplate") => Some("template.spec"),
            ("", "ReplicationController")
            | ("batch", "Job")
            | ("apps", "DaemonSet" | "Deployment" | "ReplicaSet" | "StatefulSet") => {
                Some("spec.template.spec")
            }
            ("batch", "CronJob") => Some("spec.jobTemplate.spec.template.spec"),
            _ => None,
        }
    }

    /// Validates an update, and tolerates stored invalid values that the update leaves unchanged.
    pub fn validate_update(&self, part: Part, new: &Value, old: &Value) -> Vec<FieldError> {
        let mut errors = if self.custom.is_some() {
            // Custom resources ratchet by their schema, and a transition rule may refuse an unchanged value.
            self.strategy.validate_update(part, new, old)
        } else {
            ratchet::update(&*self.strategy, part, new, old)
        };
        let skips_name_rule =
            part == Part::Status || self.custom.is_some() || self.rules.update_skips_name_rule;
        errors.retain(|error| {
            error.field != "metadata.generateName"
                || !skips_name_rule
                || !path_prefix(text(new, "metadata.generateName")).is_empty()
        });
        errors
    }

    /// Returns the warnings for an update. As in Kubernetes, only a pod's status has any, and a workload
    /// repeats none while its generation stays.
    pub fn update_warnings(&self, part: Part, new: &Value, old: &Value) -> Vec<String> {
        let is_same_workload =
            self.pod_spec().is_some() && get(new, "metadata.generation") == get(old, "metadata.generation");
        if part == Part::Status && self.is("", "pods") {
            return pod::warnings::status(new);
        }
        if part == Part::Status || is_same_workload || self.is("", "pods") {
            return Vec::new();
        }
        let mut warnings = self.strategy.warnings(new);
        if self.custom.is_some() {
            let known: std::collections::HashSet<_> = self.strategy.warnings(old).into_iter().collect();
            warnings.retain(|warning| !known.contains(warning));
        }

        warnings.retain(|warning| {
            !warning.starts_with("metadata.name:") && !warning.starts_with("spec.addressType:")
        });
        warnings
    }

    /// Returns the warning for every request to a deprecated resource.
    pub fn deprecation(&self) -> Option<&str> {
        match &self.custom {
            Some(custom) => custom.deprecation.as_deref(),
            None => self
                .is("", "endpoints")
                .then_some("v1 Endpoints is deprecated in v1.33+; use discovery.k8s.io/v1 EndpointSlice"),
        }
    }

    /// Group, version and kind of the body of a subresource.
    pub fn kind_of(&self, subresource: &Subresource) -> (&str, &str, &str) {
        subresource
            .gvk
            .unwrap_or((&self.group, &self.version, &self.kind))
    }
}

/// Per-kind switches of the registry, as in the storage strategies of Kubernetes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Rules {
    /// A PUT of an absent object creates it (`AllowCreateOnUpdate`).
    pub create_on_update: bool,
    /// A PUT must carry a resourceVersion (the opposite of `AllowUnconditionalUpdate`).
    pub update_needs_version: bool,
    /// An update may set a `generateName` that breaks the name rule of the kind.
    pub update_skips_name_rule: bool,
    /// A DELETE answers with the object instead of a Status (`ReturnDeletedObject`).
    pub delete_returns_object: bool,
    /// A DELETE without a propagation policy orphans the dependents (`DefaultGarbageCollectionPolicy`).
    pub orphans_by_default: bool,
}

/// A subresource as discovery shows it.
#[derive(Clone, Copy, Debug)]
pub struct Subresource {
    /// Name, e.g. `status`.
    pub name: &'static str,
    /// Group, version and kind of its body, e.g. `("autoscaling", "v1", "Scale")`; `None`: those of the
    /// resource.
    pub gvk: Option<(&'static str, &'static str, &'static str)>,
    /// Verbs.
    pub verbs: &'static [&'static str],
}
