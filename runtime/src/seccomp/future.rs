//! Returns `ENOSYS` for system calls that are newer than a profile.
//!
//! A profile lists the calls that its author knew. A newer call gets the profile's default action, usually
//! `EPERM`, so a C library never tries its fallback for kernels without the call. As in runc, a prologue
//! therefore returns `ENOSYS` for numbers above the highest one in the profile.

use libseccomp::{ScmpArch, ScmpSyscall};
use oci_spec::runtime::{Arch, LinuxSeccomp, LinuxSeccompAction};

use super::program::{
    ARCHITECTURE, IF_EQUAL, IF_GREATER, IF_NOT_LESS, Instruction, JUMP, LOAD, NUMBER, RETURN,
};

/// The bit in the numbers of x32, which has the architecture of x86-64. Source: `__X32_SYSCALL_BIT`.
const X32: u32 = 0x4000_0000;

/// The start of 32-bit ARM's private calls, such as `set_tls`, far above those that new kernels add. Source:
/// `__ARM_NR_BASE`.
const ARM_PRIVATE: u32 = 0x000f_0000;

const RETURN_ERRNO: u32 = 0x0005_0000;

/// Returns the instructions to prepend to a profile's filter; none if the default action allows calls or
/// hands them to a tracer.
pub(super) fn prologue(profile: &LinuxSeccomp) -> Vec<Instruction> {
    use LinuxSeccompAction as Action;
    let lets_through = matches!(
        profile.default_action(),
        Action::ScmpActAllow | Action::ScmpActLog | Action::ScmpActTrace
    );
    if lets_through || profile.default_errno_ret() == Some(libc::ENOSYS as u32) {
        return Vec::new();
    }
    let mut architectures = profile.architectures().clone().unwrap_or_default();
    architectures.extend(native());
    let mut last: Vec<(u32, u32)> = Vec::new();
    for arch in architectures {
        if let Some(number) = last_call(profile, arch)
            && !last.iter().any(|(known, _)| *known == arch as u32)
        {
            last.push((arch as u32, number));
        }
    }
    instructions(&last)
}

/// The architecture of this program, which every filter has.
fn native() -> Option<Arch> {
    match std::env::consts::ARCH {
        "x86_64" => Some(Arch::ScmpArchX86_64),
        "aarch64" => Some(Arch::ScmpArchAarch64),
        _ => None,
    }
}

/// The highest number of a call that the profile names.
fn last_call(profile: &LinuxSeccomp, arch: Arch) -> Option<u32> {
    let known: ScmpArch = super::architecture(arch).ok()?;
    let names = profile.syscalls().iter().flatten().flat_map(|rule| rule.names());
    names
        .filter_map(|name| ScmpSyscall::from_name_by_arch(name, known).ok())
        // Calls that this architecture lacks have a negative number.
        .filter_map(|call| u32::try_from(i32::from(call)).ok())
        .filter(|number| arch != Arch::ScmpArchArm || *number < ARM_PRIVATE)
        .max()
}

/// `last`: audit number of an architecture, and its highest call.
fn instructions(last: &[(u32, u32)]) -> Vec<Instruction> {
    // x32 differs from x86-64 by the number only.
    let x86_64 = Arch::ScmpArchX86_64 as u32;
    let x32 = last
        .iter()
        .find(|(arch, _)| *arch == Arch::ScmpArchX32 as u32)
        .map(|(_, number)| *number);
    let sections: Vec<Vec<Instruction>> = last
        .iter()
        .filter(|(arch, _)| *arch != Arch::ScmpArchX32 as u32)
        .map(|&(arch, number)| {
            let refuse = Instruction::plain(RETURN, RETURN_ERRNO | libc::ENOSYS as u32);
            let mut section = vec![Instruction::plain(LOAD, NUMBER)];
            match x32 {
                Some(x32) if arch == x86_64 => section.extend([
                    Instruction::branch(IF_NOT_LESS, X32, 3, 0),
                    Instruction::branch(IF_GREATER, number, 0, 1),
                    refuse,
                    Instruction::plain(JUMP, 2),
                    Instruction::branch(IF_GREATER, x32 | X32, 0, 1),
                    refuse,
                ]),
                _ if arch == Arch::ScmpArchArm as u32 => section.extend([
                    Instruction::branch(IF_NOT_LESS, ARM_PRIVATE, 2, 0),
                    Instruction::branch(IF_GREATER, number, 0, 1),
                    refuse,
                ]),
                _ => section.extend([Instruction::branch(IF_GREATER, number, 0, 1), refuse]),
            }
            section.insert(0, Instruction::branch(IF_EQUAL, arch, 0, section.len() as u8 + 1));
            section
        })
        .collect();
    if sections.is_empty() {
        return Vec::new();
    }
    let mut all = vec![Instruction::plain(LOAD, ARCHITECTURE)];
    let mut left: usize = sections.iter().map(|section| section.len() + 1).sum();
    for section in sections {
        left -= section.len() + 1;
        all.extend(section);
        // On to the filter, past the other architectures.
        all.push(Instruction::plain(JUMP, left as u32));
    }
    all
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Interprets the prologue for a call; `None` if it continues to the filter.
    fn run(program: &[Instruction], arch: u32, number: u32) -> Option<u32> {
        let mut data = [0; 16];
        data[0] = number;
        data[1] = arch;
        super::super::program::run(program, &data)
    }

    #[test]
    fn calls_behind_the_last_one_are_not_there() {
        let x86_64 = Arch::ScmpArchX86_64 as u32;
        let x86 = Arch::ScmpArchX86 as u32;
        let x32 = Arch::ScmpArchX32 as u32;
        let refused = Some(RETURN_ERRNO | libc::ENOSYS as u32);
        for with_x32 in [false, true] {
            let mut last = vec![(x86_64, 300), (x86, 400)];
            if with_x32 {
                last.insert(1, (x32, 350));
            }
            let program = instructions(&last);
            for (arch, number, expected) in [
                (x86_64, 0, None),
                (x86_64, 300, None),
                (x86_64, 301, refused),
                (x86, 301, None),
                (x86, 401, refused),
                (Arch::ScmpArchAarch64 as u32, 9999, None),
                (x86_64, X32 | 350, if with_x32 { None } else { refused }),
                (x86_64, X32 | 351, refused),
            ] {
                assert_eq!(
                    run(&program, arch, number),
                    expected,
                    "{arch:#x} {number} {with_x32}"
                );
            }
        }
        assert!(instructions(&[]).is_empty());
    }

    #[test]
    fn only_profiles_that_refuse_by_default_need_it() {
        let profile = |default: &str| -> LinuxSeccomp {
            serde_json::from_str(&format!(
                r#"{{"defaultAction":"{default}","syscalls":[{{"names":["read","openat2"],"action":"SCMP_ACT_ALLOW"}}]}}"#
            ))
            .unwrap()
        };
        assert!(prologue(&profile("SCMP_ACT_ALLOW")).is_empty());
        let filter = prologue(&profile("SCMP_ACT_ERRNO"));
        assert!(!filter.is_empty());
    }
}
