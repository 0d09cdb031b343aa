//! A fixture that starts on first use and lasts until the last test has ended.

use std::sync::{Arc, Mutex, PoisonError};

use anyhow::Result;

/// Holds a fixture in a `static`. Statics are never dropped, so the harness calls [`Self::take`] at the end.
pub(crate) struct Kept<T>(Mutex<Option<Arc<T>>>);

impl<T> Kept<T> {
    pub const fn new() -> Self {
        Self(Mutex::new(None))
    }

    /// Returns the fixture, which `start` creates for the first caller while the others wait.
    pub fn get_or_start(&self, start: impl FnOnce() -> Result<T>) -> Result<Arc<T>> {
        let mut place = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(fixture) = &*place {
            return Ok(Arc::clone(fixture));
        }
        Ok(Arc::clone(place.insert(Arc::new(start()?))))
    }

    /// Removes the fixture, for the caller to drop.
    pub fn take(&self) -> Option<Arc<T>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner).take()
    }
}
