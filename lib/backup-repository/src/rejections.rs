//! The backups that a user has given up in a recovery.
//!
//! The volume's placement has that choice too, but ends with the claim, and a restore of the cluster can undo
//! it. So each volume keeps one file in `rejected/`, which is named by the hash of the volume's name, and
//! encrypted as a lock is.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};
use sha2::{Digest as _, Sha256};
use skiff_protocol::volume::Id;
use skiff_volume_plan::inventory::backup_id;

use crate::{
    ClaimKey, Error, Store,
    catalog::{Backup, read_records},
};

/// The most backups in a record, which keeps it below the size limit of reads.
pub const MAX_REJECTED: usize = 3000;

#[derive(Serialize, Deserialize)]
struct Record {
    backups: BTreeSet<Id>,
}

fn dir(claim_dir: &str) -> String {
    format!("{claim_dir}/rejected")
}

fn file_name(volume: &str) -> String {
    hex::encode(Sha256::digest(volume))
}

/// Returns the path of a volume's record.
pub fn path(claim_dir: &str, volume: &str) -> String {
    format!("{}/{}", dir(claim_dir), file_name(volume))
}

/// Replaces the record of a volume.
pub fn record(
    store: &Store,
    claim_dir: &str,
    key: &ClaimKey,
    volume: &str,
    backups: BTreeSet<Id>,
) -> Result<(), Error> {
    store.write(&path(claim_dir, volume), key.seal(&Record { backups }).into())
}

/// Sets [`Backup::rejected`] for the backups that the record of their own volume names. Returns the error of
/// a corrupt record.
pub(crate) fn mark(
    store: &Store,
    claim_dir: &str,
    key: &ClaimKey,
    backups: &mut [Backup],
) -> Result<Option<Error>, Error> {
    if backups.is_empty() {
        return Ok(None);
    }
    let mut records = BTreeMap::new();
    let corrupt = read_records(store, &dir(claim_dir), key, |name, record: Record| {
        records.insert(name.to_owned(), record.backups);
    })?;
    for backup in backups {
        let rejected = records.get(&file_name(&backup.volume));
        backup.rejected = rejected.is_some_and(|rejected| rejected.contains(&backup_id(&backup.id)));
    }
    Ok(corrupt)
}
