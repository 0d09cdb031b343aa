//! A seeded model of one Service, its workload, leaders and nodes. Reads lag, and writes are delayed and
//! outlive their leader.
//!
//! Safety: sleep never deletes a pod that has a connection, and no connection reaches a pod that sleep has
//! deleted. Liveness: once the faults end, every held connection is served by the user's number of replicas.
//!
//! `SKIFF_SLEEP_SEEDS` replaces the default of 2,000 seeds. A second test removes each safeguard in turn, and
//! requires a failure.

use std::{collections::BTreeSet, time::Duration};

use rand::{RngExt as _, SeedableRng as _, rngs::StdRng};
use skiff_protocol::sleep::{
    Activity,
    Reason::{self, *},
};

use crate::{Facts, Idleness, Step, idleness, on_demand, step};

/// A tick is a millisecond.
const SLEEP_AFTER: Duration = Duration::from_millis(30);
const FAULTY_TICKS: u64 = 6000;
const CALM_TICKS: u64 = 4000;

#[derive(Clone, Copy, Debug, PartialEq)]
enum Safeguard {
    ConfirmWithdrawal,
    CountAgain,
    WaitForSilentNodes,
    CompareService,
    CompareWorkload,
    AwaitScaleDown,
    HideTerminatingPods,
    RepeatDemand,
}

#[derive(Clone, Copy, Default)]
struct Service {
    revision: u64,
    reason: Option<Reason>,
    since: u64,
    withdrawal: Option<u64>,
}

#[derive(Clone, Copy, Default)]
struct Workload {
    generation: u64,
    observed: u64,
    replicas: usize,
    saved: Option<usize>,
}

#[derive(Clone, Default, PartialEq)]
struct Slice {
    pods: Vec<u64>,
    withdrawal: Option<u64>,
}

#[derive(Default)]
struct Node {
    /// An index into `World::slices`.
    slice: usize,
    open: Vec<u64>,
    is_holding: bool,
    has_demanded: bool,
    last_used: u64,
    silent_until: u64,
}

enum Write {
    Step(Service, Step),
    Drain(Service),
    Suspend(Service, Workload),
    /// The workload's controller deletes these pods, and reports the generation.
    ScaleDown(Vec<u64>, u64),
}

/// A leader's attempt to sleep.
struct Attempt {
    service: Service,
    workload: Workload,
    reports: Vec<Option<Activity>>,
}

#[derive(Default)]
struct World {
    removed: Option<Safeguard>,
    now: u64,
    service: Service,
    /// The leader's lagging copy.
    cached: Service,
    workload: Workload,
    wanted: usize,
    /// Pods that are not terminating, named by their creation time.
    pods: BTreeSet<u64>,
    terminating: BTreeSet<u64>,
    deleted_by_sleep: BTreeSet<u64>,
    slices: Vec<Slice>,
    nodes: Vec<Node>,
    attempt: Option<Attempt>,
    /// The pending writes, each with the time at which it reaches the store.
    writes: Vec<(u64, Write)>,
    /// The workload's controller waits for its own write until then.
    busy_until: u64,
    sleeps: u32,
}

impl World {
    fn has(&self, safeguard: Safeguard) -> bool {
        self.removed != Some(safeguard)
    }

    fn set_state(&mut self, reason: Option<Reason>, withdrawal: Option<u64>) {
        let old = self.service;
        if (old.reason, old.withdrawal) != (reason, withdrawal) {
            let since = if old.reason == reason { old.since } else { self.now };
            self.service = Service {
                revision: old.revision + 1,
                reason,
                since,
                withdrawal,
            };
        }
    }

    fn scale(&mut self, replicas: usize, saved: Option<usize>) {
        self.workload = Workload {
            generation: self.workload.generation + 1,
            replicas,
            saved,
            ..self.workload
        };
    }

    fn commit(&mut self, write: Write) {
        match write {
            Write::Step(seen, _) | Write::Drain(seen) if seen.revision != self.service.revision => {}
            Write::Suspend(seen, _)
                if seen.revision != self.service.revision && self.has(Safeguard::CompareService) => {}
            Write::Suspend(_, seen)
                if seen.generation != self.workload.generation && self.has(Safeguard::CompareWorkload) => {}
            Write::Step(seen, step) => {
                self.set_state(
                    step.reason,
                    if step.is_withdrawn { seen.withdrawal } else { None },
                );
                if step.restores
                    && let Some(saved) = self.workload.saved
                {
                    self.scale(saved, None);
                }
            }
            Write::Drain(seen) => self.set_state(Some(Draining), Some(seen.revision)),
            Write::Suspend(service, workload) => {
                self.set_state(Some(Asleep), service.withdrawal);
                self.scale(0, Some(workload.replicas));
                self.sleeps += 1;
            }
            Write::ScaleDown(pods, generation) => {
                for pod in pods.into_iter().filter(|pod| self.pods.remove(pod)) {
                    self.terminating.insert(pod);
                    self.deleted_by_sleep.insert(pod);
                }
                self.workload.observed = self.workload.observed.max(generation);
            }
        }
    }

    fn ready_pods(&self) -> impl Iterator<Item = u64> {
        self.pods
            .iter()
            .copied()
            .filter(|created| created + 10 < self.now)
    }

    fn reconcile(&mut self, arrival: u64) {
        let service = self.cached;
        let workload = self.workload;
        let is_observed = workload.observed == workload.generation;
        let mut next = step(&Facts {
            reason: service.reason,
            elapsed: Duration::from_millis(self.now - service.since),
            wake_timeout: Duration::from_secs(60),
            resting: Some(Awake),
            is_withdrawn: service.withdrawal.is_some(),
            has_saved: workload.saved.is_some(),
            has_replicas: workload.replicas > 0,
            is_observed,
            has_pods: !self.pods.is_empty(),
            has_ready_pod: self.ready_pods().count() > 0,
            ..Facts::default()
        });
        next.is_withdrawn &= self.has(Safeguard::AwaitScaleDown) || next.reason == Some(Asleep);
        self.writes.push((arrival, Write::Step(service, next)));
        if service.reason == Some(Awake) && is_observed && self.ready_pods().count() == workload.replicas {
            self.attempt = Some(Attempt {
                service,
                workload,
                reports: Vec::new(),
            });
        }
    }

    fn report(&self, node: &Node, expected: Option<u64>) -> Option<Activity> {
        let mut idle_millis = (node.open.is_empty() && !node.is_holding).then(|| self.now - node.last_used);
        let mut withdrawal = self.slices[node.slice].withdrawal;
        let is_silent = node.silent_until > self.now;
        if is_silent && self.has(Safeguard::WaitForSilentNodes) {
            return None;
        }
        if is_silent || !self.has(Safeguard::ConfirmWithdrawal) {
            withdrawal = expected;
        }
        if is_silent || (expected.is_some() && !self.has(Safeguard::CountAgain)) {
            idle_millis = Some(u64::MAX);
        }
        Some(Activity {
            idle_millis,
            withdrawal: withdrawal.map(|id| id.to_string()),
        })
    }

    /// Asks one more node, or acts on the reports of all.
    fn advance(&mut self, mut attempt: Attempt, arrival: u64) -> Option<Attempt> {
        let service = attempt.service;
        if let Some(node) = self.nodes.get(attempt.reports.len()) {
            let is_applied = self.slices[node.slice].withdrawal == service.withdrawal;
            if is_applied || self.now > service.since + 60 {
                attempt.reports.push(self.report(node, service.withdrawal));
            }
            return Some(attempt);
        }
        let id = service.withdrawal.map(|id| id.to_string());
        if idleness(
            attempt.reports.iter().map(Option::as_ref).enumerate(),
            SLEEP_AFTER,
            id.as_deref(),
        ) != Idleness::Idle
        {
            return None;
        }
        if id.is_some() {
            self.writes
                .push((arrival, Write::Suspend(service, attempt.workload)));
            return None;
        }
        self.writes.push((arrival, Write::Drain(service)));
        let service = Service {
            revision: service.revision + 1,
            reason: Some(Draining),
            since: arrival,
            withdrawal: Some(service.revision),
        };
        Some(Attempt {
            service,
            reports: Vec::new(),
            ..attempt
        })
    }

    fn run_workload(&mut self, arrival: u64) {
        let Workload {
            replicas,
            generation,
            observed,
            ..
        } = self.workload;
        if replicas == 0 && observed != generation {
            self.writes.push((
                arrival,
                Write::ScaleDown(self.pods.iter().copied().collect(), generation),
            ));
            self.busy_until = arrival;
            return;
        }
        self.workload.observed = generation;
        if self.pods.len() < replicas {
            self.pods.insert(self.now);
        } else if self.ready_pods().count() > replicas {
            self.terminating.extend(self.pods.pop_first());
        }
    }

    fn publish(&mut self) {
        let mut slice = Slice {
            pods: self.ready_pods().collect(),
            withdrawal: self.cached.withdrawal,
        };
        if !self.has(Safeguard::HideTerminatingPods) {
            slice.pods.extend(&self.terminating);
        }
        slice.pods.retain(|_| slice.withdrawal.is_none());
        if self.slices.last() != Some(&slice) {
            self.slices.push(slice);
        }
    }

    /// Connects a node's waiting client, or sends a demand, which a silent node loses.
    fn serve(&mut self, index: usize, arrival: u64) {
        let repeats = self.has(Safeguard::RepeatDemand);
        let service = self.service;
        let node = &mut self.nodes[index];
        if let Some(pod) = self.slices[node.slice].pods.first() {
            node.open.push(*pod);
            node.is_holding = false;
            node.has_demanded = false;
        } else if (!std::mem::replace(&mut node.has_demanded, true) || repeats)
            && node.silent_until <= self.now
        {
            let elapsed = Duration::from_millis(self.now - service.since);
            let next = service
                .reason
                .and_then(|reason| on_demand(reason, service.withdrawal.is_some(), elapsed));
            self.writes
                .extend(next.map(|next| (arrival, Write::Step(service, next))));
        }
    }

    fn disturb(&mut self, index: usize, rng: &mut StdRng) {
        match rng.random_range(0..3000) {
            0..12 => self.nodes[index].is_holding = true,
            // A leader change.
            12..16 => (self.attempt, self.busy_until, self.cached) = (None, 0, self.service),
            16..18 => self.nodes[index].silent_until = self.now + rng.random_range(1..400),
            // An agent restart: its connections stay, and its idle time restarts.
            18..20 => {
                (self.nodes[index].last_used, self.nodes[index].slice) = (self.now, self.slices.len() - 1)
            }
            20 if self.nodes.len() < 4 => self.nodes.push(Node {
                slice: self.slices.len() - 1,
                last_used: self.now,
                ..Node::default()
            }),
            // A rollout with a surge pod, and perhaps another size.
            21..23 => {
                self.wanted = rng.random_range(1..4);
                self.scale(self.wanted, None);
                self.pods.insert(self.now);
            }
            _ => {}
        }
    }

    fn tick(&mut self, rng: &mut StdRng) {
        self.now += 1;
        let due: Vec<_> = self.writes.extract_if(.., |(at, _)| *at <= self.now).collect();
        due.into_iter().for_each(|(_, write)| self.commit(write));
        let longest = if rng.random_bool(0.2) { 200 } else { 4 };
        let arrival = self.now + rng.random_range(1..longest);
        let index = rng.random_range(0..self.nodes.len());
        if self.now < FAULTY_TICKS {
            self.disturb(index, rng);
        }
        let node = &mut self.nodes[index];
        match rng.random_range(0..9) {
            0 => self.cached = self.service,
            1 => match self.attempt.take() {
                Some(attempt) => self.attempt = self.advance(attempt, arrival),
                None => self.reconcile(arrival),
            },
            2 if self.busy_until <= self.now => self.run_workload(arrival),
            3 => self.publish(),
            4 | 5 if node.silent_until <= self.now => {
                node.slice = rng.random_range(node.slice..self.slices.len())
            }
            6 if node.is_holding => self.serve(index, arrival),
            7 if rng.random_bool(0.4) && node.open.pop().is_some() => node.last_used = self.now,
            8 if rng.random_bool(0.1) => {
                self.terminating.pop_first();
            }
            _ => {}
        }
    }
}

/// Returns the number of sleeps, or the violated property.
fn run(seed: u64, removed: Option<Safeguard>) -> Result<u32, &'static str> {
    let mut rng = StdRng::seed_from_u64(seed);
    let nodes = vec![Node::default(), Node::default()];
    let mut world = World {
        removed,
        wanted: 2,
        nodes,
        slices: vec![Slice::default()],
        ..World::default()
    };
    world.scale(2, None);
    while world.now < FAULTY_TICKS + CALM_TICKS {
        world.tick(&mut rng);
        if world
            .nodes
            .iter()
            .flat_map(|node| &node.open)
            .any(|pod| world.deleted_by_sleep.contains(pod))
        {
            return Err("a connection was lost");
        }
        if world.workload.saved.unwrap_or(world.workload.replicas) != world.wanted {
            return Err("the replica count was lost");
        }
    }
    if world.nodes.iter().any(|node| node.is_holding) {
        return Err("a connection is held forever");
    }
    Ok(world.sleeps)
}

#[test]
fn no_connection_and_no_replica_count_is_lost() {
    let seeds = std::env::var("SKIFF_SLEEP_SEEDS").map_or(2000, |count| count.parse().unwrap());
    let sleeps = (0..seeds).map(|seed| run(seed, None).unwrap_or_else(|why| panic!("seed {seed}: {why}")));
    assert!(
        u64::from(sleeps.sum::<u32>()) > 3 * seeds,
        "the model rarely sleeps"
    );
}

#[test]
fn every_safeguard_is_needed() {
    use Safeguard::*;
    for removed in [
        ConfirmWithdrawal,
        CountAgain,
        WaitForSilentNodes,
        CompareService,
        CompareWorkload,
        AwaitScaleDown,
        HideTerminatingPods,
        RepeatDemand,
    ] {
        assert!(
            (0..2000).any(|seed| run(seed, Some(removed)).is_err()),
            "{removed:?}"
        );
    }
}
