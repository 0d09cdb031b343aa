//! Limits the reads that a member with a full disk relays to the leader.

use std::sync::Arc;

use skiff_auth::User;
use skiff_tasks::shares::Allowance;
use tokio::sync::Semaphore;

/// The most reads that a member relays at once. Each takes a connection.
const MAX_RELAYED: usize = 512;
/// The number of relayed reads that only administrators may use.
const RESERVED: usize = 16;

/// The reads that a member may relay.
pub(crate) struct RelayedReads {
    all: Arc<Semaphore>,
    /// The part that tenants share. Their watches and slow readers must not lock out the administrator.
    tenants: Allowance,
}

impl RelayedReads {
    /// Allows at most as many reads as `connections`.
    pub(crate) fn new(connections: usize) -> Self {
        let all = MAX_RELAYED.min(connections);
        Self {
            all: Arc::new(Semaphore::new(all)),
            tenants: Allowance::new(all.saturating_sub(RESERVED)),
        }
    }

    /// Returns a permit for one read, if the user may have another.
    pub(crate) fn take(&self, user: &User) -> Option<impl Send + use<>> {
        let mut share = None;
        if !user.is_in("system:masters") {
            share = Some(self.tenants.take(super::tenant(user), 1)?);
        }
        Some((share, Arc::clone(&self.all).try_acquire_owned().ok()?))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_tenant_leaves_reads_for_others_and_all_tenants_for_the_administrator() {
        let reads = RelayedReads::new(usize::MAX);
        let flood = |name: &str, groups: &[&str]| {
            let user = User::authenticated(name, groups);
            Vec::from_iter(std::iter::from_fn(|| reads.take(&user)))
        };
        let red = flood("system:serviceaccount:red:a", &[]);
        assert!(
            red.len() == (MAX_RELAYED - RESERVED) / 2 && flood("system:serviceaccount:red:b", &[]).is_empty()
        );
        let others = Vec::from_iter((0..20).map(|number| flood(&format!("user-{number}"), &[])));
        assert!(!others[5].is_empty());
        assert_eq!(flood("admin", &["system:masters"]).len(), RESERVED);
    }
}
