//! [`RequestContext`]: who writes, and with which options.

use std::sync::Arc;

use skiff_auth::User;

use super::query::FieldValidation;

/// Who writes, and how.
#[derive(Clone, Debug, Default)]
pub struct RequestContext {
    /// The user (after impersonation).
    pub user: Arc<User>,
    /// `fieldManager`; empty: the first word of the user agent.
    pub field_manager: String,
    /// Everything but the write.
    pub dry_run: bool,
    /// What happens to unknown fields.
    pub field_validation: FieldValidation,
    /// `User-Agent`.
    pub user_agent: String,
    /// What names the key of the user's certificate; empty without one.
    pub key: String,
}

impl RequestContext {
    /// The context of a part of this process that acts under a user's name.
    pub fn internal(user: User, field_manager: &str) -> Self {
        Self {
            user: Arc::new(user),
            field_manager: field_manager.to_owned(),
            ..Self::default()
        }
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
