//! The store's methods for the transport and for membership changes.

use skiff_raft::{MemberChange, Members, Progress, SnapshotStatus, eraftpb::Message};
use tokio::sync::watch;

use crate::{Error, Store};

impl Store {
    /// Handles a message from another member.
    pub fn receive(&self, message: Message) {
        self.group().receive(message);
    }

    /// Reports that a message to a member was not delivered.
    pub fn unreachable(&self, member: u64) {
        self.group().unreachable(member);
    }

    /// Reports that a member's process has exited.
    pub fn ended(&self, member: u64) {
        self.group().ended(member);
    }

    /// Reports the outcome of sending a snapshot to a member.
    pub fn snapshot_sent(&self, member: u64, status: SnapshotStatus) {
        self.group().snapshot_sent(member, status);
    }

    /// Changes the membership, and returns once the change is applied here.
    ///
    /// # Errors
    /// `Unavailable` without quorum, or while another change is under way.
    pub async fn change_members(&self, change: MemberChange) -> Result<(), Error> {
        Ok(self.group().change_members(change).await?)
    }

    /// Requests a leadership transfer to a member.
    pub fn transfer_leadership(&self, to: u64) {
        self.group().transfer_leadership(to);
    }

    /// Subscribes to the membership.
    pub fn members(&self) -> watch::Receiver<Members> {
        self.group().members()
    }

    /// Returns the replication progress of all members. Empty unless this member leads.
    pub fn progress(&self) -> Vec<Progress> {
        self.group().progress()
    }
}
