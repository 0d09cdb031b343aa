//! [`RequestContext`]: the user and options of a write.

use std::{collections::BTreeMap, sync::Arc};

use parking_lot::Mutex;
use skiff_auth::User;

use super::query::FieldValidation;

const MAX_WARNINGS: usize = 100;

/// The user and options of a write.
#[derive(Clone, Debug, Default)]
pub struct RequestContext {
    /// The user (after impersonation).
    pub user: Arc<User>,
    /// `fieldManager`; empty: the first word of the user agent.
    pub field_manager: String,
    /// Whether to run every step except the commit.
    pub dry_run: bool,
    /// The handling of unknown fields.
    pub field_validation: FieldValidation,
    /// Whether the client sent `fieldValidation`. Only then do webhooks see it.
    pub has_field_validation: bool,
    /// `User-Agent`.
    pub user_agent: String,
    /// The hash of the key in the user's certificate; empty without one.
    pub key: String,
    /// This write follows from a request that webhooks and policies have already seen, such as an eviction.
    pub is_nested: bool,
    /// Warnings that go to the client whether the request succeeds or not.
    pub warnings: Warnings,
    /// Annotations for the audit event of the request.
    pub annotations: AuditAnnotations,
}

/// Collects the warnings of one request. The default one discards them.
#[derive(Clone, Debug, Default)]
pub struct Warnings(Option<Arc<Mutex<Vec<String>>>>);

impl Warnings {
    pub(crate) fn collecting() -> Self {
        Self(Some(Arc::default()))
    }

    /// Adds the warnings that are not yet present.
    pub(crate) fn extend<'a>(&self, warnings: impl IntoIterator<Item = &'a str>) {
        let Some(known) = &self.0 else { return };
        let mut known = known.lock();
        for warning in warnings {
            if known.len() < MAX_WARNINGS && !known.iter().any(|known| known == warning) {
                known.push(warning.to_owned());
            }
        }
    }

    pub(crate) fn take(&self) -> Vec<String> {
        self.0
            .as_ref()
            .map(|known| std::mem::take(&mut *known.lock()))
            .unwrap_or_default()
    }
}

/// Collects the audit annotations of one request. The default one discards them.
#[derive(Clone, Debug, Default)]
pub struct AuditAnnotations(Option<Arc<Mutex<ValuesByKey>>>);

type ValuesByKey = BTreeMap<String, Vec<String>>;

impl AuditAnnotations {
    /// The length at which a value from a policy or a webhook is cut.
    pub(crate) const MAX_VALUE_BYTES: usize = 10 * 1024;

    pub(crate) fn collecting() -> Self {
        Self(Some(Arc::default()))
    }

    /// Adds a value to those of a key, unless it is empty or already there.
    pub(crate) fn add(&self, key: &str, value: &str) {
        let Some(known) = &self.0 else { return };
        if value.is_empty() {
            return;
        }
        let mut known = known.lock();
        let values = known.entry(key.to_owned()).or_default();
        if !values.iter().any(|known| known == value) {
            values.push(value.to_owned());
        }
    }

    /// Gives a key its only value, which may be empty. A key that already has a value keeps it.
    pub(crate) fn set(&self, key: &str, value: &str) {
        if let Some(known) = &self.0 {
            known
                .lock()
                .entry(key.to_owned())
                .or_insert_with(|| vec![value.to_owned()]);
        }
    }

    /// The annotations, with the values of each key joined by commas.
    pub(crate) fn joined(&self) -> Vec<(String, String)> {
        let Some(known) = &self.0 else { return Vec::new() };
        known
            .lock()
            .iter()
            .map(|(key, values)| (key.clone(), values.join(", ")))
            .collect()
    }
}

impl RequestContext {
    /// Whether the user is a controller, which may copy from a template that an earlier release stored.
    pub(crate) fn is_controller(&self) -> bool {
        self.user.is_in("system:serviceaccounts:kube-system")
    }

    /// The context of a part of this process that acts under a user's name.
    pub fn internal(user: User, field_manager: &str) -> Self {
        Self {
            user: Arc::new(user),
            field_manager: field_manager.to_owned(),
            ..Self::default()
        }
    }

    /// The context of the API server's own writes.
    pub fn server() -> Self {
        let user = User::authenticated("system:apiserver", &["system:masters"]);
        Self::internal(user, "kube-apiserver")
    }

    /// The name under which fields are managed.
    pub fn manager(&self) -> &str {
        if !self.field_manager.is_empty() {
            return &self.field_manager;
        }
        let agent = self.user_agent.split('/').next().unwrap_or_default();
        if agent.is_empty() { "unknown" } else { agent }
    }
}
