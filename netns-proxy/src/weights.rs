//! Splits the UDP flows of a port among groups of its backends.

use std::{collections::HashSet, net::SocketAddr};

use rand::{Rng, seq::IndexedRandom as _};

/// Backends that together get a share of the flows. The share of a group without members is dropped.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct WeightedGroup {
    /// The group's share, relative to those of the other groups.
    pub weight: u32,
    /// The addresses of the group's backends.
    pub members: HashSet<SocketAddr>,
}

/// Draws a group, and returns the `backends` that are not in it; none if there are no groups.
pub(crate) fn excluded(
    groups: &[WeightedGroup],
    backends: impl Iterator<Item = SocketAddr>,
    random: &mut impl Rng,
) -> Vec<SocketAddr> {
    match groups.choose_weighted(random, |group| u64::from(group.weight)) {
        Ok(group) => backends
            .filter(|backend| !group.members.contains(backend))
            .collect(),
        Err(_) => Vec::new(),
    }
}

#[cfg(test)]
mod tests {
    use rand::{SeedableRng as _, rngs::StdRng};

    use super::*;

    #[test]
    fn an_empty_group_keeps_its_share() {
        let backend = SocketAddr::from(([192, 0, 2, 1], 53));
        let groups = [(3, [backend].into()), (1, HashSet::new())]
            .map(|(weight, members)| WeightedGroup { weight, members });
        let mut random = StdRng::seed_from_u64(1);
        let dropped = (0..1000).flat_map(|_| excluded(&groups, [backend].into_iter(), &mut random));
        assert!((200..300).contains(&dropped.count()));
    }
}
