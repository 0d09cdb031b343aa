//! Lists that Kubernetes refuses when they are empty, although it accepts their absence. Canonical form loses
//! that difference.

use serde_json::Value;

use crate::{
    FieldError, Part, Resource,
    value::{get, list, text},
};

impl Resource {
    /// Returns the errors for empty lists in an object that is not yet in canonical form.
    pub fn empty_list_errors(&self, part: Part, object: &Value) -> Vec<FieldError> {
        let errors = |reason, message: &str, fields: Vec<String>| {
            let error = |field| FieldError {
                reason,
                field,
                message: message.to_owned(),
                rule: None,
            };
            fields.into_iter().map(error).collect()
        };
        if let Some(path) = self.pod_spec()
            && let Some(spec) = get(object, path)
        {
            let fields = forbidden(part, spec)
                .iter()
                .map(|field| format!("{path}.{field}"))
                .collect();
            return errors("FieldValueForbidden", FORBIDDEN, fields);
        }
        match (part, &*self.group, &*self.kind) {
            (Part::Main, "autoscaling", "HorizontalPodAutoscaler") => {
                let fields = empty(
                    object,
                    &[
                        "spec.behavior.scaleUp.policies",
                        "spec.behavior.scaleDown.policies",
                    ],
                );
                errors(
                    "FieldValueRequired",
                    "Required value: must specify at least one Policy",
                    fields.map(str::to_owned).collect(),
                )
            }
            (Part::Main, "resource.k8s.io", "ResourceClaimTemplate") => {
                let fields = empty(&object["spec"], TEMPLATE_METADATA).map(|field| format!("spec.{field}"));
                errors("FieldValueForbidden", FORBIDDEN, fields.collect())
            }
            _ => Vec::new(),
        }
    }
}

const FORBIDDEN: &str = "Forbidden: cannot be set, even to an empty list";
const TEMPLATE_METADATA: &[&str] = &[
    "metadata.finalizers",
    "metadata.managedFields",
    "metadata.ownerReferences",
];

/// Returns the paths at which `value` has an empty list.
fn empty<'a>(value: &'a Value, paths: &'a [&'a str]) -> impl Iterator<Item = &'a str> {
    paths.iter().copied().filter(|path| {
        get(value, path)
            .and_then(Value::as_array)
            .is_some_and(Vec::is_empty)
    })
}

/// Returns the forbidden empty lists of a pod spec.
fn forbidden(part: Part, spec: &Value) -> Vec<String> {
    let mut fields = Vec::new();
    match part {
        Part::Main => {
            fields.extend(empty(spec, &["resources.claims"]).map(str::to_owned));
            if text(spec, "os.name") == "windows" {
                fields.extend(empty(spec, &["securityContext.supplementalGroups"]).map(str::to_owned));
            }
            for (index, volume) in list(spec, "volumes").iter().enumerate() {
                let found = empty(&volume["ephemeral"]["volumeClaimTemplate"], TEMPLATE_METADATA);
                fields.extend(
                    found.map(|field| format!("volumes[{index}].ephemeral.volumeClaimTemplate.{field}")),
                );
            }
        }
        Part::Other("ephemeralcontainers") => {
            for (index, container) in list(spec, "ephemeralContainers").iter().enumerate() {
                let found = empty(
                    container,
                    &["ports", "resizePolicy", "resources.claims", "restartPolicyRules"],
                );
                fields.extend(found.map(|field| format!("ephemeralContainers[{index}].{field}")));
            }
        }
        _ => {}
    }
    fields.truncate(crate::validate::MAX_ERRORS);
    fields
}
