//! Judges the health of a cluster. No I/O and no clock.
//!
//! [`judge`] is the main path: [`Facts`] go in, and a [`Health`] comes out. Each server gathers the facts and
//! serves the result at [`PATH`]. Its metrics and events, `skiff status`, `skiff why` and the dashboard only
//! show that result. [`Health::stop_impact`] tells whether the quorum survives stopping some members.
//!
//! A *finding* is one thing that is wrong, with its remedy. A member *works* if it answers, has caught up,
//! can write its log and is not about to be stopped.
//!
//! Whoever may edit a claim or a Secret can cause a finding about it, but none about the quorum. A node's
//! certificate is not checked: the node renews it even after its end, and is not ready if it cannot. Nor is
//! one from a CertificateSigningRequest or in a TLS Secret that skiff did not write, because its owner
//! chooses the lifetime and renews it.

mod earlier_releases;
mod facts;
mod finding;
mod judge;
mod quorum;
#[cfg(test)]
mod tests;

use serde::{Deserialize, Serialize};

pub use self::{
    facts::{Backup, Claim, Disk, Facts, Group, Member, Node, Renewal, Role, ServerReport},
    finding::{Finding, Reason, Subject},
    judge::judge,
    quorum::{MAX_LAG, MemberState, Quorum, StopImpact, majority},
};

/// The path at which a server answers with its [`Health`].
pub const PATH: &str = "/skiff/v1/members/health";

/// The result of [`judge`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Health {
    /// `None` if the server that was asked has no contact with a quorum.
    pub quorum: Option<Quorum>,
    /// The findings, the most urgent first. A healthy cluster has none.
    pub findings: Vec<Finding>,
}

impl Health {
    /// Tells what stopping the members with these IDs does to the quorum.
    pub fn stop_impact(&self, ids: &[u64]) -> StopImpact {
        match &self.quorum {
            Some(quorum) => quorum.stop_impact(ids),
            None => StopImpact::NoQuorum,
        }
    }
}
