//! Counts the members that the quorum can spare.

use std::fmt;

use serde::{Deserialize, Serialize};

use crate::{Facts, Group, Member, Role, finding::quoted};

/// The most log entries that a member may lack and still count as caught up. It gets so few unnoticed.
pub const MAX_LAG: u64 = 1000;

/// Returns the size of a quorum of this many voters.
pub fn majority(voters: usize) -> usize {
    voters / 2 + 1
}

impl Group {
    /// Whether the description is that of a leader who hears from a quorum.
    pub fn has_quorum(&self) -> bool {
        let voters = self.members.iter().filter(|member| member.role == Role::Voter);
        let up = voters.clone().filter(|member| member.alive).count();
        self.leader == Some(self.asked) && up >= majority(voters.count())
    }
}

impl Member {
    /// Returns the number of entries that the member lacks, if they are too many.
    pub(crate) fn excessive_lag(&self) -> Option<u64> {
        self.lag.filter(|lag| *lag > MAX_LAG)
    }
}

/// The state of a group that has its quorum.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Quorum {
    /// The members, by ID.
    pub members: Vec<MemberState>,
    /// How many more of the working voters can fail without ending the quorum.
    pub tolerated_failures: usize,
}

/// A member of a [`Quorum`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct MemberState {
    /// The member's ID.
    pub id: u64,
    /// The member's host name.
    pub name: String,
    /// Whether the member counts towards the quorum.
    pub is_voter: bool,
    /// Whether the leader hears from the member.
    pub is_up: bool,
    /// Whether the member answers, has caught up, and is not known to be unable to write or about to stop.
    pub is_working: bool,
}

/// The effect of stopping some members.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum StopImpact {
    /// The other members keep the quorum.
    KeepsQuorum,
    /// The other members would have no quorum.
    LosesQuorum {
        /// The voters that would still work.
        working: usize,
        /// All voters.
        voters: usize,
    },
    /// The members are all the voters that there are, such as a cluster's only server.
    StopsAllVoters,
    /// The server that was asked has no contact with a quorum even now.
    NoQuorum,
}

impl Quorum {
    /// Returns `None` unless the group has its quorum.
    pub(crate) fn from_facts(facts: &Facts) -> Option<Self> {
        if !facts.group.has_quorum() {
            return None;
        }
        let state = |member: &Member| {
            let report = facts.reports.get(&member.id);
            let is_out = report.is_some_and(|report| report.write_error.is_some() || report.is_stopping);
            // The leader takes seconds to miss a member, in which no second one may be stopped.
            let answers = member.alive && !facts.unanswered.contains(&member.id);
            MemberState {
                id: member.id,
                name: quoted(&member.name),
                is_voter: member.role == Role::Voter,
                is_up: member.alive,
                is_working: answers && member.excessive_lag().is_none() && !is_out,
            }
        };
        let mut quorum = Self {
            members: facts.group.members.iter().map(state).collect(),
            tolerated_failures: 0,
        };
        let needed = majority(quorum.voter_count());
        quorum.tolerated_failures = quorum.working_without(&[]).saturating_sub(needed);
        Some(quorum)
    }

    fn voters(&self) -> impl Iterator<Item = &MemberState> {
        self.members.iter().filter(|member| member.is_voter)
    }

    /// Returns the number of voters.
    pub fn voter_count(&self) -> usize {
        self.voters().count()
    }

    /// Counts the working voters other than `ids`.
    pub(crate) fn working_without(&self, ids: &[u64]) -> usize {
        let working = self.voters().filter(|voter| voter.is_working);
        working.filter(|voter| !ids.contains(&voter.id)).count()
    }

    pub(crate) fn stop_impact(&self, ids: &[u64]) -> StopImpact {
        let voters = self.voter_count();
        let working = self.working_without(ids);
        let stops_a_voter = self.voters().any(|voter| voter.is_up && ids.contains(&voter.id));
        if self.voters().all(|voter| ids.contains(&voter.id)) {
            StopImpact::StopsAllVoters
        } else if stops_a_voter && working < majority(voters) {
            StopImpact::LosesQuorum { working, voters }
        } else {
            StopImpact::KeepsQuorum
        }
    }
}

/// Writes a clause such as `3 of 3 servers work, and the quorum survives 1 more failure`.
impl fmt::Display for Quorum {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        let working = self.working_without(&[]);
        let voters = self.voter_count();
        write!(
            out,
            "{working} of {voters} servers work, and the quorum survives "
        )?;
        match self.tolerated_failures {
            0 => out.write_str("no further failure"),
            1 => out.write_str("1 more failure"),
            count => write!(out, "{count} more failures"),
        }
    }
}
