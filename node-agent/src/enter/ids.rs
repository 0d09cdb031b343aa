//! Subordinate ids and id maps.

use std::{
    fs,
    ops::Range,
    process::{Command, Stdio},
};

use nix::unistd::{Gid, Uid, User, getegid, geteuid};

/// Limits of an id map. Source: user_namespaces(7).
const MAX_MAP_LINES: usize = 340;
const MAX_MAP_BYTES: usize = 4096;

const SUBUID: &str = "/etc/subuid";
const SUBGID: &str = "/etc/subgid";
/// The defaults of `SUB_UID_MIN` and `SUB_UID_COUNT`. Source: login.defs(5).
const FIRST_SUBORDINATE_ID: u64 = 100_000;
const RANGE_SIZE: u64 = 65_536;

/// Returns a user's login name, from `/etc/passwd` or else from `id`, which also asks the host's directory
/// service.
#[must_use]
pub fn login(uid: Uid) -> Option<String> {
    if let Ok(Some(user)) = User::from_uid(uid) {
        return Some(user.name);
    }
    let asked = Command::new("id")
        .args(["-un", &uid.to_string()])
        .stdin(Stdio::null())
        .stderr(Stdio::null())
        .output()
        .ok()?;
    let name = String::from_utf8(asked.stdout).ok()?;
    (asked.status.success() && !name.trim().is_empty()).then(|| name.trim().to_owned())
}

/// Checks that `/etc/subuid` and `/etc/subgid` give the calling user a range.
///
/// # Errors
/// The reason why they do not, for the user to read.
pub fn check_subordinate_ids() -> Result<(), String> {
    maps(geteuid(), getegid()).map(drop)
}

/// Returns the arguments of newuidmap and of newgidmap that follow the PID.
pub(crate) fn maps(uid: Uid, gid: Gid) -> Result<[String; 2], String> {
    let name = login(uid).unwrap_or_else(|| uid.to_string());
    let map = |path: &str, own: u32| {
        let bytes = match from_directory_service(&name, path == SUBGID) {
            Some(bytes) => bytes,
            None => fs::read(path)
                .map_err(|error| format!("no range for {name}: cannot read {path}: {}", error.kind()))?,
        };
        let granted = granted(&String::from_utf8_lossy(&bytes), &[&name, &uid.to_string()])
            .map_err(|reason| format!("no range for {name} in {path}{reason}"))?;
        match disjoint(&granted, own) {
            ranges if ranges.is_empty() => Err(format!(
                "no range for {name} in {path}: it grants no id but {own}"
            )),
            ranges => Ok(arguments(own, &ranges)),
        }
    };
    Ok([map(SUBUID, uid.as_raw())?, map(SUBGID, gid.as_raw())?])
}

/// Returns the user's ranges in the format of subuid(5), if `nsswitch.conf` takes them from a directory
/// service such as SSSD.
fn from_directory_service(name: &str, groups: bool) -> Option<Vec<u8>> {
    // After any failure here, the caller reads the files and reports a missing range.
    let nsswitch = fs::read_to_string("/etc/nsswitch.conf").ok()?;
    let sources = nsswitch.lines().find_map(|line| line.strip_prefix("subid:"))?;
    sources
        .split_whitespace()
        .next()
        .filter(|source| *source != "files")?;
    let asked = Command::new("getsubids")
        .args(groups.then_some("-g"))
        .arg(name)
        .stdin(Stdio::null())
        .output()
        .ok()?;
    Some(from_getsubids(&String::from_utf8_lossy(&asked.stdout)).into_bytes())
}

/// Converts lines such as `0: alice 100000 65536`. Source: getsubids(1).
fn from_getsubids(output: &str) -> String {
    let convert = |line: &str| line.split_whitespace().skip(1).collect::<Vec<_>>().join(":") + "\n";
    output.lines().map(convert).collect()
}

/// Returns 65536 IDs that `/etc/subuid` and `/etc/subgid` grant to no user.
#[must_use]
pub fn free_subordinate_range() -> Range<u64> {
    // The files may be missing. The range is only suggested, beside the error of a file that is unreadable.
    let read = |path| String::from_utf8_lossy(&fs::read(path).unwrap_or_default()).into_owned();
    first_gap(&[read(SUBUID), read(SUBGID)].join("\n"))
}

/// Returns the first free range of IDs in the text of subuid(5) files. Malformed lines count as taken,
/// because they may be repaired later.
fn first_gap(text: &str) -> Range<u64> {
    let range = |line: &str| {
        let mut numbers = line.split(':').skip(1).map(|field| parse_number(field.trim()));
        let start = numbers.next()??;
        Some(start..start.saturating_add(numbers.next()??))
    };
    let mut taken: Vec<_> = text.lines().filter_map(range).collect();
    taken.sort_by_key(|range| range.start);
    let start = taken.iter().fold(FIRST_SUBORDINATE_ID, |start, range| {
        if range.start < start.saturating_add(RANGE_SIZE) {
            start.max(range.end)
        } else {
            start
        }
    });
    start..start.saturating_add(RANGE_SIZE)
}

/// Returns the ranges of `owners` (a login and a uid) in a subuid(5) file.
///
/// Skips exactly the lines that shadow skips: newuidmap refuses the whole map if it is asked for one of them.
/// Without any range, the error is empty or describes a line that was meant for this user.
fn granted(text: &str, owners: &[&str]) -> Result<Vec<Range<u64>>, String> {
    let mut ranges = Vec::new();
    let mut hint = String::new();
    for (index, line) in text.split('\n').enumerate() {
        let mut fields = line.split(':');
        let owner = fields.next().unwrap_or_default();
        let mut number = || fields.next().and_then(parse_number);
        let problem = match (number(), number()) {
            (Some(start), Some(count)) if owners.contains(&owner) => {
                // The last id, -1, is not valid.
                ranges.push(start..start.saturating_add(count).min(u32::MAX.into()));
                continue;
            }
            _ if !owners.contains(&owner.replace(['\0', '\u{feff}', '\u{fffd}'], "").trim()) => continue,
            _ if line.contains('\0') => "the file is UTF-16",
            _ if line.starts_with('\u{feff}') => "it starts with a byte order mark",
            _ if line.ends_with('\r') => "it ends in a carriage return",
            _ => "it must be NAME:FIRST:COUNT, without spaces or a comment",
        };
        hint = format!(" (line {} does not count: {problem})", index + 1);
    }
    if ranges.is_empty() { Err(hint) } else { Ok(ranges) }
}

/// Parses a number as shadow does, with strtoul(3) in base 0.
fn parse_number(text: &str) -> Option<u64> {
    let text = text.trim_ascii_start();
    match text.strip_prefix("0x").or_else(|| text.strip_prefix("0X")) {
        Some(hex) => u64::from_str_radix(hex, 16).ok(),
        None => u64::from_str_radix(text, if text.starts_with('0') { 8 } else { 10 }).ok(),
    }
}

/// Removes `own` and repeated ids, because the kernel refuses a map with overlaps. The order stays that of
/// the file: it decides who owns the files that pods have stored, so a line that is appended must not move
/// earlier ids.
fn disjoint(granted: &[Range<u64>], own: u32) -> Vec<Range<u64>> {
    let own = u64::from(own)..u64::from(own) + 1;
    let mut ranges: Vec<Range<u64>> = Vec::new();
    for range in granted {
        let mut pieces = vec![range.clone()];
        for taken in ranges.iter().chain([&own]) {
            pieces = (pieces.iter())
                .flat_map(|piece| {
                    [
                        piece.start..piece.end.min(taken.start),
                        piece.start.max(taken.end)..piece.end,
                    ]
                })
                .filter(|piece| !piece.is_empty())
                .collect();
        }
        ranges.extend(pieces);
        if ranges.len() >= MAX_MAP_LINES {
            break;
        }
    }
    ranges
}

/// Maps the user to 0, followed from 1 on by as many ranges as the kernel accepts.
fn arguments(own: u32, ranges: &[Range<u64>]) -> String {
    let mut inside = 1;
    let mut text = format!("0 {own} 1");
    for range in ranges.iter().take(MAX_MAP_LINES - 1) {
        let count = range.end - range.start;
        let line = format!(" {inside} {} {count}", range.start);
        // With the final newline.
        if text.len() + line.len() + 1 >= MAX_MAP_BYTES {
            break;
        }
        text.push_str(&line);
        inside += count;
    }
    text
}

/// Counts the IDs that a `/proc/<pid>/uid_map` maps.
pub(crate) fn mapped(map: &str) -> u64 {
    map.lines()
        .filter_map(|line| line.split_whitespace().nth(2))
        .filter_map(|count| count.parse::<u64>().ok())
        .sum()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_proposed_range_overlaps_nobodys() {
        assert_eq!(first_gap(""), 100_000..165_536);
        assert_eq!(
            first_gap("b:170000:65536\r\na:100000:65536\nc:900000:10").start,
            235_536
        );
    }

    #[test]
    fn ranges_of_a_directory_service_count() {
        let text = from_getsubids("0: alice 2147483648 65536\n");
        assert_eq!(
            granted(&text, &["alice"]).unwrap()[0],
            2_147_483_648..2_147_549_184
        );
    }

    fn map(text: &str) -> Result<String, String> {
        granted(text, &["dev", "1000"]).map(|ranges| arguments(1000, &disjoint(&ranges, 1000)))
    }

    #[test]
    fn every_granted_id_is_mapped_once_in_the_order_of_the_file() {
        let usual = "1 100000 65536";
        for (text, ranges) in [
            (
                "root:1:2\ndev:100000:65536\n1000:5:2\nbroken\ndev:x:1\n",
                "1 100000 65536 65537 5 2",
            ),
            ("# J\u{fffd}rgen\n\ndev:100000:65536", usual),
            ("dev:100000:65536\n1000:100000:65536\n", usual),
            ("dev:100000:65536\ndev:110000:1000\n", usual),
            ("dev:1000:1\ndev:100000:65536\n", usual),
            (
                "dev:5:0\ndev::\ndev:7:7\r\n dev:7:7\ndev:7:7 \ndev:0x186a0: 0200000\n",
                usual,
            ),
            ("dev:20:10\ndev:10:30\n", "1 20 10 11 10 10 21 30 10"),
            ("dev:990:20\n", "1 990 10 11 1001 9"),
            ("dev:4294967290:100\ndev:4294967296:1\n", "1 4294967290 5"),
        ] {
            assert_eq!(map(text), Ok(format!("0 1000 1 {ranges}")), "{text:?}");
        }
    }

    #[test]
    fn a_line_that_newuidmap_skips_is_explained() {
        for (text, words) in [
            (
                "# a\r\ndev:100000:65536\r\n",
                "line 2 does not count: it ends in a carriage return",
            ),
            ("\u{feff}dev:100000:65536\n", "byte order mark"),
            ("\u{fffd}\u{fffd}d\0e\0v\0:\x001\0:\x001\0\n\0", "UTF-16"),
            ("dev:100000:65536 # mine\n", "NAME:FIRST:COUNT"),
            ("dev:100000:\n", "NAME:FIRST:COUNT"),
        ] {
            let hint = map(text).unwrap_err();
            assert!(hint.contains(words), "{text:?}: {hint}");
        }
        assert_eq!(map("other:100000:65536\n"), Err(String::new()));
    }

    #[test]
    fn a_map_stays_within_the_limits_of_the_kernel() {
        for first in [0, 1_000_000] {
            let text: String = (0..500).map(|n| format!("dev:{}:1\n", first + 2 * n)).collect();
            let map = map(&text).unwrap();
            let lines = map.split(' ').count() / 3;
            assert!(
                (250..=MAX_MAP_LINES).contains(&lines) && map.len() + 1 < MAX_MAP_BYTES,
                "{map}"
            );
        }
    }

    #[test]
    fn the_initial_namespace_maps_everything() {
        assert_eq!(mapped("         0          0 4294967295\n"), u64::from(u32::MAX));
        assert_eq!(mapped("0 1001 1\n1 100000 65536\n"), 65_537);
    }
}
