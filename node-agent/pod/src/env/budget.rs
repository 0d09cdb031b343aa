//! Limits the size of environments and command lines. A short reference can expand to a long value, in each
//! container of a pod.

use std::{cell::Cell, collections::BTreeMap};

use parking_lot::Mutex;
use skiff_pod_spec::expand::MAX_BYTES;

use super::Error;

/// The limit for all containers of a pod.
pub(super) const MAX_POD_BYTES: usize = 16 << 20;

/// The bytes that the last creation of each container of a pod has taken, by the container's name.
#[derive(Debug, Default)]
pub(crate) struct PodBudget(Mutex<BTreeMap<String, usize>>);

impl PodBudget {
    /// Calls `work` with what the pod's other containers have left. A failed attempt counts too, so that a
    /// pod above the limit does not repeat the work for each container.
    pub fn spend<T>(&self, container: &str, work: impl FnOnce(&Budget) -> T) -> T {
        let mut spent = self.0.lock();
        spent.remove(container);
        let budget = Budget {
            max: MAX_POD_BYTES.saturating_sub(spent.values().sum()).min(MAX_BYTES),
            used: Cell::new(0),
        };
        let result = work(&budget);
        spent.insert(container.to_owned(), budget.used.get().min(budget.max));
        result
    }
}

/// The bytes that one container may take.
#[derive(Debug)]
pub(crate) struct Budget {
    max: usize,
    used: Cell<usize>,
}

impl Default for Budget {
    fn default() -> Self {
        Self {
            max: MAX_BYTES,
            used: Cell::new(0),
        }
    }
}

impl Budget {
    pub(super) fn left(&self) -> usize {
        self.max.saturating_sub(self.used.get())
    }

    /// Takes `bytes`. After one failure, every call fails.
    pub(super) fn take(&self, bytes: usize) -> Result<(), Error> {
        self.used.set(self.used.get().saturating_add(bytes));
        if self.used.get() <= self.max {
            Ok(())
        } else if self.max == MAX_BYTES {
            Err(Error::TooLarge)
        } else {
            Err(Error::PodTooLarge)
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn containers_share_the_limit_and_a_restart_is_not_counted_twice() {
        let pod = PodBudget::default();
        let take = |container, mib: usize| pod.spend(container, |budget| budget.take(mib << 20));
        assert!(matches!(take("a", 9), Err(Error::TooLarge)));
        for container in ["a", "b", "a", "b"] {
            take(container, 7).unwrap();
        }
        assert!(matches!(take("c", 3), Err(Error::PodTooLarge)));
        take("c", 2).unwrap();
        take("a", 7).unwrap();
    }
}
