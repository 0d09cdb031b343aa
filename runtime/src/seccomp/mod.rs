//! System call filters: compiled with libseccomp, loaded as BPF.

mod compact;
mod default;
#[cfg(test)]
mod engine_profile;
mod future;
mod program;

use std::{
    fs,
    hash::Hasher as _,
    io::{self, Read, Seek},
    os::fd::OwnedFd,
    path::Path,
    sync::{Arc, Mutex},
};

use libseccomp::{ScmpAction, ScmpArch, ScmpArgCompare, ScmpCompareOp, ScmpFilterContext, ScmpSyscall};
use oci_spec::runtime::{
    Arch, LinuxSeccomp, LinuxSeccompAction, LinuxSeccompArg, LinuxSeccompFilterFlag, LinuxSeccompOperator,
    Spec,
};

pub(crate) use self::default::without_keyrings;
pub use self::default::{default_seccomp, default_seccomp_for};
use self::program::Instruction;
use crate::error::{Context, invalid};

/// Prefix of the cache key. Change it whenever the compiled output changes.
const FORMAT: &[u8] = b"4";

/// Filters that this process has compiled or inherited through fork, keyed by [`text`].
static COMPILED: Mutex<Vec<(Vec<u8>, Filter)>> = Mutex::new(Vec::new());

/// A compiled filter.
#[derive(Clone, Debug)]
pub(crate) struct Filter {
    bpf: Arc<[u8]>,
    flags: u64,
}

impl Filter {
    /// Compiles the profile of a configuration, if it has one; see [`Self::compile`].
    pub fn for_spec(spec: &Spec, cache: Option<&Path>) -> io::Result<Option<Self>> {
        let profile = spec.linux().as_ref().and_then(|linux| linux.seccomp().as_ref());
        profile.map(|profile| Self::compile(profile, cache)).transpose()
    }

    /// Compiles `profile`, unless that has been done: in this process or one it was forked from, or by
    /// another process that left the result in the directory `cache`.
    pub fn compile(profile: &LinuxSeccomp, cache: Option<&Path>) -> io::Result<Self> {
        let flags = flags(profile)?;
        check_listener(profile)?;
        let text = text(profile)?;
        let mut compiled = COMPILED.lock().unwrap_or_else(std::sync::PoisonError::into_inner);
        if let Some((_, filter)) = compiled.iter().find(|(known, _)| *known == text) {
            return Ok(filter.clone());
        }
        let path = cache.map(|dir| dir.join(name(&text)));
        let bpf = match path.as_ref().and_then(|path| read_cached(path, &text)) {
            Some(bpf) => bpf,
            None => {
                let bpf = bpf(profile)?;
                if let Some(path) = &path {
                    // Best effort: without the cache, the next container compiles again.
                    if let Some(dir) = path.parent() {
                        let _ = fs::create_dir_all(dir);
                    }
                    let _ = crate::state::replace(path, &[&text[..], &bpf].concat());
                }
                bpf
            }
        };
        let filter = Filter {
            bpf: bpf.into(),
            flags,
        };
        compiled.push((text, filter.clone()));
        Ok(filter)
    }

    /// Returns the flags for seccomp(2), except the listener flag.
    pub fn flags(&self) -> u64 {
        self.flags & !libc::SECCOMP_FILTER_FLAG_NEW_LISTENER
    }

    /// Splits a filter that notifies an agent into one that only notifies and one that does everything else.
    /// The kernel applies the strictest action of all filters, so both together equal this one. Source:
    /// seccomp(2), "Filter return values".
    pub fn split_notifying(&self) -> Option<(Filter, Filter)> {
        const LISTENER: u64 =
            libc::SECCOMP_FILTER_FLAG_NEW_LISTENER | libc::SECCOMP_FILTER_FLAG_WAIT_KILLABLE_RECV;
        let part = |notifying: bool, flags: u64| {
            let mut instructions = program::from_bytes(&self.bpf);
            for instruction in instructions.iter_mut().filter(|i| i.code == program::RETURN) {
                let action = instruction.value & libc::SECCOMP_RET_ACTION_FULL;
                if (action == libc::SECCOMP_RET_USER_NOTIF) != notifying {
                    instruction.value = libc::SECCOMP_RET_ALLOW;
                }
            }
            let bpf = program::to_bytes(&instructions).into();
            Filter { bpf, flags }
        };
        (self.flags & LISTENER != 0).then(|| (part(true, self.flags), part(false, self.flags & !LISTENER)))
    }

    /// Loads the filter into this process. Returns the listener if the filter notifies an agent.
    pub fn load(&self) -> io::Result<Option<OwnedFd>> {
        skiff_sys::seccomp::load_filter(&self.bpf, self.flags).context(|| "load the seccomp filter".into())
    }
}

/// Returns the cache key of a profile.
fn text(profile: &LinuxSeccomp) -> io::Result<Vec<u8>> {
    let mut text = FORMAT.to_vec();
    serde_json::to_writer(&mut text, profile)?;
    Ok(text)
}

/// Returns the cache file name of a profile. A collision, even a deliberate one, is harmless because the full
/// key is compared.
fn name(text: &[u8]) -> String {
    let mut hasher = std::hash::DefaultHasher::new();
    hasher.write(text);
    format!("{:016x}.bpf", hasher.finish())
}

/// Reads the filter from a cache file, if the file starts with this key.
fn read_cached(path: &Path, text: &[u8]) -> Option<Vec<u8>> {
    // Without a readable cache, the filter is compiled.
    let mut found = fs::read(path).ok()?;
    let length = found.strip_prefix(text)?.len();
    let is_whole = length > 0 && length.is_multiple_of(size_of::<libc::sock_filter>());
    is_whole.then(|| found.split_off(text.len()))
}

fn flags(profile: &LinuxSeccomp) -> io::Result<u64> {
    let mut bits = 0;
    if notifies(profile) {
        bits |= libc::SECCOMP_FILTER_FLAG_NEW_LISTENER;
    }
    // As in runc, a profile without flags does not pay for a mitigation that filters do not need.
    if profile.flags().is_none() {
        bits |= libc::SECCOMP_FILTER_FLAG_SPEC_ALLOW;
    }
    for flag in profile.flags().iter().flatten() {
        bits |= match flag {
            LinuxSeccompFilterFlag::SeccompFilterFlagLog => libc::SECCOMP_FILTER_FLAG_LOG,
            LinuxSeccompFilterFlag::SeccompFilterFlagSpecAllow => libc::SECCOMP_FILTER_FLAG_SPEC_ALLOW,
            // The process is single-threaded when the filter is loaded.
            LinuxSeccompFilterFlag::SeccompFilterFlagTsync => 0,
            LinuxSeccompFilterFlag::SeccompFilterFlagWaitKillableRecv if notifies(profile) => {
                libc::SECCOMP_FILTER_FLAG_WAIT_KILLABLE_RECV
            }
            // The kernel takes it with a listener only.
            LinuxSeccompFilterFlag::SeccompFilterFlagWaitKillableRecv => 0,
        };
    }
    Ok(bits)
}

/// Whether the profile sends some calls to an agent.
fn notifies(profile: &LinuxSeccomp) -> bool {
    let notify = LinuxSeccompAction::ScmpActNotify;
    profile.default_action() == notify
        || profile
            .syscalls()
            .iter()
            .flatten()
            .any(|rule| rule.action() == notify)
}

/// Calls that pass the listener to the agent, and so run before the agent can answer.
const NEEDED_TO_NOTIFY: &[&str] = &["write", "sendmsg"];

fn check_listener(profile: &LinuxSeccomp) -> io::Result<()> {
    if !notifies(profile) {
        return Ok(());
    }
    if profile.default_action() == LinuxSeccompAction::ScmpActNotify {
        return Err(invalid("SCMP_ACT_NOTIFY cannot be used as default action"));
    }
    if profile
        .listener_path()
        .as_ref()
        .is_none_or(|path| path.as_os_str().is_empty())
    {
        return Err(invalid("seccomp: listenerPath is needed for SCMP_ACT_NOTIFY"));
    }
    for rule in profile.syscalls().iter().flatten() {
        if rule.action() == LinuxSeccompAction::ScmpActNotify
            && let Some(call) = rule
                .names()
                .iter()
                .find(|n| NEEDED_TO_NOTIFY.contains(&n.as_str()))
        {
            return Err(invalid(format!(
                "SCMP_ACT_NOTIFY cannot be used for the {call} syscall"
            )));
        }
    }
    Ok(())
}

fn failed(e: libseccomp::error::SeccompError) -> io::Error {
    io::Error::other(format!("compile the seccomp filter: {e}"))
}

fn bpf(profile: &LinuxSeccomp) -> io::Result<Vec<u8>> {
    let whole = whole(profile)?;
    let short = compact::compact(&whole).filter(|short| short.len() < whole.len());
    Ok(program::to_bytes(&short.unwrap_or(whole)))
}

/// Compiles the filter with libseccomp and prepends our prologue.
fn whole(profile: &LinuxSeccomp) -> io::Result<Vec<Instruction>> {
    let default = action(profile.default_action(), profile.default_errno_ret())?;
    let mut filter = ScmpFilterContext::new(default).map_err(failed)?;
    filter.set_ctl_nnp(false).map_err(failed)?;
    // A binary tree instead of a list: some 10 comparisons instead of some 300 per system call. An older
    // libseccomp refuses this, and builds an equivalent list.
    let _ = filter.set_ctl_optimize(2);
    for arch in profile.architectures().iter().flatten() {
        filter.add_arch(architecture(*arch)?).map_err(failed)?;
    }
    for rule in profile.syscalls().iter().flatten() {
        let action = action(rule.action(), rule.errno_ret())?;
        if action == default {
            continue;
        }
        for name in rule.names() {
            // A call that this libseccomp does not know is taken not to exist on this machine.
            let Ok(call) = ScmpSyscall::from_name(name) else {
                continue;
            };
            add(
                &mut filter,
                action,
                call,
                rule.args().as_deref().unwrap_or_default(),
            )?;
        }
    }
    let mut whole = future::prologue(profile);
    whole.extend(program::from_bytes(&export(&filter)?));
    Ok(whole)
}

/// Returns the program that libseccomp generates.
pub(crate) fn export(filter: &ScmpFilterContext) -> io::Result<Vec<u8>> {
    let mut file = fs::File::from(
        rustix::fs::memfd_create("seccomp", rustix::fs::MemfdFlags::CLOEXEC)
            .context(|| "memfd_create".into())?,
    );
    filter.export_bpf(&file).map_err(failed)?;
    file.rewind()?;
    let mut bpf = Vec::new();
    file.read_to_end(&mut bpf)?;
    Ok(bpf)
}

fn add(
    filter: &mut ScmpFilterContext,
    action: ScmpAction,
    call: ScmpSyscall,
    args: &[LinuxSeccompArg],
) -> io::Result<()> {
    let compares: Vec<_> = args.iter().map(compare).collect();
    let mut indices: Vec<_> = args.iter().map(LinuxSeccompArg::index).collect();
    indices.sort_unstable();
    indices.dedup();
    // Several conditions on one argument mean "or", which libseccomp takes as several rules.
    let rules = if indices.len() < args.len() {
        compares.chunks(1).collect()
    } else {
        vec![&compares[..]]
    };
    for rule in rules {
        filter.add_rule_conditional(action, call, rule).map_err(failed)?;
    }
    Ok(())
}

fn compare(arg: &LinuxSeccompArg) -> ScmpArgCompare {
    let (op, value) = match arg.op() {
        LinuxSeccompOperator::ScmpCmpNe => (ScmpCompareOp::NotEqual, arg.value()),
        LinuxSeccompOperator::ScmpCmpLt => (ScmpCompareOp::Less, arg.value()),
        LinuxSeccompOperator::ScmpCmpLe => (ScmpCompareOp::LessOrEqual, arg.value()),
        LinuxSeccompOperator::ScmpCmpEq => (ScmpCompareOp::Equal, arg.value()),
        LinuxSeccompOperator::ScmpCmpGe => (ScmpCompareOp::GreaterEqual, arg.value()),
        LinuxSeccompOperator::ScmpCmpGt => (ScmpCompareOp::Greater, arg.value()),
        LinuxSeccompOperator::ScmpCmpMaskedEq => (
            ScmpCompareOp::MaskedEqual(arg.value()),
            arg.value_two().unwrap_or(0),
        ),
    };
    ScmpArgCompare::new(arg.index() as u32, op, value)
}

fn action(action: LinuxSeccompAction, errno: Option<u32>) -> io::Result<ScmpAction> {
    let takes_errno = matches!(
        action,
        LinuxSeccompAction::ScmpActErrno | LinuxSeccompAction::ScmpActTrace
    );
    if errno.is_some() && !takes_errno {
        return Err(invalid(format!("seccomp: {action} takes no errnoRet")));
    }
    let errno = errno.unwrap_or(libc::EPERM as u32);
    Ok(match action {
        LinuxSeccompAction::ScmpActKill | LinuxSeccompAction::ScmpActKillThread => ScmpAction::KillThread,
        LinuxSeccompAction::ScmpActKillProcess => ScmpAction::KillProcess,
        LinuxSeccompAction::ScmpActTrap => ScmpAction::Trap,
        LinuxSeccompAction::ScmpActErrno => ScmpAction::Errno(errno as i32),
        LinuxSeccompAction::ScmpActTrace => ScmpAction::Trace(errno as u16),
        LinuxSeccompAction::ScmpActLog => ScmpAction::Log,
        LinuxSeccompAction::ScmpActAllow => ScmpAction::Allow,
        LinuxSeccompAction::ScmpActNotify => ScmpAction::Notify,
    })
}

fn architecture(arch: Arch) -> io::Result<ScmpArch> {
    // The numbers of the specification's enum are the kernel's audit numbers; libseccomp reads its own names.
    let name = serde_json::to_value(arch)?;
    let name = name.as_str().unwrap_or_default();
    name.parse()
        .map_err(|_| invalid(format!("seccomp architecture {name:?} is not known")))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_default_profile_compiles_and_is_cached() {
        let cache = tempfile::tempdir().unwrap();
        let first = Filter::compile(&default_seccomp(), Some(cache.path())).unwrap();
        assert!(first.bpf.len() > 1000);
        let kept = fs::read_dir(cache.path()).unwrap().next().unwrap().unwrap();
        let text = text(&default_seccomp()).unwrap();
        assert_eq!(super::read_cached(&kept.path(), &text).unwrap(), *first.bpf);
        let mut other = text.clone();
        *other.last_mut().unwrap() ^= 1;
        assert_eq!(super::read_cached(&kept.path(), &other), None);
        let second = Filter::compile(&default_seccomp(), None).unwrap();
        assert!(Arc::ptr_eq(&first.bpf, &second.bpf));
    }

    #[test]
    fn the_cache_of_0_1_0_is_read_and_other_formats_are_recompiled() {
        let golden = include_bytes!("../../tests/golden/v1/seccomp-cache.bpf");
        let asked = profile(
            r#"{"defaultAction":"SCMP_ACT_ALLOW","syscalls":[{"names":["mkdir"],"action":"SCMP_ACT_ERRNO"}]}"#,
        );
        let text = text(&asked).unwrap();
        let cache = tempfile::tempdir().unwrap();
        let path = cache.path().join(name(&text));
        fs::write(&path, golden).unwrap();
        let instructions = &golden[golden.len() - 10 * size_of::<libc::sock_filter>()..];
        assert_eq!(read_cached(&path, &text).unwrap(), instructions);
        fs::write(&path, &golden[..golden.len() - 1]).unwrap();
        assert_eq!(read_cached(&path, &text), None);
        fs::write(&path, [b"5", &golden[1..]].concat()).unwrap();
        assert_eq!(read_cached(&path, &text), None);
        let filter = Filter::compile(&asked, Some(cache.path())).unwrap();
        assert_eq!(read_cached(&path, &text).unwrap(), *filter.bpf);
    }

    pub fn profile(text: &str) -> LinuxSeccomp {
        serde_json::from_str(text).unwrap()
    }

    #[test]
    fn an_agent_is_asked_only_when_it_can_be_reached() {
        let without = profile(
            r#"{"defaultAction":"SCMP_ACT_ALLOW","syscalls":[{"names":["mkdir"],"action":"SCMP_ACT_NOTIFY"}]}"#,
        );
        assert!(Filter::compile(&without, None).is_err());
        let mut with = without.clone();
        with.set_listener_path(Some("/run/agent.sock".into()));
        let filter = Filter::compile(&with, None).unwrap();
        assert!(filter.flags & libc::SECCOMP_FILTER_FLAG_NEW_LISTENER != 0);
        let needed = profile(
            r#"{"defaultAction":"SCMP_ACT_ALLOW","listenerPath":"/run/a","syscalls":[{"names":["write"],"action":"SCMP_ACT_NOTIFY"}]}"#,
        );
        let e = Filter::compile(&needed, None).unwrap_err();
        assert_eq!(
            e.to_string(),
            "SCMP_ACT_NOTIFY cannot be used for the write syscall"
        );
    }

    #[test]
    fn every_action_operator_and_architecture_compiles() {
        let all = profile(
            r#"{"defaultAction":"SCMP_ACT_ALLOW","architectures":["SCMP_ARCH_X86_64","SCMP_ARCH_X86","SCMP_ARCH_AARCH64"],
            "flags":["SECCOMP_FILTER_FLAG_LOG","SECCOMP_FILTER_FLAG_SPEC_ALLOW","SECCOMP_FILTER_FLAG_TSYNC"],
            "syscalls":[
            {"names":["getcwd"],"action":"SCMP_ACT_ERRNO","errnoRet":18},
            {"names":["mkdir"],"action":"SCMP_ACT_KILL"},{"names":["rmdir"],"action":"SCMP_ACT_KILL_PROCESS"},
            {"names":["link"],"action":"SCMP_ACT_KILL_THREAD"},{"names":["unlink"],"action":"SCMP_ACT_TRAP"},
            {"names":["chmod"],"action":"SCMP_ACT_TRACE","errnoRet":3},{"names":["chown"],"action":"SCMP_ACT_LOG"},
            {"names":["personality"],"action":"SCMP_ACT_ERRNO","args":[
              {"index":0,"value":1,"op":"SCMP_CMP_NE"},{"index":1,"value":1,"op":"SCMP_CMP_LT"},
              {"index":2,"value":1,"op":"SCMP_CMP_LE"},{"index":3,"value":1,"op":"SCMP_CMP_EQ"},
              {"index":4,"value":1,"op":"SCMP_CMP_GE"},{"index":5,"value":1,"op":"SCMP_CMP_GT"}]},
            {"names":["clone"],"action":"SCMP_ACT_ERRNO","args":[{"index":0,"value":2114060288,"valueTwo":0,"op":"SCMP_CMP_MASKED_EQ"}]}]}"#,
        );
        assert!(Filter::compile(&all, None).is_ok());
        let errno = profile(
            r#"{"defaultAction":"SCMP_ACT_ALLOW","syscalls":[{"names":["mkdir"],"action":"SCMP_ACT_KILL","errnoRet":1}]}"#,
        );
        assert!(Filter::compile(&errno, None).is_err());
    }
}
