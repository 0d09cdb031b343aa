//! The three background tasks of a member: it follows the other members' records, keeps its own record
//! current and, while it leads, reconciles the Raft group with the records.

use std::{net::SocketAddr, path::PathBuf, sync::Arc, time::Duration};

use skiff_raft::{change_of, eraftpb::ConfChangeType};
use skiff_store::Error;
use tokio::time::Instant;

use super::{
    Membership,
    identity::{FIRST, Identity},
    plan::{self, Step, View},
    record::{self, Record},
    version::{self, Version},
};

/// How often the leader checks the members: no event signals that one has gone silent.
const RECONCILE_INTERVAL: Duration = Duration::from_millis(250);
const RETRY_DELAY: Duration = Duration::from_millis(200);
/// The interval for polling conditions that no event signals.
pub(super) const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// How often the servers' published addresses are checked, since any client may change them. Kubernetes: 10
/// s.
const PUBLISH_INTERVAL: Duration = Duration::from_secs(10);

/// The published server addresses and trusted CAs, and when they were last verified.
type Publication = (Vec<SocketAddr>, Vec<String>, Instant);

impl Membership {
    /// Follows the records, and saves them for the next start. `identity` is the last saved state.
    #[tracing::instrument(name = "follow_members", skip_all)]
    pub async fn follow(self: Arc<Self>, data: PathBuf, mut identity: Identity) {
        // Until this member has heard from a leader, its store may be older than the saved identity.
        let mut is_current = false;
        loop {
            let revision = self.store.revision();
            let watch = self.store.watch(record::PREFIX, revision);
            let known: Vec<Record> = record::all(&self.store).into_iter().map(|s| s.record).collect();
            let members = if is_current {
                known
            } else {
                merged(&identity.members, &known)
            };
            if !members.is_empty() {
                self.peers.learn(&members);
                self.known.send_if_modified(|known| {
                    let changes = *known != members;
                    known.clone_from(&members);
                    changes
                });
                if members != identity.members {
                    identity.members = members;
                    if let Err(error) = identity.save(&data) {
                        tracing::error!(%error, "failed to save the member list");
                    }
                }
            }
            self.revocations.send_modify(|count| *count += 1);
            let mut watch = match watch {
                Ok(watch) => watch,
                Err(Error::Closed(_)) => return,
                Err(_) => {
                    tokio::time::sleep(RETRY_DELAY).await;
                    continue;
                }
            };
            tokio::select! {
                event = watch.next() => if matches!(event, Err(Error::Closed(_))) { return },
                barrier = self.store.read_barrier(), if !is_current => match barrier {
                    Ok(_) => is_current = true,
                    Err(Error::Closed(_)) => return,
                    Err(_) => tokio::time::sleep(RETRY_DELAY).await,
                },
            }
        }
    }

    /// Keeps this member's address and version in its record current, until the store closes.
    #[tracing::instrument(skip_all)]
    pub async fn announce(self: Arc<Self>, name: String, key: String) {
        let mut address = self.peers.follow_advertise();
        loop {
            while let Err(error) = self.try_announce(&name, &key).await {
                if matches!(error, Error::Closed(_)) {
                    return;
                }
                tracing::debug!(%error, "announcing this member");
                tokio::time::sleep(RETRY_DELAY).await;
            }
            if address.changed().await.is_err() {
                return;
            }
        }
    }

    async fn try_announce(&self, name: &str, key: &str) -> Result<(), Error> {
        self.store.read_barrier().await?;
        let mine = Record {
            id: self.me(),
            name: name.to_owned(),
            address: self.peers.advertise(),
            key: key.to_owned(),
            removing: false,
            version: Version::current(),
        };
        match record::get(&self.store, self.me()) {
            Some(stored) => {
                let mine = Record {
                    removing: stored.record.removing,
                    ..mine
                };
                if mine != stored.record {
                    let Record { address, version, .. } = &mine;
                    tracing::info!(%address, %version, "updating this member's record");
                    record::put(&self.store, &mine, Some(stored.revision)).await?;
                    self.changed.notify_one();
                }
            }
            // The first member records itself; all others are recorded when they join.
            None if self.me() == FIRST => record::put(&self.store, &mine, None).await?,
            None => tracing::warn!("the cluster has no record of this member"),
        }
        Ok(())
    }

    /// While this member leads, executes the membership plan step by step and publishes the live servers.
    #[tracing::instrument(name = "lead_members", skip_all)]
    pub async fn lead(self: Arc<Self>) {
        let mut leadership = self.store.leadership();
        let mut published = None;
        // A sole member has no peer that can go silent, and all other work is signalled, so it seldom wakes.
        let mut is_settled = false;
        loop {
            if leadership.wait_for(|l| l.is_leader).await.is_err() {
                return;
            }
            let interval = if is_settled {
                PUBLISH_INTERVAL
            } else {
                RECONCILE_INTERVAL
            };
            tokio::select! {
                () = self.changed.notified() => {}
                () = tokio::time::sleep(interval) => {}
                gone = leadership.wait_for(|l| !l.is_leader) => {
                    if gone.is_err() {
                        return;
                    }
                    published = None;
                    is_settled = false;
                    continue;
                }
            }
            let records: Vec<Record> = record::all(&self.store).into_iter().map(|s| s.record).collect();
            let step = plan::next(&View {
                me: self.me(),
                records: &records,
                members: &self.store.members().borrow().clone(),
                progress: &self.store.progress(),
                is_alive: &|id| self.peers.is_alive(id),
            });
            is_settled = step.is_none() && records.len() == 1 && self.is_alone();
            if let Some(step) = step
                && let Err(error) = self.take(&step, &records).await
            {
                tracing::warn!(?step, %error, "membership change failed; retrying");
            }
            let raised = version::reconcile(&self.store, |id| self.peers.version(id)).await;
            if let Err(error) = record::ignore_conflict(raised) {
                tracing::warn!(%error, "failed to raise the log format; will retry");
            }
            is_settled &= self.publish(&records, &mut published).await;
        }
    }

    /// Checks that the group keeps its quorum without the member `id`. Waits to hear from the remaining
    /// members, since one that was heard a moment ago may have died since.
    ///
    /// # Errors
    /// The reason why the member must stay.
    pub(super) async fn check_removal(&self, id: u64) -> Result<(), String> {
        let asked = std::time::Instant::now();
        loop {
            let members = self.store.members().borrow().clone();
            // This check bounds the loop: a silent member soon stops counting as alive.
            plan::may_remove(&members, &|id| self.peers.is_alive(id), id)?;
            let has_answered = |id| self.peers.was_heard_since(id, asked);
            if plan::may_remove(&members, &has_answered, id).is_ok() {
                return Ok(());
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    async fn take(&self, step: &Step, records: &[Record]) -> Result<(), Error> {
        let leaving = match *step {
            Step::Remove(id) => Some(id),
            Step::HandOver => Some(self.me()),
            _ => None,
        };
        if let Some(id) = leaving
            && let Err(why) = self.check_removal(id).await
        {
            // Cancel the removal, so that it does not happen unexpectedly later.
            tracing::warn!(id, why, "cancelled the removal of a member");
            return record::set_removing(&self.store, id, false).await;
        }
        tracing::info!(?step, "changing the membership");
        let (kind, id) = match *step {
            Step::AddLearner(id) => (ConfChangeType::AddLearnerNode, id),
            Step::Promote(id) => (ConfChangeType::AddNode, id),
            Step::Remove(id) => (ConfChangeType::RemoveNode, id),
            Step::HandOver => {
                self.hand_over().await;
                return Ok(());
            }
            Step::Forget(id) => {
                let record = records.iter().find(|record| record.id == id);
                return match record {
                    Some(record) => record::forget(&self.store, record).await,
                    None => Ok(()),
                };
            }
        };
        self.store.change_members(change_of(kind, id)).await?;
        // The next step may follow at once.
        self.changed.notify_one();
        Ok(())
    }

    /// Transfers leadership to the most up-to-date member. Returns whether another member leads.
    pub async fn hand_over(&self) -> bool {
        let mut leadership = self.store.leadership();
        if !leadership.borrow().is_leader {
            return true;
        }
        let voters = self.store.members().borrow().voters.clone();
        let mut progress = self.store.progress();
        progress
            .retain(|p| p.member != self.me() && voters.contains(&p.member) && self.peers.is_alive(p.member));
        let Some(best) = progress.iter().max_by_key(|p| p.matched) else {
            return false;
        };
        tracing::info!(to = best.member, "transferring leadership");
        self.store.transfer_leadership(best.member);
        let handed = leadership.wait_for(|l| !l.is_leader && l.leader.is_some());
        tokio::time::timeout(Duration::from_secs(2), handed).await.is_ok()
    }

    fn is_alone(&self) -> bool {
        let members = self.store.members().borrow().clone();
        members.voters.len() == 1 && members.learners.is_empty()
    }

    /// Publishes the servers' addresses. Returns whether they are up to date.
    async fn publish(&self, records: &[Record], published: &mut Option<Publication>) -> bool {
        let Some(registry) = self.registry.get() else {
            return false;
        };
        let members = self.store.members().borrow().clone();
        let servers: Vec<SocketAddr> = records
            .iter()
            .filter(|record| members.voters.contains(&record.id) && self.peers.is_alive(record.id))
            .map(|record| record.address)
            .collect();
        let pins = self.pki.pins();
        let now = Instant::now();
        let is_same = |(at, authorities, since): &Publication| {
            (at, authorities) == (&servers, &pins) && now.duration_since(*since) < PUBLISH_INTERVAL
        };
        if servers.is_empty() || published.as_ref().is_some_and(is_same) {
            return !servers.is_empty();
        }
        match registry.publish_servers(&servers, &pins).await {
            Ok(()) => *published = Some((servers, pins, now)),
            Err(error) => {
                tracing::warn!(%error, "failed to publish the server addresses; retrying");
                return false;
            }
        }
        true
    }
}

/// Returns the saved records, plus the known records of members that are not among them.
fn merged(written: &[Record], known: &[Record]) -> Vec<Record> {
    let new = known
        .iter()
        .filter(|record| written.iter().all(|other| other.id != record.id));
    written.iter().chain(new).cloned().collect()
}
