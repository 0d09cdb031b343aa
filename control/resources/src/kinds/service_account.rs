//! ServiceAccount.

use serde_json::Value;
use skiff_support::boolean;

use crate::{
    Column, Part, Strategy, meta,
    print::{AGE, NAME},
    validate::{
        Errors,
        meta::{self as metadata, Scope},
        names,
    },
    value::list_mut,
};

const LIMIT_SECRETS: &str = "kubernetes.io/enforce-mountable-secrets";

/// Whether the pods of an account may name only the Secrets that it lists.
pub fn limits_secrets(account: &Value) -> bool {
    let value = account["metadata"]["annotations"][LIMIT_SECRETS].as_str();
    value.and_then(boolean::parse) == Some(true)
}

pub(crate) struct ServiceAccount;

impl Strategy for ServiceAccount {
    fn prepare_create(&self, object: &mut Value) {
        for secret in list_mut(object, "secrets")
            .iter_mut()
            .filter_map(Value::as_object_mut)
        {
            secret.retain(|field, _| field == "name");
        }
    }

    fn prepare_update(&self, _part: Part, new: &mut Value, old: &Value) {
        self.prepare_create(new);
        meta::keep_generation(new, old);
    }

    fn check_create(&self, errors: &mut Errors, object: &Value) {
        metadata::object(errors, object, Scope::Namespaced, names::dns1123_subdomain);
    }

    fn warnings(&self, object: &Value) -> Vec<String> {
        let advice = "prefer separate namespaces to isolate access to mounted secrets";
        let found = object["metadata"]["annotations"].get(LIMIT_SECRETS);
        Vec::from_iter(
            found.map(|_| format!("metadata.annotations[{LIMIT_SECRETS}]: deprecated in v1.32+; {advice}")),
        )
    }

    fn columns(&self) -> &'static [Column] {
        const COLUMNS: &[Column] = &[NAME, AGE];
        COLUMNS
    }
}
