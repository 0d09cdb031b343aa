//! The state machines of volume moves, standby copies and failover. They have no clock, randomness or I/O.
//!
//! ```text
//!        move              owner: copied       target: sealed            target: installed
//! idle ────────► Copy ───────────────────► Stop ──────────────► Install ───────────────────► idle, new owner, epoch + 1
//!   │              └─────── cancel, or a permanent failure ────────┴──► idle, same owner
//!   └──────────────────────────── failover ─────────────────────► Install
//! ```
//!
//! [`controller`] changes the placement, in writes that are conditional on the version that it read. [`node`]
//! decides what a node does to its disk. No pod runs from `Stop` until the handover ends, so a handover can
//! be abandoned at any step without a loss. A failover can install any copy that a node reports, and so is
//! also how a user chooses among copies that have diverged.
//!
//! [`inventory`] has the only comparison of a claim's copies, and [`recovery`] turns its verdict into a
//! request. [`summary`] derives from the same records what the commands and the dashboard show.
//! Callers differ only in what they have looked at themselves, so a command, a node and the dashboard cannot
//! disagree about the same facts.
//!
//! [`skiff_protocol::volume`] defines the records and their terms: owner, epoch, placement, report, handover,
//! seal, lineage and others. Here, an owner *closes* its volume to bar pods from it before the final copy of
//! a move, and the target *installs* a copy by making it the volume. A *member* is a node that has a part in
//! the volume, and a *holder* is a member that only stores a copy.

pub mod controller;
mod earlier_releases;
pub mod gaps;
pub mod inventory;
pub mod node;
pub mod recovery;
#[cfg(test)]
mod simulation;
pub mod summary;
#[cfg(test)]
mod tests;
