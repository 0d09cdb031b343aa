//! Checks that the user and group ids of a container exist in its user namespace. Otherwise the kernel only
//! says `EINVAL`.

use std::{fs, ops::Range};

use k8s_openapi::api::core::v1::Pod;
use skiff_pod_spec::pod;

const UID_MAP: &str = "/proc/self/uid_map";
const GID_MAP: &str = "/proc/self/gid_map";

/// The ids of a pod with `hostUsers: false`.
const OWN_USERS: Range<u64> = 0..65_536;

/// A user or group ID that does not exist in a pod's user namespace. The text gives the cause and the remedy.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
#[expect(missing_docs, reason = "the messages say it")]
pub enum IdError {
    #[error("{kind} id {id} is out of range: a pod with hostUsers: false has the ids 0 to {highest}")]
    OutsidePodRange {
        kind: &'static str,
        id: u32,
        highest: u64,
    },
    #[error(
        "{kind} id {id} is out of range: pods of this rootless node have the ids 0 to {highest}. Use one of these, or give \
         the node's user at least {id} ids in {file}, then run {} and start the node again", skiff_support::remedy!("down")
    )]
    OutsideNodeRange {
        kind: &'static str,
        id: u32,
        highest: u64,
        file: &'static str,
    },
}

/// The ids that a pod can use.
#[derive(Debug)]
pub struct IdRanges {
    users: Vec<Range<u64>>,
    groups: Vec<Range<u64>>,
    /// The pod has a user namespace of its own.
    own_namespace: bool,
}

impl IdRanges {
    /// Reads the ID maps that apply to `pod` on a node that is `rootless` or not.
    pub fn for_pod(pod: &Pod, rootless: bool) -> Self {
        let own_namespace = pod::own_users(pod) && !rootless;
        let read = |path| {
            if own_namespace {
                return Vec::from([OWN_USERS]);
            }
            // Without a map no ID is refused here, and the kernel still refuses one that does not exist.
            parse(&fs::read_to_string(path).unwrap_or_default())
        };
        Self {
            users: read(UID_MAP),
            groups: read(GID_MAP),
            own_namespace,
        }
    }

    /// Returns the cause and the remedy if the user or one of the groups does not exist.
    pub fn check(&self, uid: u32, groups: impl IntoIterator<Item = u32>) -> Result<(), IdError> {
        self.check_user(uid)?;
        let mut groups = groups.into_iter();
        groups.try_for_each(|gid| self.check_id(gid, &self.groups, "group", "/etc/subgid"))
    }

    /// Returns the cause and the remedy if `uid` does not exist.
    pub fn check_user(&self, uid: u32) -> Result<(), IdError> {
        self.check_id(uid, &self.users, "user", "/etc/subuid")
    }

    fn check_id(
        &self,
        id: u32,
        ranges: &[Range<u64>],
        kind: &'static str,
        file: &'static str,
    ) -> Result<(), IdError> {
        let Some(end) = ranges.iter().map(|range| range.end).max() else {
            return Ok(());
        };
        if ranges.iter().any(|range| range.contains(&id.into())) {
            return Ok(());
        }
        let highest = end.saturating_sub(1);
        if self.own_namespace {
            return Err(IdError::OutsidePodRange { kind, id, highest });
        }
        Err(IdError::OutsideNodeRange {
            kind,
            id,
            highest,
            file,
        })
    }
}

/// The numbers that the host has for a user and a group of a rootless node's pods.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct HostIds {
    /// The user ID on the host.
    pub user: u64,
    /// The group ID on the host.
    pub group: u64,
}

impl HostIds {
    /// Translates the IDs with the agent's maps. Returns `None` if a map lacks its ID or cannot be read.
    pub fn read(uid: u32, gid: u32) -> Option<Self> {
        Some(Self {
            user: outside(&fs::read_to_string(UID_MAP).ok()?, uid)?,
            group: outside(&fs::read_to_string(GID_MAP).ok()?, gid)?,
        })
    }
}

/// Returns the lines of an ID map: the IDs inside the namespace, and the first one outside. Source:
/// user_namespaces(7).
fn extents(map: &str) -> impl Iterator<Item = (Range<u64>, u64)> {
    map.lines().filter_map(|line| {
        let mut numbers = line.split_whitespace().map(|word| word.parse::<u64>().ok());
        let first = numbers.next()??;
        let first_outside = numbers.next()??;
        let count = numbers.next()??;
        Some((first..first + count, first_outside))
    })
}

/// Returns the ids inside the namespace from the text of an id map.
fn parse(map: &str) -> Vec<Range<u64>> {
    extents(map).map(|(inside, _)| inside).collect()
}

fn outside(map: &str, id: u32) -> Option<u64> {
    let id = u64::from(id);
    let (inside, first) = extents(map).find(|(inside, _)| inside.contains(&id))?;
    Some(first + id - inside.start)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_id_is_translated_by_the_line_that_holds_it() {
        let found = [0, 1001, 65_537].map(|id| outside("0 1000 1\n1 100000 65536\n", id));
        assert_eq!(found, [Some(1000), Some(101_000), None]);
    }

    #[test]
    fn the_last_mapped_id_is_accepted_and_the_next_names_its_file() {
        let ranges = IdRanges {
            users: parse("  0 1000 1\n  1 100000 65536\n"),
            groups: parse("0 1000 1\n1 100000 999\n"),
            own_namespace: false,
        };
        let check = |uid, gid, group| ranges.check(uid, [gid, group]);
        assert_eq!(check(65_536, 999, 0), Ok(()));
        let user = check(65_537, 0, 0).unwrap_err().to_string();
        assert!(
            user.contains("0 to 65536") && user.contains("/etc/subuid"),
            "{user}"
        );
        for group in [check(0, 1000, 0), check(0, 0, 1000)] {
            assert!(group.unwrap_err().to_string().contains("1000 ids in /etc/subgid"));
        }
    }
}
