//! The values that stand for what earlier releases did not record. Their containers and supervisors outlive
//! an upgrade. `supervisor::tests::compatibility` checks their messages and files.

/// Returns the keyring name of a container that release 0.1.0 created.
pub(crate) fn keyring_name(id: &str) -> String {
    format!("_ses.{id}")
}

/// Returns the protocol version of a supervisor that announces none, as those of release 0.1.0 do.
pub(crate) fn protocol_version() -> u32 {
    1
}
