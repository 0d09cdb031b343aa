//! MutatingWebhookConfiguration and ValidatingWebhookConfiguration.

use std::collections::HashSet;

use serde_json::{Value, json};

use crate::{
    Column, Part, Strategy, meta,
    print::{AGE, NAME, column},
    validate::{
        Errors, Path, expression, labels,
        meta::{self as metadata, Scope},
        names, webhook,
    },
    value::{get, get_mut, int, list, list_mut, set_default, text},
};

pub(crate) struct WebhookConfiguration {
    pub(crate) mutating: bool,
}

impl Strategy for WebhookConfiguration {
    fn default(&self, object: &mut Value) {
        for hook in list_mut(object, "webhooks") {
            set_default(hook, "failurePolicy", "Fail");
            set_default(hook, "matchPolicy", "Equivalent");
            set_default(hook, "namespaceSelector", json!({}));
            set_default(hook, "objectSelector", json!({}));
            set_default(hook, "timeoutSeconds", 10);
            if self.mutating {
                set_default(hook, "reinvocationPolicy", "Never");
            }
            if let Some(service) = get_mut(hook, "clientConfig.service") {
                set_default(service, "port", 443);
            }
            list_mut(hook, "rules")
                .iter_mut()
                .for_each(|rule| set_default(rule, "scope", "*"));
        }
    }

    fn prepare_create(&self, object: &mut Value) {
        meta::first_generation(object);
    }

    fn prepare_update(&self, _part: Part, new: &mut Value, old: &Value) {
        meta::count_changes(new, old, &["webhooks"]);
    }

    fn check_create(&self, errors: &mut Errors, object: &Value) {
        metadata::extension_object(errors, object, Scope::Cluster, names::dns1123_subdomain);
        let root = Path::root("webhooks");
        let mut seen = HashSet::new();
        for (index, hook) in list(object, "webhooks").iter().enumerate() {
            let path = root.index(index);
            let name = text(hook, "name");
            validate_webhook(errors, &path, hook);
            if !name.is_empty() && !seen.insert(name) {
                errors.duplicate(&path.field("name"), name);
            }
        }
    }

    fn columns(&self) -> &'static [Column] {
        const COLUMNS: &[Column] = &[NAME, column("Webhooks", "integer", "Number of webhooks."), AGE];
        COLUMNS
    }

    fn own_cells(&self, object: &Value, _now: i64) -> Vec<Value> {
        vec![list(object, "webhooks").len().into()]
    }
}

fn validate_webhook(errors: &mut Errors, path: &Path<'_>, hook: &Value) {
    match text(hook, "name") {
        "" => errors.required(&path.field("name"), ""),
        name if name.split('.').count() < 3 => {
            errors.invalid(
                &path.field("name"),
                name,
                "should be a domain with at least three segments separated by dots",
            );
        }
        name => errors.invalid_each(&path.field("name"), name, names::dns1123_subdomain(name)),
    }
    for (index, rule) in list(hook, "rules").iter().enumerate() {
        webhook::rule(errors, &path.field("rules").index(index), rule);
    }
    for (field, allowed) in [
        ("failurePolicy", ["Fail", "Ignore"]),
        ("matchPolicy", ["Equivalent", "Exact"]),
        ("reinvocationPolicy", ["IfNeeded", "Never"]),
    ] {
        errors.enumerated(&path.field(field), get(hook, field), &allowed);
    }
    match get(hook, "sideEffects") {
        None => errors.required(
            &path.field("sideEffects"),
            "must specify one of None, NoneOnDryRun",
        ),
        class => errors.enumerated(&path.field("sideEffects"), class, &["None", "NoneOnDryRun"]),
    }
    if let Some(seconds) = int(hook, "timeoutSeconds").filter(|seconds| !(1..=30).contains(seconds)) {
        errors.invalid(
            &path.field("timeoutSeconds"),
            seconds,
            "the timeout value must be between 1 and 30 seconds",
        );
    }
    for field in ["namespaceSelector", "objectSelector"] {
        labels::selector(errors, &path.field(field), get(hook, field));
    }
    expression::match_conditions(errors, path, hook, &Default::default());
    webhook::client_config(errors, &path.field("clientConfig"), &hook["clientConfig"]);
    webhook::review_versions(
        errors,
        &path.field("admissionReviewVersions"),
        list(hook, "admissionReviewVersions"),
    );
}
