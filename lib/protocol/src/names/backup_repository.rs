//! The Secrets that define backup repositories.

/// The namespace of the Secrets.
pub const SECRET_NAMESPACE: &str = "kube-system";
/// The start of a Secret's name. The repository's name follows it.
pub const SECRET_PREFIX: &str = "backup-repository-";
