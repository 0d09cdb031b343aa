//! Elects the holder of the API's virtual IP, with a lease in the store: `/skiff-virtual-ips/<address>` holds
//! a member's ID.
//!
//! The address does not follow the leader, which may be unable to hold it. Each renewal is a write, so it
//! proves that the holder has a quorum and disk space. The kernel drops the address before another member
//! takes the lease, whatever happens to the process. All times are measured on the local monotonic clock.

use std::{net::Ipv4Addr, time::Duration};

use bytes::Bytes;
use serde_json::{Value, json};
use skiff_api::{confirmation, keyspace, members::VIRTUAL_IP_PREFIX};
use skiff_store::{Entry, Error, Op, Revision, Store};
use skiff_support::chain;
use tokio::time::{Instant, sleep, timeout};
use tokio_util::sync::CancellationToken;

use super::record;

const RENEW_INTERVAL: Duration = Duration::from_secs(1);
const POLL_INTERVAL: Duration = Duration::from_millis(250);
const WRITE_TIMEOUT: Duration = Duration::from_secs(3);
/// How long the address lasts, from the start of the write that renewed the lease.
const ADDRESS_LIFETIME: Duration = Duration::from_secs(5);
/// How long a lease must be unchanged before another member takes it. The kernel may drop an address a second
/// late.
const LEASE_DURATION: Duration = Duration::from_secs(6);
/// How long a member leaves the address to others after failing to announce it; longer than its lease.
const RETRY_DELAY: Duration = Duration::from_secs(8);
const RELEASE_TIMEOUT: Duration = Duration::from_secs(1);
/// How long a lease must be unchanged before a member without that address deletes it.
const ABANDONED_AFTER: Duration = Duration::from_secs(30);

/// Adds or renews an address on this machine for a lifetime of at least a second, and announces it. It must
/// return quickly.
pub type Announce<E> = fn(Ipv4Addr, Duration) -> Result<(), E>;

fn key_of(address: Ipv4Addr) -> Bytes {
    format!("{VIRTUAL_IP_PREFIX}{address}").into()
}

fn address_of(lease: &Entry) -> Option<Ipv4Addr> {
    let key = std::str::from_utf8(&lease.key).ok()?;
    key.strip_prefix(VIRTUAL_IP_PREFIX)?.parse().ok()
}

/// Returns the holder of a lease. A lease that cannot be parsed counts as held by another member.
fn holder_of(lease: &Entry) -> Option<u64> {
    serde_json::from_slice(&lease.value).ok()
}

fn leases(store: &Store) -> Vec<Entry> {
    // Only a read at a given revision can fail.
    keyspace::entries(store, VIRTUAL_IP_PREFIX).unwrap_or_default()
}

/// Lists the virtual IPs with their holders. The leases of an unconfirmed copy are those of its original.
pub(super) fn describe(store: &Store) -> Value {
    let is_copy = confirmation::is_pending(store);
    let holder = |lease: &Entry| if is_copy { None } else { holder_of(lease) };
    let describe = |lease: &Entry| json!({"address": address_of(lease), "member": holder(lease)});
    leases(store).iter().map(describe).collect()
}

/// Deletes a lease, unless it has changed.
async fn delete(store: &Store, lease: &Entry) -> Result<(), Error> {
    keyspace::commit(
        store,
        Some(keyspace::unchanged(lease)),
        Op::Delete(lease.key.clone(), None),
    )
    .await
}

/// Checks once the leases of addresses other than `own`: deletes abandoned ones, as in a restored store, and
/// warns of the rest.
pub(crate) async fn sweep(store: &Store, own: Option<Ipv4Addr>) {
    let mut others = leases(store);
    others.retain(|lease| address_of(lease) != own);
    if others.is_empty() {
        return;
    }
    sleep(ABANDONED_AFTER).await;
    for lease in &others {
        if let Err(Error::Conflict { current: Some(_), .. }) = delete(store, lease).await
            && let Some(address) = address_of(lease)
        {
            tracing::warn!(%address, "this server cannot take over the cluster's virtual IP; give it the same --virtual-ip");
        }
    }
}

/// A member that competes for an address.
pub(crate) struct Candidate {
    store: Store,
    me: u64,
    address: Ipv4Addr,
    /// The lease's revision, and when this member first saw it.
    seen: (Option<Revision>, Instant),
}

impl Candidate {
    pub fn new(store: Store, me: u64, address: Ipv4Addr) -> Self {
        Self {
            store,
            me,
            address,
            seen: (None, Instant::now()),
        }
    }

    /// Competes for the address until `stop`, and then releases the lease.
    pub async fn run<E: std::error::Error>(mut self, announce: Announce<E>, stop: CancellationToken) {
        stop.run_until_cancelled(self.compete(announce)).await;
        self.release().await;
    }

    #[tracing::instrument(skip_all, fields(address = %self.address))]
    async fn compete<E: std::error::Error>(&mut self, announce: Announce<E>) {
        let address = self.address;
        let mut held_until: Option<Instant> = None;
        loop {
            // The original of a restored cluster may still hold the address.
            confirmation::wait(&self.store).await;
            let begun = Instant::now();
            if held_until.take_if(|until| *until < begun).is_some() {
                tracing::warn!("lost the virtual IP, because its lease could not be renewed");
            }
            let is_held = self.acquire(begun).await;
            let lifetime = ADDRESS_LIFETIME.saturating_sub(begun.elapsed());
            if !is_held || lifetime.as_secs() == 0 {
                sleep(POLL_INTERVAL).await;
                continue;
            }
            let announced = announce(address, lifetime).map_err(|error| chain(&error));
            if let Err(error) = announced {
                tracing::warn!(%error, "cannot announce the virtual IP; leaving it to other servers");
                // An address that is still on the interface keeps its lease until both expire.
                if held_until.take().is_none() {
                    self.release().await;
                }
                sleep(RETRY_DELAY).await;
                continue;
            }
            if held_until.replace(begun + ADDRESS_LIFETIME).is_none() {
                tracing::info!("holding the virtual IP");
            }
            tokio::time::sleep_until(begun + RENEW_INTERVAL).await;
        }
    }

    /// Takes or renews the lease, if this member may. Returns whether this member holds the lease as of
    /// `now`.
    async fn acquire(&mut self, now: Instant) -> bool {
        let key = key_of(self.address);
        let lease = self.store.get(&key);
        let revision = lease.as_ref().map(|lease| lease.mod_revision);
        if self.seen.0 != revision {
            self.seen = (revision, Instant::now());
        }
        let is_mine = lease.as_ref().and_then(holder_of) == Some(self.me);
        if lease.is_some() && !is_mine && now.duration_since(self.seen.1) < LEASE_DURATION {
            return false;
        }
        // A sole server has no peers, so it needs no renewals. With a full disk, clients must still reach it
        // to delete objects.
        let is_full = self.store.write_error().is_some();
        if self.store.is_alone() && (is_mine || is_full) {
            return true;
        }
        if is_full {
            return false;
        }
        let unchanged = record::unchanged_since(key.clone(), revision);
        let write = keyspace::commit(
            &self.store,
            Some(unchanged),
            Op::Put(key, record::value(&self.me)),
        );
        matches!(timeout(WRITE_TIMEOUT, write).await, Ok(Ok(())))
    }

    /// Deletes this member's lease, so that the next holder need not wait. If that fails, the lease expires.
    async fn release(&self) {
        let key = key_of(self.address);
        let deleting = async {
            while let Some(lease) = self.store.get(&key)
                && holder_of(&lease) == Some(self.me)
            {
                // A cancelled renewal may still be applied first.
                if !matches!(delete(&self.store, &lease).await, Err(Error::Conflict { .. })) {
                    break;
                }
            }
        };
        // A lease that is not released expires.
        timeout(RELEASE_TIMEOUT, deleting).await.ok();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const ADDRESS: Ipv4Addr = Ipv4Addr::new(192, 0, 2, 9);

    async fn candidates(dir: &std::path::Path) -> (Store, [Candidate; 2]) {
        let store = Store::open(skiff_store::Config::new(dir)).await.unwrap();
        let both = [1, 2].map(|id| Candidate::new(store.clone(), id, ADDRESS));
        (store, both)
    }

    #[tokio::test]
    async fn a_lease_passes_on_only_when_it_expires_or_its_holder_releases_it() {
        let dir = tempfile::tempdir().unwrap();
        let (store, [mut one, mut two]) = candidates(dir.path()).await;
        let start = Instant::now();
        assert!(one.acquire(start).await);
        assert!(!two.acquire(start + ADDRESS_LIFETIME).await);
        assert!(two.acquire(Instant::now() + LEASE_DURATION).await);
        one.release().await;
        assert!(!one.acquire(Instant::now()).await);
        assert_eq!(describe(&store), json!([{"address": "192.0.2.9", "member": 2}]));
        two.release().await;
        assert!(one.acquire(Instant::now()).await);
        store.close().await.unwrap();
    }

    #[tokio::test]
    async fn the_only_server_writes_no_renewals() {
        let dir = tempfile::tempdir().unwrap();
        let (store, [mut one, _]) = candidates(dir.path()).await;
        assert!(one.acquire(Instant::now()).await);
        let revision = store.revision();
        assert!(one.acquire(Instant::now()).await);
        assert_eq!(store.revision(), revision);
        store.close().await.unwrap();
    }
}
