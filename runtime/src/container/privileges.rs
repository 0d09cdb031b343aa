//! User, groups, capabilities and resource limits of a process.

use std::{collections::HashSet, io, path::Path};

use nix::sys::resource::{Resource, getrlimit, setrlimit};
use oci_spec::runtime::{
    Capabilities, Capability, LinuxCapabilities, PosixRlimit, PosixRlimitType, Process, User,
};
use rustix::thread::{CapabilitySet, CapabilitySets};

use super::{Groups, fork::hide};
use crate::{
    error::Context,
    rootfs::{EnterOptions, Root},
    supervisor::RootFs,
};

/// Sets resource limits. Without CAP_SYS_RESOURCE, a hard limit above ours is clamped to ours, with a note.
pub(super) fn rlimits(limits: &[PosixRlimit], notes: &mut Vec<String>) -> io::Result<()> {
    for limit in limits {
        let resource = nix_resource(limit.typ());
        match setrlimit(resource, limit.soft(), limit.hard()) {
            Err(nix::errno::Errno::EPERM) => {
                let (_, hard) = getrlimit(resource)?;
                let soft = limit.soft().min(hard);
                setrlimit(resource, soft, hard.min(limit.hard()))
                    .context(|| format!("set {}", limit.typ()))?;
                notes.push(format!(
                    "{} is {soft}, not {}: the hard limit may not be raised",
                    limit.typ(),
                    limit.soft()
                ));
            }
            done => done.context(|| format!("set {}", limit.typ()))?,
        }
    }
    Ok(())
}

fn nix_resource(typ: PosixRlimitType) -> Resource {
    match typ {
        PosixRlimitType::RlimitCpu => Resource::RLIMIT_CPU,
        PosixRlimitType::RlimitFsize => Resource::RLIMIT_FSIZE,
        PosixRlimitType::RlimitData => Resource::RLIMIT_DATA,
        PosixRlimitType::RlimitStack => Resource::RLIMIT_STACK,
        PosixRlimitType::RlimitCore => Resource::RLIMIT_CORE,
        PosixRlimitType::RlimitRss => Resource::RLIMIT_RSS,
        PosixRlimitType::RlimitNproc => Resource::RLIMIT_NPROC,
        PosixRlimitType::RlimitNofile => Resource::RLIMIT_NOFILE,
        PosixRlimitType::RlimitMemlock => Resource::RLIMIT_MEMLOCK,
        PosixRlimitType::RlimitAs => Resource::RLIMIT_AS,
        PosixRlimitType::RlimitLocks => Resource::RLIMIT_LOCKS,
        PosixRlimitType::RlimitSigpending => Resource::RLIMIT_SIGPENDING,
        PosixRlimitType::RlimitMsgqueue => Resource::RLIMIT_MSGQUEUE,
        PosixRlimitType::RlimitNice => Resource::RLIMIT_NICE,
        PosixRlimitType::RlimitRtprio => Resource::RLIMIT_RTPRIO,
        PosixRlimitType::RlimitRttime => Resource::RLIMIT_RTTIME,
    }
}

/// Changes to the user: groups (unless the creator's are kept), group, user. Capabilities are kept for
/// [`capabilities`].
pub(super) fn user(user: &User, supplementary: Groups) -> io::Result<()> {
    use rustix::{
        process::{Gid, Uid},
        thread::{set_thread_groups, set_thread_res_gid, set_thread_res_uid},
    };
    // The per-thread calls suffice, because this process has one thread. The C library would look for others,
    // and might find those of the creator.
    let extra = user.additional_gids().iter().flatten();
    let groups: Vec<Gid> = extra.clone().map(|g| Gid::from_raw(*g)).collect();
    let applied = match supplementary {
        Groups::Keep => Ok(()),
        Groups::Replace => set_thread_groups(&groups),
    };
    match applied {
        // A user namespace made without privilege may not set groups at all.
        Err(rustix::io::Errno::PERM) if groups.is_empty() => (),
        done => done.context(|| {
            let extra = user.additional_gids().as_deref().unwrap_or_default();
            format!("set additional groups {extra:?}")
        })?,
    }
    let uid = Uid::from_raw(user.uid());
    let gid = Gid::from_raw(user.gid());
    set_thread_res_gid(gid, gid, gid).context(|| format!("set group id {}", user.gid()))?;
    rustix::thread::set_keep_capabilities(true).context(|| "keep capabilities".into())?;
    set_thread_res_uid(uid, uid, uid).context(|| format!("set user id {}", user.uid()))?;
    rustix::thread::set_keep_capabilities(false).context(|| "stop keeping capabilities".into())?;
    Ok(())
}

/// Drops every capability from the bounding set that is not asked for. Call it before changing the user.
pub(super) fn bounding(asked: Option<&LinuxCapabilities>) -> io::Result<()> {
    let keep = set(asked.and_then(|asked| asked.bounding().as_ref()));
    for bit in 0..64 {
        let one = CapabilitySet::from_bits_retain(1 << bit);
        if keep.contains(one) {
            continue;
        }
        match rustix::thread::remove_capability_from_bounding_set(one) {
            // Past the last capability of this kernel.
            Err(rustix::io::Errno::INVAL) => break,
            // We may not drop the capability, but it is not in the set anyway.
            Err(rustix::io::Errno::PERM)
                if !rustix::thread::capability_is_in_bounding_set(one).unwrap_or(true) => {}
            done => done.context(|| format!("drop capability {bit} from the bounding set"))?,
        }
    }
    Ok(())
}

/// Whether a process or its descendants can gain this capability, other than in a user namespace that they
/// create.
pub(super) fn may_have(process: &Process, capability: Capability) -> bool {
    let bounding = process
        .capabilities()
        .as_ref()
        .and_then(|asked| asked.bounding().as_ref());
    bounding.is_some_and(|all| all.contains(&capability))
}

/// Sets the other capability sets; call it after changing the user. Capabilities that the runtime lacks are
/// dropped with a note, and missing sets are empty. `besides` is also kept until the exec, which ignores the
/// permitted set. Source: capabilities(7), "Transformation of capabilities during execve()".
pub(super) fn capabilities(
    asked: Option<&LinuxCapabilities>,
    besides: CapabilitySet,
    notes: &mut Vec<String>,
) -> io::Result<()> {
    let wanted = |which: fn(&LinuxCapabilities) -> &Option<Capabilities>| {
        set(asked.and_then(|asked| which(asked).as_ref()))
    };
    let have = rustix::thread::capabilities(None)?.permitted;
    let missing = wanted(LinuxCapabilities::permitted).difference(have);
    if !missing.is_empty() {
        notes.push(format!("capabilities {} are not available here", names(missing)));
    }
    let permitted = wanted(LinuxCapabilities::permitted).intersection(have);
    let inheritable = wanted(LinuxCapabilities::inheritable).intersection(have);
    let effective = wanted(LinuxCapabilities::effective).intersection(have);
    let besides = besides.intersection(have);
    let sets = CapabilitySets {
        permitted: permitted | besides,
        effective: effective | besides,
        inheritable,
    };
    // Effective capabilities must be permitted. Enforce that here, because the kernel would accept the
    // capabilities in `besides`.
    let applied = if permitted.contains(effective) {
        rustix::thread::set_capabilities(None, sets)
    } else {
        Err(rustix::io::Errno::PERM)
    };
    applied.context(|| "unable to apply caps".into())?;
    rustix::thread::clear_ambient_capability_set().context(|| "clear ambient capabilities".into())?;
    for one in wanted(LinuxCapabilities::ambient).intersection(have).iter() {
        // Ambient capabilities must be permitted. Enforce that here, in runc's wording, or the exec would
        // pass on the capabilities in `besides`.
        let raised = if permitted.contains(one) {
            rustix::thread::configure_capability_in_ambient_set(one, true)
        } else {
            Err(rustix::io::Errno::PERM)
        };
        if let Err(e) = raised {
            notes.push(format!("{AMBIENT_NOTE_PREFIX} {}: {e}", names(one)));
        }
    }
    Ok(())
}

/// Prefix of the note on a capability that cannot be ambient because it is not both permitted and
/// inheritable.
pub(crate) const AMBIENT_NOTE_PREFIX: &str = "can't raise ambient capability";

/// Drops all capabilities, confines this process to the directory `root`, and makes it non-dumpable, so that
/// inspecting it takes the right to trace every process on the host. The caller must be in its own mount
/// namespace.
pub(crate) fn drop_all_privileges(root: &Path) -> io::Result<()> {
    hide()?;
    Root::mount(&RootFs::Dir(root.to_owned()), root, None)?.enter(EnterOptions {
        readonly: true,
        ..Default::default()
    })?;
    super::become_root(None, Groups::Replace)?;
    bounding(None)?;
    capabilities(None, CapabilitySet::empty(), &mut Vec::new())
}

fn set(capabilities: Option<&Capabilities>) -> CapabilitySet {
    let mut bits = 0;
    for capability in capabilities.into_iter().flatten() {
        // Both crates use the kernel's names, one without the CAP_ prefix. A capability that is unknown is
        // not granted.
        if let Ok(c) = format!("CAP_{capability}").parse::<caps::Capability>() {
            bits |= c.bitmask();
        }
    }
    CapabilitySet::from_bits_retain(bits)
}

fn names(set: CapabilitySet) -> String {
    let all: HashSet<caps::Capability> = caps::all();
    let mut names: Vec<_> = all
        .into_iter()
        .filter(|c| set.bits() & c.bitmask() != 0)
        .map(|c| c.to_string())
        .collect();
    names.sort_unstable();
    names.join(", ")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_capability_of_the_specification_has_a_number() {
        let all = [
            Capability::Chown,
            Capability::SysAdmin,
            Capability::NetBindService,
            Capability::CheckpointRestore,
            Capability::Bpf,
            Capability::LinuxImmutable,
            Capability::SysTtyConfig,
        ];
        for c in all {
            assert_eq!(set(Some(&[c].into())).bits().count_ones(), 1, "{c}");
        }
        assert_eq!(names(CapabilitySet::SYS_RESOURCE), "CAP_SYS_RESOURCE");
    }
}
