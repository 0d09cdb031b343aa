//! Role, ClusterRole, RoleBinding, ClusterRoleBinding.

use serde_json::Value;

use crate::{
    Column, Part, Strategy,
    print::{AGE, NAME, column, wide},
    validate::{
        Errors, Path, fields, labels,
        meta::{self as metadata, Scope},
        names, required_text,
    },
    value::{get, get_mut, list, list_mut, set_default_text, text},
};

const GROUP: &str = "rbac.authorization.k8s.io";

/// Role and ClusterRole.
pub(crate) struct Role {
    pub(crate) cluster: bool,
}

/// RoleBinding and ClusterRoleBinding.
pub(crate) struct RoleBinding {
    pub(crate) cluster: bool,
}

impl Strategy for Role {
    fn check_create(&self, errors: &mut Errors, object: &Value) {
        metadata::object(errors, object, scope(self.cluster), names::path_segment);
        let rules = Path::root("rules");
        for (i, rule) in list(object, "rules").iter().enumerate() {
            self.rule(errors, &rules.index(i), rule);
        }
        if let Some(aggregation) = get(object, "aggregationRule") {
            let selectors = list(aggregation, "clusterRoleSelectors");
            if selectors.is_empty() {
                errors.required(
                    &Path::root("aggregationRule.clusterRoleSelectors"),
                    "at least one clusterRoleSelector required if aggregationRule is non-nil",
                );
            }
            for (i, selector) in selectors.iter().enumerate() {
                let path = Path::root("aggregationRule.clusterRoleSelectors");
                labels::selector(errors, &path.index(i), Some(selector));
            }
        }
    }
}

impl Strategy for RoleBinding {
    fn default(&self, object: &mut Value) {
        if let Some(role) = get_mut(object, "roleRef") {
            set_default_text(role, "apiGroup", GROUP);
        }
        for subject in list_mut(object, "subjects") {
            if matches!(text(subject, "kind"), "User" | "Group") {
                set_default_text(subject, "apiGroup", GROUP);
            }
        }
    }

    fn check_create(&self, errors: &mut Errors, object: &Value) {
        metadata::object(errors, object, scope(self.cluster), names::path_segment);
        self.role_ref(errors, object);
        let subjects = Path::root("subjects");
        for (i, found) in list(object, "subjects").iter().enumerate() {
            subject(errors, &subjects.index(i), found, self.cluster);
        }
    }

    fn check_update(&self, errors: &mut Errors, _part: Part, new: &Value, old: &Value) {
        metadata::update(errors, new, old);
        if get(new, "roleRef") != get(old, "roleRef") {
            errors.invalid(
                &Path::root("roleRef"),
                get(new, "roleRef").cloned().unwrap_or_default(),
                "cannot change roleRef",
            );
        }
        errors.append(self.validate(new));
    }

    fn columns(&self) -> &'static [Column] {
        const COLUMNS: &[Column] = &[
            NAME,
            column("Role", "string", "The role that is granted."),
            AGE,
            wide("Users", "string", "Users it is granted to."),
            wide("Groups", "string", "Groups it is granted to."),
            wide("ServiceAccounts", "string", "Service accounts it is granted to."),
        ];
        COLUMNS
    }

    fn own_cells(&self, object: &Value, _now: i64) -> Vec<Value> {
        let subjects = |kind: &str| -> Value {
            list(object, "subjects")
                .iter()
                .filter(|s| text(s, "kind") == kind)
                .map(|s| match text(s, "namespace") {
                    namespace if kind == "ServiceAccount" && !namespace.is_empty() => {
                        format!("{namespace}/{}", text(s, "name"))
                    }
                    _ => text(s, "name").to_owned(),
                })
                .collect::<Vec<_>>()
                .join(", ")
                .into()
        };
        vec![
            format!(
                "{}/{}",
                text(object, "roleRef.kind"),
                text(object, "roleRef.name")
            )
            .into(),
            subjects("User"),
            subjects("Group"),
            subjects("ServiceAccount"),
        ]
    }
}

fn scope(cluster: bool) -> Scope {
    if cluster {
        Scope::Cluster
    } else {
        Scope::Namespaced
    }
}

impl Role {
    fn rule(&self, errors: &mut Errors, path: &Path<'_>, rule: &Value) {
        if list(rule, "verbs").is_empty() {
            errors.required(&path.field("verbs"), "verbs must contain at least one value");
        }
        let urls = list(rule, "nonResourceURLs");
        let resources = ["apiGroups", "resources", "resourceNames"]
            .iter()
            .any(|f| !list(rule, f).is_empty());
        if !urls.is_empty() {
            let at = path.field("nonResourceURLs");
            if !self.cluster {
                errors.invalid(
                    &at,
                    urls.to_vec(),
                    "namespaced rules cannot apply to non-resource URLs",
                );
            }
            if resources {
                errors.invalid(
                    &at,
                    urls.to_vec(),
                    "rules cannot apply to both regular resources and non-resource URLs",
                );
            }
            return;
        }
        if list(rule, "apiGroups").is_empty() {
            errors.required(
                &path.field("apiGroups"),
                "resource rules must supply at least one api group",
            );
        }
        if list(rule, "resources").is_empty() {
            errors.required(
                &path.field("resources"),
                "resource rules must supply at least one resource",
            );
        }
    }
}

impl RoleBinding {
    fn role_ref(&self, errors: &mut Errors, object: &Value) {
        let path = Path::root("roleRef");
        let role = &object["roleRef"];
        fields::supported(errors, &path, role, "apiGroup", &[GROUP]);
        let kinds: &[&str] = if self.cluster {
            &["ClusterRole"]
        } else {
            &["Role", "ClusterRole"]
        };
        fields::supported(errors, &path, role, "kind", kinds);
        fields::name(errors, &path, role, "name", names::path_segment);
    }
}

fn subject(errors: &mut Errors, path: &Path<'_>, subject: &Value, is_cluster_wide: bool) {
    required_text(errors, path, subject, "name");
    match text(subject, "kind") {
        "ServiceAccount" => {
            fields::name_or_empty(errors, path, subject, "name", names::dns1123_subdomain);
            fields::supported(errors, path, subject, "apiGroup", &[""]);
            // In a RoleBinding it defaults to the binding's own.
            if is_cluster_wide {
                required_text(errors, path, subject, "namespace");
            }
        }
        "User" | "Group" => fields::supported(errors, path, subject, "apiGroup", &[GROUP]),
        kind => errors.not_supported(&path.field("kind"), kind, &["ServiceAccount", "User", "Group"]),
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_service_account_needs_a_namespace_only_in_a_cluster_role_binding() {
        let fields = |cluster, metadata: Value| {
            let binding = json!({"metadata": metadata, "subjects": [{"kind": "ServiceAccount", "name": "s"}],
                "roleRef": {"apiGroup": GROUP, "kind": "ClusterRole", "name": "view"}});
            let errors = RoleBinding { cluster }.validate(&binding);
            errors.into_iter().map(|error| error.field).collect::<Vec<_>>()
        };
        assert!(fields(false, json!({"name": "b", "namespace": "n"})).is_empty());
        assert_eq!(fields(true, json!({"name": "b"})), ["subjects[0].namespace"]);
    }
}
