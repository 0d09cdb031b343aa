//! The commands that messages advise where the right one depends on the state of the directories. A command
//! that is advised must be accepted in that state. The end-to-end test `repair::advice` checks that by
//! running the commands of real errors, and `cli::advice_tests` checks that every advised command parses.

use anyhow::anyhow;
use skiff_control::{OpenError, members::identity::Identity, snapshot::Offline};
use skiff_support::{Remedy, remedy};

use crate::{
    output::{error_chain, printable},
    paths::{Paths, names},
    server_state,
    settings::Record,
    systemd::services,
    topology::{self, Node, NodeId},
};

/// Returns the commands that start what these directories hold, or else a new cluster.
pub fn start(paths: &Paths) -> String {
    let cluster = cluster_program(paths);
    let start = match services::start_command(paths) {
        Some(command) => format!("`{command}`"),
        None if topology::attachment(paths).is_none() && paths.is_node_only() => remedy!("agent").to_string(),
        None => remedy!("up").via(&cluster).to_string(),
    };
    // If a mark cannot be read, the start reports that.
    if let Ok(Some(words)) = server_state::interrupted_restore(paths) {
        return format!("{} and then {start}", remedy!("{}", printable(&words)));
    }
    if paths.data.join(names::RESETTING).exists() {
        return format!("{}, which was interrupted", remedy!("server reset"));
    }
    if server_state::is_waiting(paths) && topology::attachment(paths).is_none() {
        return format!(
            "{} and then {}, or with {}",
            remedy!("restore BACKUP"),
            remedy!("up"),
            remedy!("server --join URL --token-file FILE")
        );
    }
    start
}

/// Returns the command that stops a server which a monitor runs, and as little else as possible.
pub fn stop(paths: &Paths) -> Remedy {
    match topology::owner_of(paths) {
        Ok(Some((id, _))) => remedy!("node stop {id}").via(&cluster_program(paths)),
        _ => remedy!("down"),
    }
}

/// Returns the start of a command for the whole cluster, also if `paths` are those of one of its nodes.
pub fn cluster_program(paths: &Paths) -> String {
    match topology::owner_of(paths) {
        Ok(Some((id, cluster))) if id != NodeId::FIRST => cluster.program(),
        _ => remedy::program().to_owned(),
    }
}

/// Adds the repair to the error of a server whose store is corrupt. Returns any other error as it is.
/// `is_restarted` says that a monitor is going to start the server again.
pub fn add_repair(paths: &Paths, error: anyhow::Error, is_restarted: bool) -> anyhow::Error {
    match (error.downcast_ref(), Identity::load(&paths.data)) {
        (Some(OpenError::Damaged { .. }), Ok(Some(identity))) => {
            let first = if is_restarted {
                format!("Stop the server with {}. ", stop(paths))
            } else {
                String::new()
            };
            anyhow!("{}. {first}{}", error_chain(&error), repair(paths, &identity))
        }
        _ => error,
    }
}

/// Returns the one repair that fits the cluster and loses least.
fn repair(paths: &Paths, identity: &Identity) -> String {
    let reset = remedy!("server reset");
    let has_others = identity.members.iter().any(|member| member.id != identity.id);
    match topology::owner_of(paths) {
        Ok(Some((id, cluster))) if has_others => {
            // The last server that has not been reset is repaired like a sole one.
            let mut others = Node::all(&cluster).into_iter().filter(|node| node.id != id);
            if others.any(|node| node.paths.ca_key().exists()) {
                return format!("The other servers have its data: run {reset}, and start the cluster again");
            }
        }
        _ if has_others => {
            return format!(
                "The other servers have its data: run `skiff server remove {}` on one of them, and {reset} here, and join again",
                identity.id
            );
        }
        _ => {}
    }
    let store = paths.data.join("store");
    // Opening would create a store that is missing, whose disk may only be unmounted.
    if store.join("FORMAT").exists() && Offline::open(&store, identity.id).is_ok_and(|store| store.lost() > 0)
    {
        // A recovered server goes on to serve, and unlike `skiff up` it is not closed by default.
        let is_closed = Record::load(paths).is_ok_and(|record| record.is_server_closed());
        let recover = if is_closed && topology::attachment(paths).is_none() {
            remedy!("server --local-only --recover")
        } else {
            remedy!("server --recover")
        };
        return format!("Only the end of the log is affected, and {recover} keeps the rest");
    }
    format!(
        "Run {reset}, and then {}. Without a backup, move {store:?} away instead, and run {} with its `checkpoint` file if \
         that is intact, or else with the newest file of {:?}",
        remedy!("restore BACKUP"),
        remedy!("snapshot restore FILE"),
        paths.snapshots()
    )
}
