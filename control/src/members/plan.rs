//! Plans the leader's next membership change from the records and the Raft group's members. No I/O.
//!
//! The plan is level-triggered: a new leader continues from the current state, wherever the last one stopped.

use skiff_health::{MAX_LAG, majority};
use skiff_store::{Members, Progress};

use super::record::Record;

/// The inputs of the plan.
pub struct View<'a> {
    /// This member, which leads.
    pub me: u64,
    /// The desired members, and those to be removed.
    pub records: &'a [Record],
    /// The actual members.
    pub members: &'a Members,
    /// The replication progress of the actual members.
    pub progress: &'a [Progress],
    /// Whether a member is alive.
    pub is_alive: &'a dyn Fn(u64) -> bool,
}

/// A membership action.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Step {
    /// Add a member as a learner.
    AddLearner(u64),
    /// Promote a learner that has caught up to a voter.
    Promote(u64),
    /// Remove a member from the group, if [`may_remove`] allows it.
    Remove(u64),
    /// This member is to be removed, if allowed: transfer leadership first.
    HandOver,
    /// Delete the record of a member that has left the group.
    Forget(u64),
}

/// The next step, if there is one.
pub fn next(view: &View<'_>) -> Option<Step> {
    let is_member = |id: u64| view.members.all().any(|member| member == id);
    // Removals come first, because a dead member must not count against the quorum of later steps.
    if let Some(&Record { id, .. }) = view.records.iter().find(|record| record.removing) {
        return Some(if !is_member(id) {
            Step::Forget(id)
        } else if id == view.me {
            Step::HandOver
        } else {
            Step::Remove(id)
        });
    }
    for record in view.records.iter().filter(|record| !record.removing) {
        if !is_member(record.id) {
            return Some(Step::AddLearner(record.id));
        }
        let is_learner = view.members.learners.contains(&record.id);
        let caught_up = matched(view, view.me)
            .zip(matched(view, record.id))
            .is_some_and(|(mine, theirs)| theirs > 0 && theirs + MAX_LAG >= mine);
        if is_learner
            && caught_up
            && (view.is_alive)(record.id)
            && may_add(view.members, view.is_alive, record.id)
        {
            return Some(Step::Promote(record.id));
        }
    }
    None
}

fn matched(view: &View<'_>, id: u64) -> Option<u64> {
    let progress = view.progress.iter().find(|progress| progress.member == id)?;
    Some(progress.matched)
}

/// Whether the group keeps its quorum with one more voter.
fn may_add(members: &Members, is_alive: &dyn Fn(u64) -> bool, id: u64) -> bool {
    let alive = members.voters.iter().filter(|voter| is_alive(**voter)).count();
    let alive = alive + usize::from(is_alive(id));
    alive >= majority(members.voters.len() + 1)
}

/// Checks that a member may be removed.
///
/// # Errors
/// The reason why the remaining members would have no quorum.
pub fn may_remove(members: &Members, is_alive: &dyn Fn(u64) -> bool, id: u64) -> Result<(), String> {
    if !members.voters.contains(&id) {
        return Ok(());
    }
    let left: Vec<u64> = members
        .voters
        .iter()
        .copied()
        .filter(|voter| *voter != id)
        .collect();
    if left.is_empty() {
        return Err(format!("cannot remove member {id}: it is the only voter"));
    }
    let alive = left.iter().filter(|voter| is_alive(**voter)).count();
    if alive < majority(left.len()) {
        let dead: Vec<String> = left
            .iter()
            .filter(|voter| !is_alive(**voter))
            .map(u64::to_string)
            .collect();
        return Err(format!(
            "without member {id} only {alive} of {} members would be online, which is not a quorum: start member {} again, or remove it first",
            left.len(),
            dead.join(" and ")
        ));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A sole leader does not tick, and only ticks publish the members' progress.
    #[test]
    fn a_new_member_is_taken_in_before_anything_is_known_of_the_progress() {
        let records = [record(1, false), record(2, false)];
        let members = Members {
            voters: vec![1],
            ..Members::default()
        };
        let view = View {
            me: 1,
            records: &records,
            members: &members,
            progress: &[],
            is_alive: &|id| id == 1,
        };
        assert_eq!(next(&view), Some(Step::AddLearner(2)));
    }

    fn record(id: u64, removing: bool) -> Record {
        Record {
            id,
            name: format!("m{id}"),
            address: "127.0.0.1:1".parse().unwrap(),
            key: format!("key-{id}"),
            removing,
            version: Default::default(),
        }
    }

    fn step(
        voters: &[u64],
        learners: &[u64],
        matched: &[(u64, u64)],
        removing: &[u64],
        dead: &[u64],
    ) -> Option<Step> {
        let mut ids: Vec<u64> = matched
            .iter()
            .map(|(id, _)| *id)
            .chain(removing.iter().copied())
            .collect();
        ids.sort_unstable();
        ids.dedup();
        let records: Vec<Record> = ids.iter().map(|id| record(*id, removing.contains(id))).collect();
        let progress: Vec<Progress> = matched
            .iter()
            .map(|(member, matched)| Progress {
                member: *member,
                matched: *matched,
            })
            .collect();
        next(&View {
            me: 1,
            records: &records,
            members: &Members {
                voters: voters.to_vec(),
                learners: learners.to_vec(),
            },
            progress: &progress,
            is_alive: &|id| !dead.contains(&id),
        })
    }

    #[test]
    fn a_new_member_learns_first_and_votes_when_it_has_caught_up() {
        assert_eq!(
            step(&[1], &[], &[(1, 5000), (2, 0)], &[], &[]),
            Some(Step::AddLearner(2))
        );
        assert_eq!(step(&[1], &[2], &[(1, 5000), (2, 0)], &[], &[]), None);
        assert_eq!(step(&[1], &[2], &[(1, 5000), (2, 3000)], &[], &[]), None);
        assert_eq!(
            step(&[1], &[2], &[(1, 5000), (2, 4900)], &[], &[]),
            Some(Step::Promote(2))
        );
        // The learner has gone away meanwhile: promoting it would cost the quorum.
        assert_eq!(step(&[1], &[2], &[(1, 5000), (2, 4900)], &[], &[2]), None);
    }

    #[test]
    fn one_change_at_a_time_and_the_dead_go_first() {
        let matched = [(1, 9), (2, 9), (3, 3), (4, 0)];
        assert_eq!(step(&[1, 2, 3], &[], &matched, &[3], &[3]), Some(Step::Remove(3)));
        assert_eq!(step(&[1, 2], &[], &matched, &[3], &[3]), Some(Step::Forget(3)));
    }

    #[test]
    fn a_leader_that_is_to_go_hands_over_first() {
        let matched = [(1, 9), (2, 9), (3, 9)];
        assert_eq!(step(&[1, 2, 3], &[], &matched, &[1], &[]), Some(Step::HandOver));
    }

    #[test]
    fn whatever_would_lose_quorum_is_refused() {
        let members = |voters: &[u64]| Members {
            voters: voters.to_vec(),
            learners: vec![],
        };
        let three = members(&[1, 2, 3]);
        assert!(may_remove(&three, &|_| true, 2).is_ok());
        assert!(may_remove(&three, &|id| id != 3, 3).is_ok());
        let why = may_remove(&three, &|id| id != 3, 2).unwrap_err();
        assert!(
            why.contains("only 1 of 2") && why.contains("start member 3"),
            "{why}"
        );
        assert!(may_remove(&members(&[1]), &|_| true, 1).is_err());
        // A learner does not count towards the quorum.
        assert!(may_remove(&members(&[1]), &|_| true, 9).is_ok());
    }
}
