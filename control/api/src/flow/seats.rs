//! Decides which requests run: seats per priority level, borrowing between levels, and fair queuing within
//! one.
//!
//! A level may always fill its nominal seats. Beyond those it borrows seats that other levels lend and do not
//! use. Running requests are never interrupted, so the total is exceeded for a moment when a lender needs its
//! seats back.
//!
//! A flow joins the shortest of a few queues that its hash selects (shuffle sharding), so a flood fills only
//! those. The next request comes from the queue that has been given the fewest seats.
//!
//! Fair queuing is not enough against a tenant whose requests hang in a webhook, or who has a flow for each
//! of many ServiceAccounts. So a level that queues has a reserve of a quarter of its seats, on which tenants
//! with few requests run while the level is full.

use std::{
    collections::{HashMap, VecDeque, hash_map::Entry},
    hash::{DefaultHasher, Hash as _, Hasher as _},
    sync::Arc,
};

use tokio::sync::oneshot;

/// The largest part of a level that one request takes, as in Kubernetes. A wider one would make all others
/// wait for it.
const MAX_WIDTH_PERCENT: usize = 15;
/// A tenant with this many requests in a level, running or waiting, cannot use its reserve.
const RESERVE_PER_TENANT: usize = 4;

/// The settings of a limited priority level, in seats.
#[derive(Clone)]
pub(super) struct Limits {
    pub name: Arc<str>,
    pub nominal: usize,
    pub lendable: usize,
    pub may_borrow: usize,
    /// `None`: requests that cannot run at once are refused.
    pub queuing: Option<Queuing>,
}

#[derive(Clone, Copy)]
pub(super) struct Queuing {
    pub queues: u64,
    pub hand_size: usize,
    pub length: usize,
}

/// A request that has entered. It must be passed to [`Seats::leave`] once.
pub(super) struct Ticket {
    level: Arc<str>,
    tenant: u64,
    width: usize,
    is_on_reserve: bool,
    /// The request's queue and its number there, if it had to wait.
    place: Option<(u64, u64)>,
}

/// The result of [`Seats::enter`].
pub(super) enum Admission {
    Exempt,
    Seated(Ticket),
    /// The receiver resolves when the request has its seats.
    Queued(Ticket, oneshot::Receiver<()>),
    /// With the reason, as Kubernetes' metrics name it.
    Refused(&'static str),
}

struct Waiter {
    number: u64,
    width: usize,
    seated: oneshot::Sender<()>,
}

/// A queue that is not empty.
struct Queue {
    /// Seats given to it, counted from the level's `served` when it was last empty.
    served: u64,
    waiters: VecDeque<Waiter>,
}

struct Level {
    limits: Limits,
    used: usize,
    /// The seats of the reserve that are in use. They are not part of `used`.
    reserve_used: usize,
    /// The running and waiting requests of each tenant that has any.
    requests: HashMap<u64, usize>,
    queues: HashMap<u64, Queue>,
    /// `served` of the queue that was served last.
    served: u64,
}

/// The state of all limited levels.
#[derive(Default)]
pub(super) struct Seats {
    levels: Vec<Level>,
    next_number: u64,
}

impl Seats {
    /// Applies new settings. A removed level finishes its requests, lends nothing, and is dropped by a later
    /// call.
    pub fn configure(&mut self, limits: &[Limits]) {
        self.levels.retain(|level| !level.requests.is_empty());
        for level in &mut self.levels {
            level.limits.lendable = 0;
        }
        for limits in limits.iter().cloned() {
            match self.find(&limits.name) {
                Some(at) => self.levels[at].limits = limits,
                None => self.levels.push(Level {
                    limits,
                    used: 0,
                    reserve_used: 0,
                    requests: HashMap::new(),
                    queues: HashMap::new(),
                    served: 0,
                }),
            }
        }
        self.dispatch();
    }

    fn find(&self, name: &str) -> Option<usize> {
        self.levels.iter().position(|level| &*level.limits.name == name)
    }

    /// Seats, queues or refuses a request that wants `width` seats.
    pub fn enter(&mut self, level: &str, flow: u64, tenant: u64, width: usize) -> Admission {
        let Some(at) = self.find(level) else {
            return Admission::Exempt;
        };
        let admission = self.place(at, flow, tenant, width);
        if !matches!(admission, Admission::Refused(_)) {
            *self.levels[at].requests.entry(tenant).or_default() += 1;
        }
        admission
    }

    fn place(&mut self, at: usize, flow: u64, tenant: u64, width: usize) -> Admission {
        let limits = &self.levels[at].limits;
        let width = width
            .min((limits.nominal * MAX_WIDTH_PERCENT).div_ceil(100))
            .max(1);
        let mut ticket = Ticket {
            level: limits.name.clone(),
            tenant,
            width,
            is_on_reserve: false,
            place: None,
        };
        if self.levels[at].queues.is_empty() && self.has_room(at, width) {
            self.levels[at].used += width;
            return Admission::Seated(ticket);
        }
        let level = &mut self.levels[at];
        let Some(queuing) = level.limits.queuing else {
            return Admission::Refused("concurrency-limit");
        };
        if level.has_reserve_for(tenant, width) {
            level.reserve_used += width;
            ticket.is_on_reserve = true;
            return Admission::Seated(ticket);
        }
        let length = |queue: &u64| level.queues.get(queue).map_or(0, |queue| queue.waiters.len());
        let shortest = hand(flow, queuing).min_by_key(length);
        let Some(queue) = shortest.filter(|queue| length(queue) < queuing.length) else {
            return Admission::Refused("queue-full");
        };
        self.next_number += 1;
        let number = self.next_number;
        let (seated, receiver) = oneshot::channel();
        ticket.place = Some((queue, number));
        let queue = level.queues.entry(queue).or_insert(Queue {
            served: level.served,
            waiters: VecDeque::new(),
        });
        queue.waiters.push_back(Waiter {
            number,
            width,
            seated,
        });
        self.dispatch();
        Admission::Queued(ticket, receiver)
    }

    /// Takes a request out of its queue, or frees its seats.
    pub fn leave(&mut self, ticket: &Ticket) {
        let Some(at) = self.find(&ticket.level) else {
            return;
        };
        let level = &mut self.levels[at];
        if let Entry::Occupied(mut requests) = level.requests.entry(ticket.tenant) {
            *requests.get_mut() -= 1;
            if *requests.get() == 0 {
                requests.remove();
            }
        }
        let waiter = match ticket.place {
            Some((queue, number)) => level.take(queue, number),
            None => None,
        };
        if ticket.is_on_reserve {
            level.reserve_used -= ticket.width;
        } else if waiter.is_none() {
            level.used -= ticket.width;
        }
        self.dispatch();
    }

    /// Returns each level's name with its nominal seats, seats in use and waiting requests.
    pub fn load(&self) -> impl Iterator<Item = (&str, [usize; 3])> {
        self.levels.iter().map(|level| {
            let waiting = level.queues.values().map(|queue| queue.waiters.len());
            (
                &*level.limits.name,
                [
                    level.limits.nominal,
                    level.used + level.reserve_used,
                    waiting.sum(),
                ],
            )
        })
    }

    fn has_room(&self, at: usize, width: usize) -> bool {
        let Level { limits, used, .. } = &self.levels[at];
        let wanted = (used + width).saturating_sub(limits.nominal);
        // An idle level always runs one request, even if its limits have shrunk while that waited.
        if wanted == 0 || (*used == 0 && limits.nominal > 0) {
            return true;
        }
        let mut offered = 0;
        let mut borrowed = 0;
        for (_, other) in self.levels.iter().enumerate().filter(|(other, _)| *other != at) {
            let Limits {
                nominal, lendable, ..
            } = other.limits;
            offered += nominal.saturating_sub(other.used).min(lendable);
            borrowed += other.used.saturating_sub(nominal);
        }
        wanted <= limits.may_borrow && wanted + borrowed <= offered
    }

    /// Seats waiting requests while there is room.
    fn dispatch(&mut self) {
        for at in 0..self.levels.len() {
            while let Some((queue, number, width)) = self.levels[at].next()
                && self.has_room(at, width)
            {
                let level = &mut self.levels[at];
                level.used += width;
                if let Some(queue) = level.queues.get_mut(&queue) {
                    level.served = queue.served;
                    queue.served += width as u64;
                }
                if let Some(waiter) = level.take(queue, number) {
                    // A request that has just given up frees these seats with `leave`.
                    let _ = waiter.seated.send(());
                }
            }
        }
    }
}

impl Level {
    fn has_reserve_for(&self, tenant: u64, width: usize) -> bool {
        let reserve = self.limits.nominal / 4;
        let requests = self.requests.get(&tenant).copied().unwrap_or(0);
        requests < RESERVE_PER_TENANT.min(reserve) && self.reserve_used + width <= reserve
    }

    /// Returns queue, number and width of the request whose turn it is.
    fn next(&self) -> Option<(u64, u64, usize)> {
        let heads = self.queues.iter();
        let heads = heads.filter_map(|(name, queue)| Some((queue.served, *name, queue.waiters.front()?)));
        let (_, queue, head) = heads.min_by_key(|(served, _, head)| (*served, head.number))?;
        Some((queue, head.number, head.width))
    }

    fn take(&mut self, name: u64, number: u64) -> Option<Waiter> {
        let queue = self.queues.get_mut(&name)?;
        let at = queue
            .waiters
            .binary_search_by_key(&number, |waiter| waiter.number)
            .ok()?;
        let waiter = queue.waiters.remove(at);
        if queue.waiters.is_empty() {
            self.queues.remove(&name);
        }
        waiter
    }
}

/// Returns the queues that a flow may join.
fn hand(flow: u64, queuing: Queuing) -> impl Iterator<Item = u64> {
    (0..queuing.hand_size).map(move |card| {
        let mut hasher = DefaultHasher::new();
        (flow, card).hash(&mut hasher);
        hasher.finish() % queuing.queues
    })
}

#[cfg(test)]
mod tests {
    use rand::{RngExt as _, SeedableRng as _, rngs::StdRng};

    use super::*;

    fn seats(levels: &[(&str, usize, usize)]) -> Seats {
        let limits = levels.iter().map(|&(name, nominal, lendable)| Limits {
            name: name.into(),
            nominal,
            lendable,
            may_borrow: 100,
            queuing: Some(Queuing {
                queues: 64,
                hand_size: 2,
                length: 5,
            }),
        });
        let mut seats = Seats::default();
        seats.configure(&limits.collect::<Vec<_>>());
        seats
    }

    fn seated(admission: Admission) -> Ticket {
        match admission {
            Admission::Seated(ticket) => ticket,
            _ => panic!("not seated"),
        }
    }

    #[test]
    fn a_flood_fills_only_its_own_queues_and_another_flow_overtakes_it() {
        let mut seats = seats(&[("a", 1, 0)]);
        let mut running = seated(seats.enter("a", 1, 1, 1));
        let mut waiting = Vec::new();
        while let Admission::Queued(ticket, receiver) = seats.enter("a", 1, 1, 1) {
            waiting.push((1, ticket, receiver));
        }
        assert_eq!(waiting.len(), 10);
        let Admission::Queued(ticket, receiver) = seats.enter("a", 2, 2, 1) else {
            panic!("not queued");
        };
        waiting.push((2, ticket, receiver));
        let mut order = Vec::new();
        while !waiting.is_empty() {
            seats.leave(&running);
            let next = waiting
                .iter_mut()
                .position(|(_, _, receiver)| receiver.try_recv().is_ok());
            let (flow, ticket, _) = waiting.remove(next.unwrap());
            order.push(flow);
            running = ticket;
        }
        assert_eq!(order, [1, 1, 2, 1, 1, 1, 1, 1, 1, 1, 1]);
    }

    #[test]
    fn a_level_borrows_idle_lendable_seats_and_the_lender_never_waits_for_them() {
        let mut seats = seats(&[("a", 2, 0), ("b", 4, 3)]);
        for _ in 0..5 {
            seated(seats.enter("a", 1, 1, 1));
        }
        assert!(matches!(seats.enter("a", 1, 1, 1), Admission::Queued(..)));
        for _ in 0..4 {
            seated(seats.enter("b", 1, 1, 1));
        }
    }

    #[test]
    fn the_largest_lists_leave_seats_for_other_requests() {
        let mut seats = seats(&[("a", 100, 0)]);
        for width in [5000, 5000, 1] {
            seated(seats.enter("a", 1, 1, width));
        }
    }

    #[test]
    fn every_seat_comes_back_whatever_the_order_of_events() {
        let mut random = StdRng::seed_from_u64(7);
        let mut seats = seats(&[("a", 15, 5), ("b", 30, 10)]);
        let mut entered = Vec::new();
        for _ in 0..20_000 {
            if random.random_bool(0.55) {
                let level = ["a", "b"][random.random_range(0..2)];
                match seats.enter(
                    level,
                    random.random_range(0..3),
                    random.random_range(0..30),
                    random.random_range(1..12),
                ) {
                    Admission::Seated(ticket) | Admission::Queued(ticket, _) => entered.push(ticket),
                    Admission::Refused(_) | Admission::Exempt => {}
                }
            } else if !entered.is_empty() {
                seats.leave(&entered.swap_remove(random.random_range(0..entered.len())));
            }
            for level in &seats.levels {
                assert!(level.used <= 35 && (level.used > 0 || level.queues.is_empty()));
                assert!(level.reserve_used <= level.limits.nominal / 4);
            }
        }
        entered.iter().for_each(|ticket| seats.leave(ticket));
        assert!(seats.load().all(|(_, [_, used, waiting])| used + waiting == 0));
        assert!(seats.levels.iter().all(|level| level.requests.is_empty()));
    }

    #[test]
    fn whatever_one_tenant_holds_or_queues_in_any_flows_another_is_seated_at_once() {
        for seed in 0..30 {
            let mut random = StdRng::seed_from_u64(seed);
            let mut seats = seats(&[("a", random.random_range(8..250), 0)]);
            let mut red = Vec::new();
            for _ in 0..1500 {
                if random.random_bool(0.8) {
                    match seats.enter("a", random.random(), 1, random.random_range(1..50)) {
                        Admission::Seated(ticket) | Admission::Queued(ticket, _) => red.push(ticket),
                        Admission::Refused(_) | Admission::Exempt => {}
                    }
                } else if !red.is_empty() {
                    seats.leave(&red.swap_remove(random.random_range(0..red.len())));
                }
                let blue = seated(seats.enter("a", 2, 2, 1));
                seats.leave(&blue);
            }
        }
    }
}
