//! Shortens a filter without changing its actions.
//!
//! libseccomp compares the system call number with each number in the profile. Most consecutive calls share
//! one action regardless of their arguments. A table of such ranges is a quarter as long, and the kernel,
//! which translates the filter again for each container, takes less than half the time. Only calls whose
//! arguments matter continue to the rest of the filter.

use std::collections::HashSet;

use super::program::{
    AND, ARCHITECTURE, IF_ANY_BIT, IF_EQUAL, IF_GREATER, IF_NOT_LESS, Instruction, JUMP, LOAD, NUMBER, RETURN,
};

/// Returns the shortened filter; `None` if it does something that this module does not understand.
pub fn compact(filter: &[Instruction]) -> Option<Vec<Instruction>> {
    // `numbers` holds the boundaries: every comparison has the same result for all call numbers between two
    // adjacent ones.
    let mut numbers: Vec<u32> = filter
        .iter()
        .flat_map(|i| [i.value, i.value.wrapping_add(1)])
        .collect();
    numbers.push(0);
    numbers.sort_unstable();
    numbers.dedup();

    let mut filter = Filter {
        filter,
        needed: vec![false; filter.len()],
    };
    // No architecture has number 0, so it reaches every architecture comparison and stands for all unlisted
    // ones.
    let mut architectures = Vec::new();
    let mut others = Vec::new();
    for &number in &numbers {
        others.push(filter.answer(0, number, |asked| architectures.push(asked))?);
    }
    architectures.sort_unstable();
    architectures.dedup();
    others.dedup();
    let [FilterResult::Always(others)] = others[..] else {
        return None;
    };

    let mut sections = Vec::new();
    for architecture in architectures {
        let ranges = filter.table(architecture, &numbers)?;
        let section = Search::instructions(&ranges)?;
        sections.push((architecture, section));
    }
    let mut all = vec![Instruction::plain(LOAD, ARCHITECTURE)];
    for (architecture, section) in sections {
        all.push(Instruction::branch(IF_EQUAL, architecture, 1, 0));
        all.push(Instruction::plain(JUMP, section.len() as u32));
        all.extend(section);
    }
    all.push(Instruction::plain(RETURN, others));
    // The offset of the argument-dependent rest of the filter is known only at this point.
    let rest = all.len();
    for (at, i) in all.iter_mut().enumerate().filter(|(_, i)| i.code == TO_THE_REST) {
        *i = Instruction::plain(JUMP, (rest - at - 1) as u32);
    }
    all.extend(filter.rest());
    Some(all)
}

/// Placeholder for a jump whose length is not yet known.
const TO_THE_REST: u16 = u16::MAX;

/// A filter's action on a system call.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum FilterResult {
    Always(u32),
    /// The action depends on the arguments.
    Depends,
}

struct Filter<'a> {
    filter: &'a [Instruction],
    /// Marks the instructions that argument-dependent calls can reach.
    needed: Vec<bool>,
}

impl Filter<'_> {
    /// Returns the actions for an architecture; each applies from its number up to the next entry's.
    fn table(&mut self, architecture: u32, numbers: &[u32]) -> Option<Vec<(u32, FilterResult)>> {
        let mut table: Vec<(u32, FilterResult)> = Vec::new();
        for &number in numbers {
            let answer = self.answer(architecture, number, |_| ())?;
            if answer == FilterResult::Depends {
                self.need(architecture, number)?;
            }
            if table.last().is_none_or(|(_, last)| *last != answer) {
                table.push((number, answer));
            }
        }
        Some(table)
    }

    /// Evaluates a call until its arguments matter. Calls `asked` with each architecture that it is compared
    /// with.
    fn answer(&self, architecture: u32, number: u32, mut asked: impl FnMut(u32)) -> Option<FilterResult> {
        let mut at = 0;
        let mut loaded = 0;
        let mut is_architecture = false;
        loop {
            let i = self.filter.get(at)?;
            at += 1;
            match i.code {
                LOAD if i.value == ARCHITECTURE => (loaded, is_architecture) = (architecture, true),
                LOAD if i.value == NUMBER => (loaded, is_architecture) = (number, false),
                LOAD => return Some(FilterResult::Depends),
                JUMP => at += i.value as usize,
                RETURN => return Some(FilterResult::Always(i.value)),
                _ => {
                    match (is_architecture, i.code) {
                        (true, IF_EQUAL) => asked(i.value),
                        (false, IF_EQUAL | IF_GREATER | IF_NOT_LESS) => {}
                        _ => return None,
                    }
                    at += usize::from(if i.holds(loaded)? { i.if_true } else { i.if_false });
                }
            }
        }
    }

    /// Marks the instructions that a call can reach with any arguments.
    fn need(&mut self, architecture: u32, number: u32) -> Option<()> {
        let mut seen = HashSet::new();
        // Each position comes with the accumulator's value; `None` for an argument.
        let mut open = vec![(0, Some(0))];
        while let Some((at, loaded)) = open.pop() {
            if !seen.insert((at, loaded)) {
                continue;
            }
            let i = *self.filter.get(at)?;
            self.needed[at] = true;
            let next = at + 1;
            match (i.code, loaded) {
                (LOAD, _) if i.value == ARCHITECTURE => open.push((next, Some(architecture))),
                (LOAD, _) if i.value == NUMBER => open.push((next, Some(number))),
                (LOAD, _) => open.push((next, None)),
                (AND, None) => open.push((next, None)),
                (JUMP, _) => open.push((next + i.value as usize, loaded)),
                (RETURN, _) => {}
                (IF_EQUAL | IF_GREATER | IF_NOT_LESS | IF_ANY_BIT, None) => {
                    open.extend([i.if_true, i.if_false].map(|far| (next + usize::from(far), None)));
                }
                (_, Some(known)) => {
                    let far = if i.holds(known)? { i.if_true } else { i.if_false };
                    open.push((next + usize::from(far), loaded));
                }
                _ => return None,
            }
        }
        Some(())
    }

    /// Returns the reachable part of the filter.
    fn rest(&self) -> Vec<Instruction> {
        let places = self.needed.iter().scan(0, |place, needed| {
            let here = *place;
            *place += usize::from(*needed);
            Some(here)
        });
        let places: Vec<usize> = places.collect();
        let kept = self.filter.iter().enumerate().filter(|(at, _)| self.needed[*at]);
        let moved = kept.map(|(at, i)| {
            let distance = |far: usize| places[at + 1 + far] - places[at] - 1;
            // Jumps only get shorter. The target of a branch that is never taken may have been removed.
            let short = |far: u8, other: u8| {
                let far = if self.needed[at + 1 + usize::from(far)] {
                    far
                } else {
                    other
                };
                distance(usize::from(far)) as u8
            };
            match i.code {
                JUMP => Instruction::plain(JUMP, distance(i.value as usize) as u32),
                IF_EQUAL | IF_GREATER | IF_NOT_LESS | IF_ANY_BIT => Instruction {
                    if_true: short(i.if_true, i.if_false),
                    if_false: short(i.if_false, i.if_true),
                    ..*i
                },
                _ => *i,
            }
        });
        moved.collect()
    }
}

/// A binary search that finds the range of a call's number and returns its action.
struct Search {
    /// The start of the upper half, and the next step for the lower and for the upper half.
    steps: Vec<(u32, Next, Next)>,
}

#[derive(Clone, Copy)]
enum Next {
    Step(usize),
    Leaf(FilterResult),
}

impl Search {
    /// Returns `None` if a conditional jump would be too long.
    fn instructions(ranges: &[(u32, FilterResult)]) -> Option<Vec<Instruction>> {
        let mut answers: Vec<FilterResult> = Vec::new();
        for (_, answer) in ranges {
            if !answers.contains(answer) {
                answers.push(*answer);
            }
        }
        let mut search = Self { steps: Vec::new() };
        search.add(ranges)?;
        // The program has the steps first, and then each action once.
        let place = |next| match next {
            Next::Step(at) => Some(at),
            Next::Leaf(answer) => {
                Some(search.steps.len() + answers.iter().position(|known| *known == answer)?)
            }
        };
        let mut all = vec![Instruction::plain(LOAD, NUMBER)];
        for (at, (first, below, from)) in search.steps.iter().enumerate() {
            let distance = |next| u8::try_from(place(next)? - at - 1).ok();
            all.push(Instruction::branch(
                IF_NOT_LESS,
                *first,
                distance(*from)?,
                distance(*below)?,
            ));
        }
        all.extend(answers.iter().map(|answer| match answer {
            FilterResult::Always(answer) => Instruction::plain(RETURN, *answer),
            FilterResult::Depends => Instruction::plain(TO_THE_REST, 0),
        }));
        Some(all)
    }

    fn add(&mut self, ranges: &[(u32, FilterResult)]) -> Option<Next> {
        let (below, from) = ranges.split_at(ranges.len() / 2);
        let (first, answer) = *from.first()?;
        if below.is_empty() {
            return Some(Next::Leaf(answer));
        }
        let at = self.steps.len();
        self.steps.push((first, Next::Step(at), Next::Step(at)));
        let below = self.add(below)?;
        self.steps[at] = (first, below, self.add(from)?);
        Some(Next::Step(at))
    }
}

#[cfg(test)]
mod tests {
    use super::{super::program::run, *};
    use crate::seccomp::{default_seccomp, tests::profile, whole};

    const X86_64: u32 = 0xc000_003e;
    const X86: u32 = 0x4000_0003;
    const AARCH64: u32 = 0xc000_00b7;
    const ARM: u32 = 0x4000_0028;

    #[test]
    fn a_compact_filter_answers_each_call_as_the_whole_one() {
        let with_arguments = profile(
            r#"{"defaultAction":"SCMP_ACT_ERRNO","architectures":["SCMP_ARCH_X86_64","SCMP_ARCH_X86","SCMP_ARCH_X32"],"syscalls":[
            {"names":["read","write","open","close","socket","mkdir","openat2"],"action":"SCMP_ACT_ALLOW"},
            {"names":["personality"],"action":"SCMP_ACT_ALLOW","args":[{"index":0,"value":8,"op":"SCMP_CMP_EQ"}]},
            {"names":["personality"],"action":"SCMP_ACT_ALLOW","args":[{"index":0,"value":4294967295,"op":"SCMP_CMP_EQ"}]},
            {"names":["ioctl"],"action":"SCMP_ACT_KILL","args":[{"index":1,"value":21522,"op":"SCMP_CMP_GE"},{"index":2,"value":3,"op":"SCMP_CMP_LT"}]},
            {"names":["clone"],"action":"SCMP_ACT_ALLOW","args":[{"index":0,"value":2114060288,"valueTwo":0,"op":"SCMP_CMP_MASKED_EQ"}]}]}"#,
        );
        for profile in [default_seccomp(), with_arguments] {
            let whole = whole(&profile).unwrap();
            let short = compact(&whole).expect("a filter of a known kind");
            assert!(
                short.len() * 2 < whole.len() || whole.len() < 200,
                "{} of {}",
                short.len(),
                whole.len()
            );
            let mut numbers: Vec<u32> = (0..700).collect();
            numbers.extend((0..700).map(|number| number | 0x4000_0000));
            numbers.extend([0x3fff_ffff, 0x4000_0fff, u32::MAX]);
            for architecture in [X86_64, X86, AARCH64, 1] {
                for &number in &numbers {
                    for argument in [0, 1, 2, 8, 17, 21522, 0x7e02_0000, 0x1000_0000, u32::MAX] {
                        for high in [0, 1, u32::MAX] {
                            let mut data = [argument; 16];
                            data[0] = number;
                            data[1] = architecture;
                            // The upper halves of the arguments.
                            (5..16).step_by(2).for_each(|at| data[at] = high);
                            let call =
                                format!("{number} of {architecture:#x} with {argument:#x} and {high:#x}");
                            assert_eq!(run(&short, &data), run(&whole, &data), "{call}");
                        }
                    }
                }
            }
        }
    }

    #[test]
    #[cfg(target_arch = "x86_64")]
    fn the_default_profile_refuses_alg_and_vsock_sockets_whatever_the_upper_half_of_the_argument() {
        const ALLOW: u32 = 0x7fff_0000;
        let filter = compact(&whole(&default_seccomp()).unwrap()).unwrap();
        let allows = |architecture, number, family, high| {
            let mut data = [0; 16];
            data[0] = number;
            data[1] = architecture;
            data[4] = family;
            data[5] = high;
            run(&filter, &data) == Some(ALLOW)
        };
        // The numbers are those of socket(2) on x86-64, x32 and x86.
        for (architecture, number) in [(X86_64, 41), (X86_64, 0x4000_0029), (X86, 359)] {
            let refused = (0..46).filter(|family| !allows(architecture, number, *family, 0));
            assert_eq!(refused.collect::<Vec<_>>(), [38, 40]);
            assert!(!allows(architecture, number, 38, 1) && !allows(architecture, number, 40, 1));
        }
    }

    #[test]
    fn the_default_profile_allows_the_calls_of_32_bit_arm() {
        use oci_spec::runtime::Arch;

        let mut profile = default_seccomp();
        profile.set_architectures(Some(vec![Arch::ScmpArchAarch64, Arch::ScmpArchArm]));
        let filter = compact(&whole(&profile).unwrap()).unwrap();
        let action = |number: u32| {
            let mut data = [0; 16];
            data[0] = number;
            data[1] = ARM;
            run(&filter, &data)
        };
        // The calls are arm_fadvise64_64, sync_file_range2, breakpoint, cacheflush and set_tls.
        for number in [270, 341, 0xf_0001, 0xf_0002, 0xf_0005] {
            assert_eq!(action(number), Some(libc::SECCOMP_RET_ALLOW), "{number:#x}");
        }
        // The calls are usr26 and one of a future kernel.
        for (number, errno) in [(0xf_0003, libc::EPERM), (999, libc::ENOSYS)] {
            assert_eq!(action(number), Some(libc::SECCOMP_RET_ERRNO | errno as u32));
        }
    }

    #[test]
    fn a_filter_that_does_something_else_stays_as_it_is() {
        let store = Instruction::plain(0x02, 0);
        let end = Instruction::plain(RETURN, 0);
        assert_eq!(compact(&[Instruction::plain(LOAD, NUMBER), store, end]), None);
        assert_eq!(compact(&[Instruction::plain(LOAD, NUMBER)]), None);
    }
}
