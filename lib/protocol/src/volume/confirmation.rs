//! The mark of a restored cluster, until an administrator confirms it as the successor of its original.

use std::collections::BTreeMap;

use serde::Deserialize;

/// Annotation of the namespace `kube-system` in a restored cluster, until an administrator confirms that
/// cluster as the successor of its original.
pub const UNCONFIRMED_RESTORE: &str = "skiff.dev/unconfirmed-restore";
/// The reason for which a cluster with [`UNCONFIRMED_RESTORE`] takes no backup, as a clause for messages.
pub const AWAITS_CONFIRMATION: &str = "the restored cluster waits to be confirmed as the original's successor, with `skiff server confirm-restore`";

/// Whether the annotations of the namespace `kube-system` say that the cluster awaits its confirmation.
pub fn awaits_confirmation(annotations: &BTreeMap<String, String>) -> bool {
    annotations.contains_key(UNCONFIRMED_RESTORE)
}

/// Like [`awaits_confirmation`], for that namespace as JSON. One that cannot be read may have the mark.
pub fn json_awaits_confirmation(namespace: &[u8]) -> bool {
    #[derive(Deserialize)]
    struct Namespace {
        metadata: Metadata,
    }
    #[derive(Deserialize)]
    struct Metadata {
        annotations: Option<BTreeMap<String, String>>,
    }
    match serde_json::from_slice::<Namespace>(namespace) {
        Ok(namespace) => awaits_confirmation(&namespace.metadata.annotations.unwrap_or_default()),
        Err(_) => true,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_namespace_that_cannot_be_read_counts_as_marked() {
        let marked = format!(r#"{{"metadata": {{"annotations": {{"{UNCONFIRMED_RESTORE}": ""}}}}}}"#);
        for (namespace, is_marked) in [
            (r#"{"metadata": {}}"#, false),
            (r#"{"metadata": {"annotations": {"other": "true"}}}"#, false),
            (&marked, true),
            (r#"{"metadata": {"annotations": []}}"#, true),
            ("{", true),
        ] {
            assert_eq!(
                json_awaits_confirmation(namespace.as_bytes()),
                is_marked,
                "{namespace}"
            );
        }
    }
}
