//! Shares a bounded resource among tenants, which are namespaces or users.
//!
//! [`FairQueue`] applies the rules below, and does no I/O. [`Limiter`] uses it for
//! permits, and [`Backlog`] for a queue that may drop items. A *slot* is the right to run one item.
//!
//! - A lone tenant can use all of its [`Limits`], and its work starts in the order of arrival.
//! - A free slot goes to the tenant that holds the fewest, and among equals to each in turn.
//! - A tenant that holds nothing does not wait for a slot to become free, because the holders may hang.
//!
//! [`Allowance`] and [`Cache`] share resources for which nobody waits. [`Staging`] shares the time of a loop
//! that applies changes. [`Outbox`] is a backlog whose producers can wait for room.

mod allowance;
mod backlog;
mod cache;
mod fair_queue;
mod limiter;
mod outbox;
mod staging;
#[cfg(test)]
mod tests;

pub use allowance::{Allowance, Charge};
pub use backlog::Backlog;
pub use cache::Cache;
pub use fair_queue::{FairQueue, Ticket};
pub use limiter::{Limiter, Permit};
pub use outbox::{Losses, Outbox, Outgoing, Reservation, WriteFailure};
pub use staging::Staging;

/// The limits on how much work may run at once.
#[derive(Clone, Copy, Debug)]
pub struct Limits {
    /// The number of slots that all tenants share. Another `total - 1` slots are reserved, one for each
    /// tenant that holds nothing. So fewer than twice `total` items run, and a total of 1 is a lock.
    pub total: usize,
    /// The most slots that one tenant may hold.
    pub per_tenant: usize,
}

impl Limits {
    /// Returns limits under which one tenant can have all `total` slots.
    pub const fn new(total: usize) -> Self {
        Self {
            total,
            per_tenant: total,
        }
    }

    /// Whether a tenant that holds `own` of the `all` taken slots may take another.
    fn allows(&self, own: usize, all: usize) -> bool {
        let has_reserve = || own == 0 && all - self.total + 1 < self.total;
        own < self.per_tenant && (all < self.total || has_reserve())
    }
}
