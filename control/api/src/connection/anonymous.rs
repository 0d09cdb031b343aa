//! Limits the connections that have not made an authenticated request yet.
//!
//! At the limit, the oldest connection is closed for a new one. Refusing the new one instead would let an unauthenticated client lock all
//! others out, whereas a real client authenticates long before it is the oldest.

use std::{collections::BTreeMap, sync::Arc};

use parking_lot::Mutex;
use tokio_util::sync::CancellationToken;

/// The anonymous connections of a listener.
pub(crate) struct Anonymous {
    limit: usize,
    /// The number of the next connection, and the open ones by number.
    open: Mutex<(u64, BTreeMap<u64, CancellationToken>)>,
}

/// Counts a connection as anonymous until it is dropped.
pub(crate) struct Slot(Arc<Anonymous>, u64);

impl Anonymous {
    pub(crate) fn new(limit: usize) -> Arc<Self> {
        Arc::new(Self {
            limit,
            open: Mutex::default(),
        })
    }

    /// Adds a connection. The token is cancelled if it has to make room for another.
    pub(crate) fn add(self: &Arc<Self>) -> (Slot, CancellationToken) {
        let (next, open) = &mut *self.open.lock();
        if open.len() >= self.limit
            && let Some((_, oldest)) = open.pop_first()
        {
            oldest.cancel();
        }
        *next += 1;
        let evicted = CancellationToken::new();
        open.insert(*next, evicted.clone());
        (Slot(self.clone(), *next), evicted)
    }
}

impl Drop for Slot {
    fn drop(&mut self) {
        self.0.open.lock().1.remove(&self.1);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_oldest_connection_that_is_still_anonymous_makes_room() {
        let anonymous = Anonymous::new(2);
        let (slot, authenticated) = anonymous.add();
        drop(slot);
        let open = [(); 3].map(|()| anonymous.add());
        assert!(!authenticated.is_cancelled());
        assert_eq!(open.map(|(_, token)| token.is_cancelled()), [true, false, false]);
    }
}
