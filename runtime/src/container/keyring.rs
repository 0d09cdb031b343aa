//! A session keyring per container, which keeps out the keys of the host's session and of other containers.
//!
//! keyctl(2) joins an existing keyring of the same name. `exec` relies on that, so the name must be unique.
//! Container ids are not: they repeat across pods and `--root` directories.

use std::io;

use super::lookup::c_string;
use crate::{
    error::Context,
    seccomp::{self, Filter},
};

/// Chooses the keyring name of a new container. It is random, so that another container cannot create it
/// first.
pub(crate) fn unique_name(id: &str) -> io::Result<String> {
    let suffix = skiff_sys::random::number().context(|| "name the session keyring".into())?;
    Ok(format!("_ses.{id}:{suffix:016x}"))
}

/// Joins the keyring `name`, creating it if needed. Call it before dropping capabilities.
pub(super) fn join(name: &str, notes: &mut Vec<String>) -> io::Result<()> {
    let Err(error) = skiff_sys::keyring::join_session(&c_string(name)?) else {
        return Ok(());
    };
    match error.raw_os_error() {
        // The kernel has no keyrings.
        Some(libc::ENOSYS) => notes.push(format!("the process has no session keyring of its own: {error}")),
        // A rootless user may own 200 keys by default, and a node can have more containers than that. The
        // process still holds the caller's keyring, so it must not be able to use it.
        Some(libc::EDQUOT) => {
            Filter::compile(&seccomp::without_keyrings(), None)?.load()?;
            notes.push(format!(
                "keyring system calls are disabled: {error}; raise the sysctl kernel.keys.maxkeys"
            ));
        }
        _ => return Err(error).context(|| "unable to join session keyring".into()),
    }
    Ok(())
}
