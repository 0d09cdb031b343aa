//! The advice for a corrupt store. It names only the repair that fits the server's cluster and loses least.

use anyhow::anyhow;
use skiff_control::{OpenError, members::identity::Identity, snapshot::Offline};
use skiff_support::remedy;

use crate::{output::error_chain, paths::Paths, topology};

/// Adds the repair to the error of a server whose store is corrupt. Returns any other error as it is.
pub fn advise(paths: &Paths, error: anyhow::Error) -> anyhow::Error {
    match (error.downcast_ref(), Identity::load(&paths.data)) {
        (Some(OpenError::Damaged { .. }), Ok(Some(identity))) => {
            anyhow!("{}. {}", error_chain(&error), repair(paths, &identity))
        }
        _ => error,
    }
}

fn repair(paths: &Paths, identity: &Identity) -> String {
    let reset = remedy!("server reset");
    if identity.members.iter().any(|member| member.id != identity.id) {
        return match topology::attachment(paths) {
            Some(_) => format!("The other servers have its data: run {reset}, and start the cluster again"),
            None => format!(
                "The other servers have its data: run `skiff server remove {}` on one of them, and {reset} here, and join again",
                identity.id
            ),
        };
    }
    let store = paths.data.join("store");
    // Opening would create a store that is missing, whose disk may only be unmounted.
    if store.join("FORMAT").exists() && Offline::open(&store, identity.id).is_ok_and(|store| store.lost() > 0)
    {
        return format!(
            "Only the end of the log is affected, and {} keeps the rest",
            remedy!("server --recover")
        );
    }
    format!(
        "Run {reset}, and then {}. Without a backup, move {store:?} away instead, and run {} with its `checkpoint` file if \
         that is intact, or else with the newest file of {:?}",
        remedy!("restore BACKUP"),
        remedy!("snapshot restore FILE"),
        paths.snapshots()
    )
}
