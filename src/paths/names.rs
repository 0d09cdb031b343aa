//! The names of the entries that higher modules keep in the data and run directories. They stand here,
//! because a purge must know them all.

/// The settings that the cluster's first start fixes.
pub const FIXED_SETTINGS: &str = "cluster.json";
/// The record of the last start. Every starter writes it, and not only `skiff up`.
pub const RECORD: &str = "up.json";
/// The nodes of a cluster that has several on this machine.
pub const LAYOUT: &str = "local-nodes.json";
/// The name that a cluster has for `kind`. Only a cluster that `kind create` has made has this file.
pub const KIND: &str = "kind-name";
/// The arguments of a `kind create` that has not finished.
pub const KIND_CREATING: &str = "kind-creating";
/// The logins and certificates of registries that the patches of a `kind create` have named.
pub const KIND_REGISTRIES: &str = "kind-registries.json";
/// The running nodes of a cluster with a layout, in the run directory.
pub const TOPOLOGY: &str = "topology.json";
/// The node of a `skiff node add` that has not finished, in the run directory.
pub const ADDED_NODE: &str = "added-node";
/// The holders of the ports that the switch publishes on the machine.
pub const PUBLISHED_PORTS: &str = "published-ports.json";
/// The socket of the switch that connects those nodes.
pub const SWITCH_SOCKET: &str = "switch.sock";
/// The notification socket of the switch's monitor, which shares its run directory with the first node's
/// monitor.
pub const SWITCH_NOTIFY_SOCKET: &str = "switch-notify.sock";
/// The addresses of this machine's server, in the run directory.
pub const SERVER_ADDRESS: &str = "server.address.json";
/// The record that tells the store from its copies.
pub const STORE_ORIGIN: &str = "store-origin.json";
/// The start of the names of a restored cluster's audit logs, until it is confirmed.
pub const UNCONFIRMED_AUDIT_LOG: &str = "audit-unconfirmed";
/// The history of scheduled backups.
pub const BACKUP_HISTORY: &str = "scheduled-backups.json";
/// The state that `skiff server reset` is setting aside.
pub const RESETTING: &str = "server.resetting";
/// The arguments of a restore that has not finished.
pub const RESTORING: &str = "restoring";
/// The states that `skiff server reset` has set aside.
pub const RESET: &str = "server.old";

/// Whether this is the name of a scheduled backup.
pub fn is_scheduled_backup(name: &str) -> bool {
    let shape = |text: &str| text.replace(|c: char| c.is_ascii_hexdigit(), "0");
    let middle = name
        .strip_prefix("skiff-")
        .and_then(|rest| rest.strip_suffix(".backup"));
    middle.is_some_and(|middle| shape(middle) == "00000000T000000Z-00000000")
}

/// Whether this is the name of a scheduled backup, of the history, or of the temporary file of either.
pub fn is_scheduled_file(name: &str) -> bool {
    let name = name.strip_suffix(".tmp").unwrap_or(name);
    name == BACKUP_HISTORY || is_scheduled_backup(name)
}
