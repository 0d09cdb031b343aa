//! Members' versions, and the rule for raising the cluster's log format.
//!
//! ```text
//! member ── header of its Raft stream ──► leader ──► all support format N ──► /skiff/log-format = N
//! ```

use std::fmt;

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use skiff_store::{Compare, Error, Op, Store, Txn, format};

use super::record;

/// The release that a member runs.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Version {
    /// As `skiff --version` prints it.
    pub release: String,
    /// The newest log format that it supports.
    pub log_format: u8,
}

/// The value of the header: `0.2.0; log-format=1`.
impl fmt::Display for Version {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}; log-format={}", self.release, self.log_format)
    }
}

impl Version {
    /// The version of this binary.
    pub fn current() -> Self {
        Self {
            release: env!("CARGO_PKG_VERSION").into(),
            log_format: format::NEWEST,
        }
    }

    /// Parses the header that [`Display`](fmt::Display) writes, ignoring parameters of later releases.
    pub fn from_header(header: &str) -> Self {
        let mut parts = header.split(';').map(str::trim);
        Self {
            release: parts.next().unwrap_or_default().to_owned(),
            // Without a readable format the member counts as the oldest, which holds the format back.
            log_format: parts
                .find_map(|part| part.strip_prefix("log-format=")?.parse().ok())
                .unwrap_or(format::FIRST),
        }
    }

    /// Checks that this release can be a member of the cluster in `store`.
    ///
    /// # Errors
    /// If the cluster's log format is newer.
    pub fn check(&self, store: &Store) -> Result<(), TooOld> {
        let cluster_format = store.log_format();
        if cluster_format > self.log_format {
            return Err(TooOld {
                version: self.clone(),
                cluster_format,
            });
        }
        Ok(())
    }
}

/// A server whose release cannot read the cluster's log.
#[derive(Debug, thiserror::Error)]
#[error(
    "the cluster uses log format {cluster_format}, but skiff {} supports only up to format {}; upgrade this server",
    version.release,
    version.log_format
)]
pub struct TooOld {
    version: Version,
    cluster_format: u8,
}

/// Raises the log format as far as all members support.
///
/// `running` gives the version of a member that is connected now. One that is not connected holds the format
/// back whatever its record says, because it may come back with another binary.
pub(super) async fn reconcile(store: &Store, running: impl Fn(u64) -> Option<Version>) -> Result<(), Error> {
    // Read before the records: a server that joins after this changes the counter and fails the transaction.
    let mut compare = vec![
        record::unchanged(store, record::NEXT),
        record::unchanged(store, format::KEY),
    ];
    // A member whose record cannot be parsed may not support a newer format. The failure has been logged.
    let Some(records) = record::all_if_readable(store) else {
        return Ok(());
    };
    let mut supported = Vec::new();
    for stored in records {
        supported.push(running(stored.record.id).map(|version| version.log_format));
        compare.push(Compare::At(record::key_of(stored.record.id), stored.revision));
    }
    // `None` sorts first.
    let common = supported.into_iter().min().flatten();
    let Some(common) = common.filter(|common| *common > store.log_format()) else {
        return Ok(());
    };
    let raise = Op::Put(Bytes::from_static(format::KEY.as_bytes()), record::value(&common));
    let ops = vec![raise];
    store.commit(Txn { compare, ops }).await?;
    tracing::info!(
        log_format = common,
        "all members support a newer log format; it is now in use"
    );
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::members::record::{AddError, Applicant, Record};

    fn supporting(log_format: u8) -> Version {
        Version {
            release: format!("0.{log_format}.0"),
            log_format,
        }
    }

    async fn add(store: &Store, key: &str, log_format: u8) -> Result<Record, AddError> {
        let applicant = Applicant {
            name: key.into(),
            address: "127.0.0.1:1".parse().unwrap(),
            key: key.into(),
            version: supporting(log_format),
        };
        record::add(store, &applicant).await
    }

    /// Reconciles until nothing changes, with members 2 and up running these formats. Returns the cluster's
    /// format.
    async fn settle(store: &Store, running: [Option<u8>; 3]) -> u8 {
        loop {
            let before = store.revision();
            reconcile(store, |id| running[id as usize - 2].map(supporting))
                .await
                .unwrap();
            if store.revision() == before {
                return store.log_format();
            }
        }
    }

    async fn three_old_members(dir: &std::path::Path) -> Store {
        let store = Store::open(skiff_store::Config::new(dir)).await.unwrap();
        for key in ["a", "b", "c"] {
            add(&store, key, 1).await.unwrap();
        }
        store
    }

    #[test]
    fn the_header_round_trips_and_tolerates_later_parameters() {
        assert_eq!(supporting(2).to_string(), "0.2.0; log-format=2");
        assert_eq!(Version::from_header("0.2.0; log-format=2"), supporting(2));
        assert_eq!(
            Version::from_header("0.3.0; later=x; log-format=3"),
            supporting(3)
        );
        assert_eq!(Version::from_header("0.1.0; log-format=many"), supporting(1));
    }

    #[tokio::test]
    async fn the_format_rises_only_when_every_member_is_connected_and_supports_it() {
        let dir = tempfile::tempdir().unwrap();
        let store = three_old_members(dir.path()).await;
        assert_eq!(settle(&store, [Some(2), Some(2), Some(1)]).await, 1);
        // Member 3 has published format 2, but is down while the last one is upgraded, and comes back with
        // another binary.
        assert_eq!(settle(&store, [Some(2), None, Some(2)]).await, 1);
        assert_eq!(settle(&store, [Some(2), Some(1), Some(2)]).await, 1);
        assert_eq!(settle(&store, [Some(3), Some(2), Some(3)]).await, 2);
        assert_eq!(settle(&store, [Some(1), Some(1), Some(1)]).await, 2);
    }

    #[tokio::test]
    async fn a_server_that_is_too_old_cannot_join() {
        let dir = tempfile::tempdir().unwrap();
        let store = three_old_members(dir.path()).await;
        assert_eq!(settle(&store, [Some(2); 3]).await, 2);
        let refusal = add(&store, "d", 1).await.unwrap_err().to_string();
        assert!(refusal.contains("log format 2, but skiff 0.1.0"), "{refusal}");
        assert_eq!(record::all(&store).len(), 3);
        add(&store, "d", 2).await.unwrap();
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn an_old_server_that_joins_at_the_same_time_holds_the_format_back() {
        let dir = tempfile::tempdir().unwrap();
        let store = three_old_members(dir.path()).await;
        assert_eq!(settle(&store, [Some(2), Some(2), None]).await, 1);
        assert_eq!(settle(&store, [None, Some(2), Some(2)]).await, 1);
        let joins_meanwhile = |_| {
            let join = || tokio::runtime::Handle::current().block_on(add(&store, "d", 1));
            tokio::task::block_in_place(join).unwrap();
            Some(supporting(2))
        };
        let outcome = reconcile(&store, joins_meanwhile).await;
        assert!(matches!(outcome, Err(Error::Conflict { .. })), "{outcome:?}");
        assert_eq!(store.log_format(), 1);
    }

    #[tokio::test]
    async fn a_record_that_cannot_be_parsed_holds_the_format_back() {
        let dir = tempfile::tempdir().unwrap();
        let store = three_old_members(dir.path()).await;
        let txn = Txn {
            compare: Vec::new(),
            ops: vec![Op::Put(record::key_of(4), record::value(&"damaged"))],
        };
        store.commit(txn).await.unwrap();
        assert_eq!(settle(&store, [Some(2), Some(2), None]).await, 1);
    }
}
