//! Adapts a pod's sysctls to the user namespace in which they are set.

use std::{fs, ops::RangeInclusive};

use k8s_openapi::api::core::v1::Pod;
use skiff_pod_spec::{pod, sysctls};
use skiff_runtime::supervisor::USERS;
use skiff_sys::idmap::IdRange;

const PING_GROUPS: &str = "net.ipv4.ping_group_range";
/// The highest group that [`PING_GROUPS`] can name. Source: Linux, include/net/ping.h, GID_T_MAX.
const MAX_PING_GROUP: u32 = u32::MAX - 1;

/// Returns the sysctls to set in a new sandbox; the pod network sets those of interfaces. Reads `/proc` only
/// for a pod that names groups.
pub(crate) fn for_sandbox(pod: &Pod) -> Vec<(String, String)> {
    let mut all = Vec::new();
    for sysctl in sysctls::from_pod(pod).filter(|sysctl| !sysctl.configures_interfaces()) {
        let value = match parse_range(&sysctl.value) {
            Some(asked) if sysctl.name == PING_GROUPS => {
                // A new network namespace has an empty range already, and its usual spelling `1 0` needs a
                // group 1.
                let Some(groups) = mapped_part(&asked, &group_map(pod)) else {
                    continue;
                };
                format!("{} {}", groups.start(), groups.end())
            }
            _ => sysctl.value,
        };
        all.push((sysctl.name, value));
    }
    all
}

fn parse_range(text: &str) -> Option<RangeInclusive<u32>> {
    let mut numbers = text.split_whitespace().map(|word| word.parse().ok());
    let low = numbers.next()??;
    let high = numbers.next()??;
    (high <= MAX_PING_GROUP && numbers.next().is_none()).then_some(low..=high)
}

/// Returns the groups of the pod's user namespace.
fn group_map(pod: &Pod) -> Vec<IdRange> {
    if pod::own_users(pod) {
        // The pod's host IDs are contiguous, so their start does not matter.
        return parse_map(&format!("0 0 {USERS}"));
    }
    // A kernel without user namespaces has no map. The kernel refuses a group that is not mapped.
    let everything = || format!("0 0 {}", u32::MAX);
    parse_map(&fs::read_to_string("/proc/self/gid_map").unwrap_or_else(|_| everything()))
}

/// Parses an ID map, and sorts it by the IDs inside. Source: user_namespaces(7).
fn parse_map(text: &str) -> Vec<IdRange> {
    let parse_line = |line: &str| {
        let mut numbers = line.split_whitespace().map(|word| word.parse().ok());
        Some(IdRange {
            inside: numbers.next()??,
            outside: numbers.next()??,
            size: numbers.next()??,
        })
    };
    let mut map: Vec<_> = text.lines().filter_map(parse_line).collect();
    map.sort_by_key(|range| range.inside);
    map
}

/// Returns the largest part of `asked` that the kernel can store, if any of its groups exists.
///
/// The kernel refuses an end that is not mapped. It keeps the host IDs of both ends, and silently takes a
/// range as empty if those descend, as they do when the user's own group is above the subordinate range.
/// Source: Linux, ipv4_ping_group_range.
fn mapped_part(asked: &RangeInclusive<u32>, map: &[IdRange]) -> Option<RangeInclusive<u32>> {
    let overlap = |range: &IdRange| {
        let last = range.inside + range.size.checked_sub(1)?;
        let groups = range.inside.max(*asked.start())..=last.min(*asked.end());
        (!groups.is_empty()).then_some((groups, range.outside))
    };
    let parts: Vec<_> = map.iter().filter_map(overlap).collect();
    let ascending = parts.chunk_by(|(_, earlier), (_, later)| earlier < later);
    ascending
        .filter_map(|run| Some(*run.first()?.0.start()..=*run.last()?.0.end()))
        .max_by_key(|groups| groups.end() - groups.start())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_range_of_ping_groups_shrinks_to_those_that_the_kernel_can_store() {
        let usual = "0 1000 1\n1 100000 65536";
        for (map, asked, expected) in [
            ("0 0 4294967295", "0 2147483647", Some(0..=2_147_483_647)),
            (usual, "0\t2147483647\n", Some(0..=65_536)),
            (usual, "1000 2000", Some(1000..=2000)),
            (usual, "1000 4294967294", Some(1000..=65_536)),
            (usual, "70000 80000", None),
            (usual, "1 0", None),
            ("0 1000 1", "0 2147483647", Some(0..=0)),
            // The group of a directory service is above the subordinate range.
            ("0 900000 1\n1 100000 65536", "0 2147483647", Some(1..=65_536)),
            ("0 900000 1\n1 100000 65536", "0 0", Some(0..=0)),
        ] {
            let range = parse_range(asked).unwrap();
            assert_eq!(mapped_part(&range, &parse_map(map)), expected, "{asked} in {map}");
        }
    }

    #[test]
    fn a_malformed_range_is_left_for_the_kernel_to_judge() {
        for text in ["", "5", "a b", "-1 5", "1 2 3", "0 4294967295"] {
            assert_eq!(parse_range(text), None, "{text}");
        }
    }
}
