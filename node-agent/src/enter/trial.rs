//! Tries kernel features in a child of this process, because AppArmor grants user namespaces by binary.

use std::io::{Read as _, Write as _};

use nix::{
    sched::{CloneFlags, unshare},
    sys::wait::{WaitStatus, waitpid},
    unistd::Pid,
};
use skiff_pod_network::NftablesFeature;
use skiff_support::chain;
use skiff_sys::process::{Forked, exit, fork};

/// Creates the namespaces that the agent needs, and discards them. Must be called before any thread is
/// started.
///
/// # Errors
/// The step that the kernel refused, for the user to read.
pub fn check_namespaces() -> Result<(), String> {
    in_scratch_namespaces(|| Ok(()))
}

/// Installs the rules of a feature in a new network namespace. Must be called before any thread is started.
///
/// # Errors
/// The step that the kernel refused, for the user to read.
pub fn check_nftables(feature: NftablesFeature) -> Result<(), String> {
    in_scratch_namespaces(|| feature.try_out().map_err(|error| chain(&error)))
}

fn in_scratch_namespaces(work: impl FnOnce() -> Result<(), String>) -> Result<(), String> {
    let (mut reader, mut writer) = std::io::pipe().map_err(|error| format!("create a pipe: {error}"))?;
    let child = match fork().map_err(|error| format!("fork: {error}"))? {
        Forked::Parent(child) => child,
        Forked::Child => {
            let outcome = super::scratch_namespace()
                .map_err(|error| chain(&error))
                .and_then(|()| {
                    unshare(CloneFlags::CLONE_NEWNET)
                        .map_err(|errno| format!("create a network namespace: {errno}"))
                })
                .and_then(|()| work());
            if let Err(reason) = &outcome {
                // The exit code shows the failure even if its reason is lost.
                let _ = writer.write_all(reason.as_bytes());
            }
            exit(i32::from(outcome.is_err()))
        }
    };
    drop(writer);
    let mut reason = String::new();
    let _ = reader.read_to_string(&mut reason);
    match waitpid(Pid::from_raw(child.pid.cast_signed()), None) {
        Ok(WaitStatus::Signaled(_, signal, _)) => Err(format!("the test was killed by {signal}")),
        Ok(WaitStatus::Exited(_, code @ 1..)) if reason.is_empty() => {
            Err(format!("the test exited with {code}"))
        }
        _ if reason.is_empty() => Ok(()),
        _ => Err(reason),
    }
}
