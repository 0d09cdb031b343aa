//! Decides which transactions may use the log's reserved space while the disk is full.

use crate::{Op, Txn, key};

/// The size of the reserve: above the largest log record, and enough for hundreds of deletions.
pub(crate) const BYTES: u64 = 8 << 20;

/// Returns whether a transaction only deletes objects or advances their deletion. `exists` tells whether a
/// key is stored.
///
/// That includes updates of PersistentVolumes, which are released before their data is removed.
pub(crate) fn frees_space(txn: &Txn, exists: impl Fn(&[u8]) -> bool) -> bool {
    const TERMINATING: &[u8] = b"\"deletionTimestamp\":\"";
    let volumes = key::prefix("", "persistentvolumes", None);
    txn.ops.iter().all(|op| match op {
        Op::Delete(..) => true,
        Op::Put(key, value) => {
            let is_terminating = || {
                value
                    .bytes
                    .windows(TERMINATING.len())
                    .any(|part| part == TERMINATING)
            };
            exists(key) && (key.starts_with(&volumes) || is_terminating())
        }
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Value;

    #[test]
    fn deletions_and_their_steps_free_space() {
        let put = |plural, name, json: &'static str| {
            let value = Value {
                bytes: json.into(),
                revision_at: None,
            };
            Op::Put(key::object("", plural, "", name), value)
        };
        let frees = |ops| {
            frees_space(
                &Txn {
                    ops,
                    ..Txn::default()
                },
                |key| key.ends_with(b"old"),
            )
        };
        let terminating = r#"{"metadata":{"deletionTimestamp":"2026-01-01T00:00:00Z"}}"#;
        let delete = || Op::Delete(key::object("", "pods", "", "old"), None);
        assert!(frees(vec![delete(), put("pods", "old", terminating)]));
        assert!(frees(vec![put("persistentvolumes", "old", "{}")]));
        assert!(!frees(vec![delete(), put("pods", "old", "{}")]));
        assert!(!frees(vec![put("pods", "new", terminating)]));
        assert!(!frees(vec![put("persistentvolumes", "new", "{}")]));
    }
}
