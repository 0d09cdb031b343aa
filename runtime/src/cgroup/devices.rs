//! Device access control: writes the configured rules to the v1 files, or compiles them to a BPF program for
//! v2.

use std::{
    fs,
    hash::{DefaultHasher, Hash, Hasher},
    io::{self, Write},
    os::fd::{AsFd, OwnedFd},
    path::Path,
};

use oci_spec::runtime::{LinuxDeviceCgroup, LinuxDeviceType};
use rustix::fs::{Mode, OFlags};
use skiff_sys::{
    bpf::{Instruction, device_filter_id, load_device_filter, loaded_device_filter, replace_device_filter},
    idmap::in_first_namespace,
};

use super::{Cgroup, Version, files};
use crate::error::Context;

/// Rules for every container, as in runc: create any node, and use the default devices, terminals and
/// `/dev/net/tun`.
const DEFAULT_RULES: &[(LinuxDeviceType, Option<i64>, Option<i64>, &str)] = &[
    (LinuxDeviceType::C, None, None, "m"),
    (LinuxDeviceType::B, None, None, "m"),
    (LinuxDeviceType::C, Some(1), Some(3), "rwm"),
    (LinuxDeviceType::C, Some(1), Some(5), "rwm"),
    (LinuxDeviceType::C, Some(1), Some(7), "rwm"),
    (LinuxDeviceType::C, Some(1), Some(8), "rwm"),
    (LinuxDeviceType::C, Some(1), Some(9), "rwm"),
    (LinuxDeviceType::C, Some(5), Some(0), "rwm"),
    (LinuxDeviceType::C, Some(5), Some(2), "rwm"),
    (LinuxDeviceType::C, Some(136), None, "rwm"),
    (LinuxDeviceType::C, Some(10), Some(200), "rwm"),
];

fn default_rules() -> impl Iterator<Item = LinuxDeviceCgroup> {
    DEFAULT_RULES.iter().map(|(kind, major, minor, access)| {
        let mut rule = LinuxDeviceCgroup::default();
        rule.set_allow(true)
            .set_typ(Some(*kind))
            .set_major(*major)
            .set_minor(*minor)
            .set_access(Some((*access).to_owned()));
        rule
    })
}

impl Cgroup {
    /// Applies `rules` in order, then the default rules. Returns a note if the kernel denies that.
    pub(super) fn limit_devices(
        &self,
        rules: &[LinuxDeviceCgroup],
        filters: Option<&Path>,
    ) -> io::Result<Option<String>> {
        if self.version == Version::V2 {
            return self.filter_devices(rules, filters);
        }
        let Some(dir) = self.directory("devices") else {
            return Ok(None);
        };
        let open = |name| {
            let path = dir.join(name);
            let opened = files::open(&path, OFlags::WRONLY).map(fs::File::from);
            opened.context(|| format!("open {path:?}"))
        };
        let allow = open("devices.allow")?;
        let deny = open("devices.deny")?;
        for rule in rules.iter().cloned().chain(default_rules()) {
            let Some(text) = v1_rule(&rule) else { continue };
            let (mut file, name) = if rule.allow() {
                (&allow, "allowed")
            } else {
                (&deny, "denied")
            };
            // Each write is one rule, regardless of the file offset.
            file.write_all(text.as_bytes())
                .context(|| format!("device rule {text:?} can't be {name} in {dir:?}"))?;
        }
        Ok(None)
    }

    /// Attaches a BPF filter for `rules`, in order, and the default rules. Returns a note if the kernel
    /// denies that.
    fn filter_devices(
        &self,
        rules: &[LinuxDeviceCgroup],
        filters: Option<&Path>,
    ) -> io::Result<Option<String>> {
        let program = program(rules);
        let loaded = match filters.map_or_else(|| load_device_filter(&program), |file| shared(&program, file))
        {
            Err(e) if matches!(e.raw_os_error(), Some(libc::EPERM | libc::ENOSYS)) => {
                // Outside the initial user namespace no device node can be created, so a filter would add
                // nothing.
                return Ok(in_first_namespace().then(|| {
                    format!(
                        "device access is not restricted: the kernel rejected the eBPF device filter ({e})"
                    )
                }));
            }
            done => done.context(|| "load the device filter".into())?,
        };
        let Some(cgroup) = self.clone_target()? else {
            return Ok(None);
        };
        replace_device_filter(cgroup.as_fd(), loaded.as_fd())
            .context(|| "attach the device filter".into())?;
        Ok(None)
    }
}

/// Returns a loaded filter, reusing another container's if possible. `file` caches program IDs, each in a
/// slot derived from the instructions. An ID may be stale, torn or wrong, so the kernel's program is compared
/// with ours.
fn shared(program: &[Instruction], file: &Path) -> io::Result<OwnedFd> {
    const CACHE_SLOTS: u64 = 64;
    const SIZE: u64 = size_of::<u32>() as u64;
    let flags = OFlags::RDWR | OFlags::CREATE | OFlags::CLOEXEC | OFlags::NOFOLLOW;
    // Without the cache, the next container loads its own filter.
    let Ok(file) = rustix::fs::open(file, flags, Mode::from_raw_mode(0o600)) else {
        return load_device_filter(program);
    };
    let mut hasher = DefaultHasher::new();
    program.hash(&mut hasher);
    let at = hasher.finish() % CACHE_SLOTS * SIZE;
    let mut number = [0; SIZE as usize];
    if rustix::io::pread(&file, &mut number, at) == Ok(number.len())
        && let Some(loaded) = loaded_device_filter(u32::from_ne_bytes(number), program)
    {
        return Ok(loaded);
    }
    let loaded = load_device_filter(program)?;
    // If the ID is not cached, the next container loads its own filter.
    if let Ok(number) = device_filter_id(loaded.as_fd()) {
        let _ = rustix::io::pwrite(&file, &number.to_ne_bytes(), at);
    }
    Ok(loaded)
}

/// Formats a rule for the v1 files; `None` if it covers no device or no access.
fn v1_rule(rule: &LinuxDeviceCgroup) -> Option<String> {
    let number = |n| exact_number(n).map_or_else(|| "*".to_owned(), |n| n.to_string());
    let kind = match rule.typ().unwrap_or(LinuxDeviceType::A) {
        LinuxDeviceType::U => LinuxDeviceType::C,
        // FIFOs are not devices.
        LinuxDeviceType::P => return None,
        kind => kind,
    };
    let major = number(rule.major());
    let minor = number(rule.minor());
    let letters = access(rule);
    (!letters.is_empty()).then(|| format!("{} {major}:{minor} {letters}", kind.as_str()))
}

/// Returns the valid letters of a rule's access, or all of them if it is unset. Other letters are ignored, as
/// in runc.
fn access(rule: &LinuxDeviceCgroup) -> String {
    let letters = rule.access().as_deref().filter(|access| !access.is_empty());
    let mut letters = letters.unwrap_or("rwm").to_owned();
    letters.retain(|letter| "rwm".contains(letter));
    letters
}

// Source: Linux, uapi/linux/bpf.h.
const BLOCK: i32 = 1;
const CHARACTER: i32 = 2;
const MKNOD: i32 = 1;
const READ: i32 = 2;
const WRITE: i32 = 4;
const LOAD_WORD: u8 = 0x61;
const AND: u8 = 0x54;
const SHIFT_RIGHT: u8 = 0x74;
const MOVE_REGISTER: u8 = 0xbc;
const MOVE: u8 = 0xb7;
const JUMP_EQUAL: u8 = 0x15;
const JUMP_NOT_EQUAL: u8 = 0x55;
const JUMP_NOT_EQUAL_REGISTER: u8 = 0x5d;
const EXIT: u8 = 0x95;
// Registers as the program uses them.
const RESULT: u8 = 0;
const SCRATCH: u8 = 1;
const TYPE: u8 = 2;
const ACCESS: u8 = 3;
const MAJOR: u8 = 4;
const MINOR: u8 = 5;

fn instruction(code: u8, registers: u8, offset: i16, immediate: i32) -> Instruction {
    Instruction {
        code,
        registers,
        offset,
        immediate,
    }
}

/// Compiles `rules`. The last matching rule wins, so they are tested in reverse order.
fn program(rules: &[LinuxDeviceCgroup]) -> Vec<Instruction> {
    let mut program = vec![
        // struct bpf_cgroup_dev_ctx { u32 access_type (access << 16 | type), major, minor }, in register 1.
        instruction(LOAD_WORD, TYPE | SCRATCH << 4, 0, 0),
        instruction(AND, TYPE, 0, 0xffff),
        instruction(LOAD_WORD, ACCESS | SCRATCH << 4, 0, 0),
        instruction(SHIFT_RIGHT, ACCESS, 0, 16),
        instruction(LOAD_WORD, MAJOR | SCRATCH << 4, 4, 0),
        instruction(LOAD_WORD, MINOR | SCRATCH << 4, 8, 0),
    ];
    let default_rules: Vec<_> = default_rules().collect();
    let all: Vec<_> = rules.iter().chain(&default_rules).rev().collect();
    for similar in all.chunk_by(|a, b| can_share_block(a, b)) {
        let block = block(similar);
        let unconditional = block.len() == 2;
        program.extend(block);
        if unconditional {
            // Earlier rules can no longer match, and the verifier rejects unreachable code.
            return program;
        }
    }
    program.extend(decide(false));
    program
}

fn decide(allow: bool) -> [Instruction; 2] {
    [
        instruction(MOVE, RESULT, 0, allow.into()),
        instruction(EXIT, 0, 0, 0),
    ]
}

/// Whether adjacent rules differ only in their minor numbers. Such rules share one test, which the kernel
/// verifies in half the time.
fn can_share_block(one: &LinuxDeviceCgroup, other: &LinuxDeviceCgroup) -> bool {
    let rest = |rule: &LinuxDeviceCgroup| (rule.allow(), rule.typ(), exact_number(rule.major()));
    let have_minors = exact_number(one.minor()).is_some() && exact_number(other.minor()).is_some();
    have_minors && rest(one) == rest(other) && one.access() == other.access()
}

/// Returns a rule's major or minor number, unless it is a wildcard (missing or negative).
fn exact_number(number: Option<i64>) -> Option<i64> {
    number.filter(|number| *number >= 0)
}

/// Compiles rules that [`can_share_block`] into a block that allows, denies or jumps past its own end.
fn block(rules: &[&LinuxDeviceCgroup]) -> Vec<Instruction> {
    let mut block = Vec::new();
    let rule = rules[0];
    let kind = match rule.typ().unwrap_or(LinuxDeviceType::A) {
        LinuxDeviceType::A => None,
        LinuxDeviceType::B => Some(BLOCK),
        LinuxDeviceType::C | LinuxDeviceType::U => Some(CHARACTER),
        // FIFOs are not devices.
        LinuxDeviceType::P => return block,
    };
    let letters = access(rule);
    if letters.is_empty() {
        return block;
    }
    let access: i32 = [('m', MKNOD), ('r', READ), ('w', WRITE)]
        .iter()
        .filter(|(letter, _)| letters.contains(*letter))
        .map(|(_, bit)| bit)
        .sum();
    if let Some(kind) = kind {
        block.push(instruction(JUMP_NOT_EQUAL, TYPE, 0, kind));
    }
    if access != MKNOD | READ | WRITE {
        block.push(instruction(MOVE_REGISTER, SCRATCH | ACCESS << 4, 0, 0));
        block.push(instruction(AND, SCRATCH, 0, access));
        block.push(if rule.allow() {
            // An allow rule matches if it covers every requested access.
            instruction(JUMP_NOT_EQUAL_REGISTER, SCRATCH | ACCESS << 4, 0, 0)
        } else {
            // A deny rule matches if it covers any requested access.
            instruction(JUMP_EQUAL, SCRATCH, 0, 0)
        });
    }
    let number = |n| exact_number(n).map(|n| n as i32);
    if let Some(major) = number(rule.major()) {
        block.push(instruction(JUMP_NOT_EQUAL, MAJOR, 0, major));
    }
    let mut minors: Vec<_> = rules.iter().filter_map(|rule| number(rule.minor())).collect();
    let last = minors.pop();
    block.extend(
        minors
            .iter()
            .map(|minor| instruction(JUMP_EQUAL, MINOR, 0, *minor)),
    );
    block.extend(last.map(|minor| instruction(JUMP_NOT_EQUAL, MINOR, 0, minor)));
    let decision = block.len();
    block.extend(decide(rule.allow()));
    let end = block.len();
    for (at, one) in block.iter_mut().enumerate() {
        let to = match (one.code, one.registers) {
            // One of several minor numbers.
            (JUMP_EQUAL, MINOR) => decision,
            (JUMP_EQUAL | JUMP_NOT_EQUAL | JUMP_NOT_EQUAL_REGISTER, _) => end,
            _ => continue,
        };
        one.offset = (to - at - 1) as i16;
    }
    block
}

#[cfg(test)]
mod tests {
    use std::path::{Path, PathBuf};

    use oci_spec::runtime::LinuxDeviceCgroupBuilder;

    use super::*;

    fn rule(
        allow: bool,
        kind: LinuxDeviceType,
        numbers: Option<(i64, i64)>,
        access: &str,
    ) -> LinuxDeviceCgroup {
        let mut rule = LinuxDeviceCgroupBuilder::default()
            .allow(allow)
            .typ(kind)
            .access(access)
            .build()
            .unwrap();
        rule.set_major(numbers.map(|(major, _)| major));
        rule.set_minor(numbers.map(|(_, minor)| minor));
        rule
    }

    /// Interprets the program and returns its verdict.
    fn answer(program: &[Instruction], kind: i32, access: i32, major: i32, minor: i32) -> bool {
        let context = [access << 16 | kind, major, minor];
        let mut registers = [0_i64; 8];
        let mut at = 0;
        loop {
            let i = program[at];
            let to = (i.registers & 15) as usize;
            let from = (i.registers >> 4) as usize;
            let jump = match i.code {
                LOAD_WORD => {
                    assert_eq!(from, usize::from(SCRATCH));
                    registers[to] = context[i.offset as usize / 4].into();
                    false
                }
                AND => {
                    registers[to] &= i64::from(i.immediate);
                    false
                }
                SHIFT_RIGHT => {
                    registers[to] >>= i.immediate;
                    false
                }
                MOVE_REGISTER => {
                    registers[to] = registers[from];
                    false
                }
                MOVE => {
                    registers[to] = i.immediate.into();
                    false
                }
                JUMP_EQUAL => registers[to] == i64::from(i.immediate),
                JUMP_NOT_EQUAL => registers[to] != i64::from(i.immediate),
                JUMP_NOT_EQUAL_REGISTER => registers[to] != registers[from],
                EXIT => return registers[usize::from(RESULT)] == 1,
                code => panic!("instruction {code:#x}"),
            };
            at += 1 + if jump { i.offset as usize } else { 0 };
        }
    }

    #[test]
    fn the_last_rule_that_fits_decides() {
        let rules = [
            rule(false, LinuxDeviceType::A, None, "rwm"),
            rule(true, LinuxDeviceType::B, Some((8, 0)), "r"),
            rule(true, LinuxDeviceType::C, Some((10, 229)), "rw"),
            rule(false, LinuxDeviceType::C, Some((10, 229)), "w"),
        ];
        let program = program(&rules);
        assert!(answer(&program, BLOCK, READ, 8, 0));
        assert!(!answer(&program, BLOCK, READ | WRITE, 8, 0));
        assert!(!answer(&program, BLOCK, READ, 8, 1));
        assert!(!answer(&program, CHARACTER, READ, 8, 0));
        assert!(answer(&program, CHARACTER, READ, 10, 229));
        assert!(!answer(&program, CHARACTER, WRITE, 10, 229));
        // The default rules apply too.
        assert!(answer(&program, CHARACTER, READ | WRITE, 1, 3));
        assert!(answer(&program, CHARACTER, MKNOD, 77, 7));
        assert!(!answer(&program, CHARACTER, READ, 77, 7));
        for (major, minor, allowed) in [
            (1, 3, true),
            (1, 4, false),
            (1, 9, true),
            (5, 0, true),
            (5, 1, false),
            (136, 70, true),
            (10, 200, true),
        ] {
            assert_eq!(
                answer(&program, CHARACTER, READ, major, minor),
                allowed,
                "{major}:{minor}"
            );
            assert!(!answer(&program, BLOCK, READ, major, minor));
        }
    }

    #[test]
    fn rules_that_differ_in_their_minor_number_are_one_question() {
        let rules_for = |minors: &[i64]| -> Vec<_> {
            let one = |minor| rule(true, LinuxDeviceType::C, Some((10, minor)), "rw");
            minors.iter().map(|minor| one(*minor)).collect()
        };
        assert_eq!(
            program(&rules_for(&[1, 2, 3])).len(),
            program(&rules_for(&[1])).len() + 2
        );
        // The order is preserved where it matters.
        let mut rules = rules_for(&[1, 2]);
        rules.insert(1, rule(false, LinuxDeviceType::C, Some((10, 1)), "r"));
        let program = program(&rules);
        assert!(!answer(&program, CHARACTER, READ, 10, 1) && answer(&program, CHARACTER, READ, 10, 2));
    }

    #[test]
    fn rules_of_v1_are_written_with_stars() {
        let everything = rule(false, LinuxDeviceType::A, None, "rwm");
        assert_eq!(v1_rule(&everything).unwrap(), "a *:* rwm");
        assert_eq!(
            v1_rule(&rule(true, LinuxDeviceType::U, Some((4, -1)), "r")).unwrap(),
            "c 4:* r"
        );
    }

    #[test]
    fn letters_that_mean_nothing_are_ignored() {
        let odd = rule(false, LinuxDeviceType::C, Some((1, 11)), "rwa");
        assert_eq!(v1_rule(&odd).unwrap(), "c 1:11 rw");
        let nothing = rule(true, LinuxDeviceType::A, None, "a");
        assert_eq!(v1_rule(&nothing), None);
        assert_eq!(program(&[nothing]), program(&[]));
    }

    #[test]
    fn a_rule_for_everything_ends_the_program() {
        let everything = program(&[rule(true, LinuxDeviceType::A, None, "rwm")]);
        assert!(answer(&everything, BLOCK, READ | WRITE | MKNOD, 8, 0));
        let more = program(&[
            rule(false, LinuxDeviceType::B, Some((8, 0)), "rwm"),
            rule(true, LinuxDeviceType::A, None, "rwm"),
        ]);
        assert_eq!(more, everything);
    }

    /// Reports a skip unless this process may load BPF programs and create cgroups.
    fn require_root() -> bool {
        let is_root = rustix::process::geteuid().is_root() && skiff_sys::idmap::in_first_namespace();
        if !is_root {
            skiff_test_skip::unmet("loading a device filter needs root");
        }
        is_root
    }

    #[test]
    fn a_filter_that_is_in_use_is_not_loaded_again() {
        if !require_root() {
            return;
        }
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("devices");
        let one = program(&[rule(true, LinuxDeviceType::C, Some((10, 1)), "rw")]);
        let first = shared(&one, &file).unwrap();
        let id = |filter: &OwnedFd| device_filter_id(filter.as_fd()).unwrap();
        assert_eq!(id(&shared(&one, &file).unwrap()), id(&first));
        // A different program under the cached ID, as after a collision, is not reused.
        let other = program(&[rule(true, LinuxDeviceType::C, Some((10, 2)), "rw")]);
        assert!(loaded_device_filter(id(&first), &one).is_some());
        assert!(loaded_device_filter(id(&first), &other).is_none());
        assert!(loaded_device_filter(id(&first), &one[..one.len() - 1]).is_none());
        fs::write(&file, id(&first).to_ne_bytes().repeat(64)).unwrap();
        assert_ne!(id(&shared(&other, &file).unwrap()), id(&first));
    }

    /// A temporary cgroup, removed on drop.
    struct TempCgroup(PathBuf);

    impl Drop for TempCgroup {
        fn drop(&mut self) {
            let _ = fs::remove_dir(&self.0);
        }
    }

    #[test]
    fn the_kernel_takes_the_program_and_keeps_to_it() {
        if !require_root() {
            return;
        }
        let top = ["/sys/fs/cgroup", "/sys/fs/cgroup/unified"]
            .map(Path::new)
            .into_iter()
            .find(|top| top.join("cgroup.controllers").exists());
        let rules = [rule(false, LinuxDeviceType::A, None, "rwm")];
        let Some(top) = top else {
            return skiff_test_skip::unavailable("cgroup v2 is not mounted");
        };
        let filter = load_device_filter(&program(&rules)).unwrap();
        let own = TempCgroup(top.join(format!("skiff-devices-{}", std::process::id())));
        fs::create_dir(&own.0).unwrap();
        let dir = fs::File::open(&own.0).unwrap();
        let may_open = |device: &str| {
            let script = "echo $$ > \"$1/cgroup.procs\" && (: < \"$2\")";
            std::process::Command::new("sh")
                .args(["-c", script, "sh"])
                .args([&own.0, Path::new(device)])
                .output()
                .is_ok_and(|done| done.status.success())
        };
        // Attach a filter that allows everything, for the second one to replace.
        let open = load_device_filter(&program(&[rule(true, LinuxDeviceType::A, None, "rwm")])).unwrap();
        replace_device_filter(dir.as_fd(), open.as_fd()).unwrap();
        // Every kernel has it, and it is not among the default devices.
        let other = "/dev/kmsg";
        assert!(may_open(other));
        replace_device_filter(dir.as_fd(), filter.as_fd()).unwrap();
        assert!(may_open("/dev/null"));
        assert!(!may_open(other));
    }
}
