//! The arithmetic of a rollout: its bounds, and the replicas of each set.

use std::cmp::Reverse;

use k8s_openapi::{
    api::apps::v1::{Deployment, ReplicaSet},
    apimachinery::pkg::util::intstr::IntOrString,
};

use super::revision;
use crate::machinery::amounts::{Round, scaled};

/// Returns the desired replicas.
pub fn replicas(deployment: &Deployment) -> i32 {
    deployment.spec.replicas.unwrap_or(1)
}

/// Whether the strategy is `Recreate`: all old pods are deleted before the first new one is created.
pub fn is_recreate(deployment: &Deployment) -> bool {
    deployment.spec.strategy.as_ref().and_then(|s| s.type_.as_deref()) == Some("Recreate")
}

/// Returns `maxSurge` (a percentage rounded up) and `maxUnavailable` (rounded down). If both are zero, one
/// pod may be unavailable. `Recreate` has neither.
fn bounds(deployment: &Deployment) -> (i32, i32) {
    if is_recreate(deployment) {
        return (0, 0);
    }
    let rolling = deployment
        .spec
        .strategy
        .as_ref()
        .and_then(|s| s.rolling_update.as_ref());
    let total = replicas(deployment);
    let quarter = IntOrString::String("25%".to_owned());
    let resolve = |value: Option<&IntOrString>, round| scaled(value.unwrap_or(&quarter), total, round);
    let surge = resolve(rolling.and_then(|r| r.max_surge.as_ref()), Round::Up);
    let unavailable = resolve(rolling.and_then(|r| r.max_unavailable.as_ref()), Round::Down);
    if surge == 0 && unavailable == 0 {
        (0, 1)
    } else {
        (surge, unavailable)
    }
}

/// How many pods there may be above the wanted number.
pub fn max_surge(deployment: &Deployment) -> i32 {
    bounds(deployment).0
}

/// How many of the wanted pods may be unavailable.
pub fn max_unavailable(deployment: &Deployment) -> i32 {
    bounds(deployment).1.min(replicas(deployment))
}

/// Returns the desired replicas of a set.
pub fn size(set: &ReplicaSet) -> i32 {
    set.spec.replicas.unwrap_or(1)
}

pub fn available(set: &ReplicaSet) -> i32 {
    set.status
        .as_ref()
        .and_then(|s| s.available_replicas)
        .unwrap_or(0)
}

/// The size the newest set may grow to, with `total` replicas in all sets together.
pub fn new_size(deployment: &Deployment, total: i32, current: i32) -> i32 {
    let wanted = replicas(deployment);
    if is_recreate(deployment) {
        return wanted;
    }
    let room = wanted + max_surge(deployment) - total;
    if room <= 0 {
        current
    } else {
        current + room.min(wanted - current)
    }
}

/// Spreads the Deployment's new size over `sets` (index, set) in proportion to their sizes; the largest gets
/// the remainder. `before` is the replicas in the Deployment's status. Returns the index and new size of
/// each.
pub fn proportional(
    deployment: &Deployment,
    sets: &[(usize, &ReplicaSet)],
    before: i32,
) -> Vec<(usize, i32)> {
    let wanted = replicas(deployment);
    let allowed = if wanted > 0 {
        wanted + max_surge(deployment)
    } else {
        0
    };
    let to_add = allowed - sets.iter().map(|(_, s)| size(s)).sum::<i32>();
    let mut order: Vec<_> = sets.to_vec();
    if to_add > 0 {
        // Of equal sizes the newer grows first, and the older shrinks first.
        order.sort_by_key(|&(_, s)| (Reverse(size(s)), Reverse(revision::age(s))));
    } else {
        order.sort_by_key(|&(_, s)| (Reverse(size(s)), revision::age(s)));
    }
    let mut added = 0;
    let mut sizes: Vec<(usize, i32)> = Vec::new();
    for (index, set) in order {
        let share = if to_add == 0 || added == to_add || size(set) == 0 {
            0
        } else {
            let share = fraction(deployment, set, before);
            if to_add > 0 {
                share.min(to_add - added)
            } else {
                share.max(to_add - added)
            }
        };
        added += share;
        sizes.push((index, size(set) + share));
    }
    if let Some((_, largest)) = sizes.first_mut() {
        *largest = (*largest + to_add - added).max(0);
    }
    sizes
}

fn fraction(deployment: &Deployment, set: &ReplicaSet, before: i32) -> i32 {
    let wanted = replicas(deployment);
    if wanted == 0 {
        return -size(set);
    }
    let max_now = wanted + max_surge(deployment);
    let max_then = revision::annotation(set, revision::MAX)
        .filter(|m| *m > 0)
        .unwrap_or(before);
    if max_then <= 0 {
        return 0;
    }
    let share = f64::from(size(set)) * f64::from(max_now) / f64::from(max_then);
    // The cast saturates.
    share.round() as i32 - size(set)
}
