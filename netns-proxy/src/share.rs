//! Per-client limits on a bounded resource, so that a flood from one client leaves room for others.

use std::{collections::HashMap, net::IpAddr, sync::Arc};

use parking_lot::Mutex;

use crate::budget::{DESCRIPTORS, Holder, Permit, Pool};

/// A fixed number of slots, with a limit per address.
#[derive(Debug)]
pub struct SlotLimiter {
    most: usize,
    most_of_one: usize,
    /// The pool and the number of descriptors that a slot draws from the budget.
    cost: Option<(Pool, usize)>,
    taken: Mutex<Usage>,
}

/// The slots in use.
#[derive(Debug, Default)]
struct Usage {
    all: usize,
    /// Per holder that has any.
    by: HashMap<Holder, usize>,
}

/// A slot, released on drop.
#[derive(Debug)]
pub struct Share {
    shares: Arc<SlotLimiter>,
    whose: Holder,
    _permit: Option<Permit>,
}

impl SlotLimiter {
    /// Creates `most` slots, with a limit of `most_of_one` per address.
    pub fn new(most: usize, most_of_one: usize) -> Arc<Self> {
        Self::with_cost(most, most_of_one, None)
    }

    /// Like [`Self::new`], but each slot also draws `descriptors` from a pool of the process's budget.
    pub fn budgeted(most: usize, most_of_one: usize, pool: Pool, descriptors: usize) -> Arc<Self> {
        Self::with_cost(most, most_of_one, Some((pool, descriptors)))
    }

    fn with_cost(most: usize, most_of_one: usize, cost: Option<(Pool, usize)>) -> Arc<Self> {
        Arc::new(Self {
            most,
            most_of_one,
            cost,
            taken: Mutex::default(),
        })
    }

    /// Takes a slot for the pod or node `whose`. Returns `None` if the total or the per-address limit is reached.
    pub fn take(self: &Arc<Self>, whose: IpAddr) -> Option<Share> {
        self.take_for(Holder::pod(whose))
    }

    /// Like [`Self::take`], for any holder.
    pub fn take_for(self: &Arc<Self>, whose: Holder) -> Option<Share> {
        let mut taken = self.taken.lock();
        let own = taken.by.get(&whose).copied().unwrap_or(0);
        if own >= self.most_of_one || taken.all >= self.most {
            return None;
        }
        let permit = self
            .cost
            .map(|(pool, count)| DESCRIPTORS.take(pool, whose, count));
        let permit = permit.transpose().ok()?;
        taken.all += 1;
        taken.by.insert(whose, own + 1);
        Some(Share {
            shares: Arc::clone(self),
            whose,
            _permit: permit,
        })
    }
}

impl Drop for Share {
    fn drop(&mut self) {
        let mut taken = self.shares.taken.lock();
        taken.all -= 1;
        if let Some(own) = taken.by.get_mut(&self.whose) {
            *own -= 1;
            if *own == 0 {
                taken.by.remove(&self.whose);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_address_takes_no_more_than_its_part_and_gives_it_back() {
        let shares = SlotLimiter::new(5, 3);
        let [greedy, other, last] = [1, 2, 3].map(|last| IpAddr::from([10, 42, 0, last]));
        let mut held: Vec<Share> = (0..3).filter_map(|_| shares.take(greedy)).collect();
        assert!(held.len() == 3 && shares.take(greedy).is_none());
        let others = [shares.take(other), shares.take(other)];
        assert!(others.iter().all(Option::is_some));
        assert!(shares.take(last).is_none(), "all are taken");
        held.pop();
        assert!(shares.take(last).is_some() && shares.take(greedy).is_some());
        drop((held, others));
        let taken = shares.taken.lock();
        assert!(taken.all == 0 && taken.by.is_empty());
    }
}
