//! Per-client limits on a bounded resource, so that a flood from one client leaves room for others.

use std::{collections::HashMap, net::IpAddr, sync::Arc};

use parking_lot::Mutex;
use skiff_socket::budget::{DESCRIPTORS, Holder, Permit, Pool, subtract};

/// A fixed number of slots, with a limit per address.
///
/// A few pods of one namespace can take all slots. So a quarter as many are reserved for the pods of
/// namespaces that hold less than a sixteenth.
#[derive(Debug)]
pub struct SlotLimiter {
    most: usize,
    most_of_one: usize,
    /// The pool and the number of descriptors that a slot draws from the budget.
    cost: Option<(Pool, usize)>,
    taken: Mutex<Usage>,
}

#[derive(Debug, Default)]
struct Usage {
    all: usize,
    /// The number of slots of each holder that has any.
    by: HashMap<Holder, usize>,
    /// The number of slots that pods hold, by their namespace.
    by_namespace: HashMap<Holder, usize>,
}

/// A slot, released on drop.
#[derive(Debug)]
pub struct Share {
    shares: Arc<SlotLimiter>,
    whose: Holder,
    namespace: Option<Holder>,
    _permit: Option<Permit>,
}

impl SlotLimiter {
    /// Creates `most` slots, with a limit of `most_of_one` per address.
    pub fn new(most: usize, most_of_one: usize) -> Arc<Self> {
        Self::with_cost(most, most_of_one, None)
    }

    /// Creates slots like [`Self::new`], each of which also draws `descriptors` from a pool of the process's
    /// budget.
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

    /// Takes a slot for the pod or node `whose`. Returns `None` if the total or the per-address limit is
    /// reached.
    pub fn take(self: &Arc<Self>, whose: IpAddr) -> Option<Share> {
        self.take_for(Holder::pod(whose))
    }

    /// Takes a slot like [`Self::take`], for any holder.
    pub fn take_for(self: &Arc<Self>, whose: Holder) -> Option<Share> {
        let namespace = whose.pod_namespace();
        let mut taken = self.taken.lock();
        let own = taken.by.get(&whose).copied().unwrap_or(0);
        let may_use_reserve = |namespace| {
            let held = taken.by_namespace.get(&namespace).copied().unwrap_or(0);
            held < self.most / 16 && taken.all - self.most < self.most / 4
        };
        if own >= self.most_of_one || (taken.all >= self.most && !namespace.is_some_and(may_use_reserve)) {
            return None;
        }
        let permit = match self.cost {
            Some((pool, count)) => Some(DESCRIPTORS.take(pool, whose, count).ok()?),
            None => None,
        };
        taken.all += 1;
        taken.by.insert(whose, own + 1);
        if let Some(namespace) = namespace {
            *taken.by_namespace.entry(namespace).or_default() += 1;
        }
        Some(Share {
            shares: Arc::clone(self),
            whose,
            namespace,
            _permit: permit,
        })
    }
}

impl Drop for Share {
    fn drop(&mut self) {
        let mut taken = self.shares.taken.lock();
        taken.all -= 1;
        subtract(&mut taken.by, self.whose, 1);
        if let Some(namespace) = self.namespace {
            subtract(&mut taken.by_namespace, namespace, 1);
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

    #[test]
    fn any_number_of_pods_of_one_namespace_leave_slots_for_another_namespace() {
        for (most, pods) in [(256, 4), (1024, 5), (1024, 250), (8192, 40)] {
            let shares = SlotLimiter::new(most, most / 4);
            let flood = |number: u8, namespace| {
                let address = IpAddr::from([10, 202, 0, number]);
                skiff_socket::budget::note_pod(address, namespace);
                Vec::from_iter(std::iter::from_fn(|| shares.take(address)))
            };
            let red = Vec::from_iter((1..=pods).flat_map(|number| flood(number, "red")));
            assert_eq!((red.len(), flood(0, "blue").len()), (most, most / 16));
            drop(red);
            assert!(shares.taken.lock().by_namespace.is_empty());
        }
    }
}
