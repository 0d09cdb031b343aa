//! Locks by name, which take memory only while they are used.

use std::{collections::BTreeMap, sync::Arc};

use parking_lot::Mutex;
use tokio::sync::OwnedMutexGuard;

/// One async lock for each key. A lock that nobody holds or awaits is forgotten at the next call, so a key
/// needs no removal when its object ends.
#[derive(Debug)]
pub struct Locks<K>(Mutex<BTreeMap<K, Arc<tokio::sync::Mutex<()>>>>);

impl<K> Default for Locks<K> {
    fn default() -> Self {
        Self::new()
    }
}

impl<K> Locks<K> {
    /// Creates a set in which no lock is held.
    pub const fn new() -> Self {
        Self(Mutex::new(BTreeMap::new()))
    }
}

impl<K: Ord> Locks<K> {
    /// Waits for the lock of `key`. Callers get it in the order of their arrival. Cancel-safe.
    pub async fn lock(&self, key: K) -> OwnedMutexGuard<()> {
        self.mutex(key).lock_owned().await
    }

    pub(crate) fn mutex(&self, key: K) -> Arc<tokio::sync::Mutex<()>> {
        let mut locks = self.0.lock();
        locks.retain(|_, lock| Arc::strong_count(lock) > 1);
        Arc::clone(locks.entry(key).or_default())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn only_the_locks_in_use_are_kept() {
        let locks = Locks::new();
        let _held = locks.lock(0).await;
        for key in 1..100 {
            drop(locks.lock(key).await);
        }
        assert!(locks.mutex(0).try_lock().is_err());
        assert_eq!(locks.0.lock().len(), 1);
    }
}
