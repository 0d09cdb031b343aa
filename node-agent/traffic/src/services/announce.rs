//! Announces the addresses of the cluster's load balancer pool, each from one node.
//!
//! Nodes agree through one Lease per address, in `kube-system`, named `load-balancer.ADDRESS`. The holder
//! adds the address to the interface whose network contains it and notifies the neighbours, so that switches
//! and hosts send its traffic there. The proxy listens on the address on every node regardless.
//!
//! ```text
//!   no lease, or an expired one ─► acquire ─► renew periodically ─► release: the Service or its local endpoints go, or the agent stops
//!                                               └─ failure: the kernel drops the address when its lifetime, the rest of the lease, ends
//! ```
//!
//! A restored cluster refuses these Leases until it is confirmed, because its original may still run.
//!
//! Only an agent that runs as root can do this. Where none can (rootless nodes, or an address outside the
//! nodes' networks), something else must route the address to a node.

use std::{
    collections::{BTreeMap, BTreeSet},
    net::Ipv4Addr,
    sync::Arc,
    time::Duration,
};

use futures::{StreamExt as _, future::join_all};
use jiff::Timestamp;
use k8s_openapi::{
    api::{
        coordination::v1::{Lease, LeaseSpec},
        core::v1::Service,
    },
    apimachinery::pkg::apis::meta::v1::{MicroTime, ObjectMeta},
};
use kube::{
    Api, ResourceExt as _,
    api::{DeleteParams, PostParams, Preconditions},
    runtime::watcher::{self, Event},
};
use skiff_netns_proxy::succession::{self, Phase};
use skiff_pod_network::PodNetwork;
use skiff_protocol::{events::Severity, names::load_balancer::LEASE_PREFIX};
use skiff_support::chain;
use tokio::{
    sync::{oneshot, watch},
    time::Instant,
};
use tokio_util::sync::CancellationToken;
use tracing::{debug, info, warn};

use crate::context::Context;

/// The namespace of the leases, in which the API server gives nodes access to them.
const NAMESPACE: &str = "kube-system";

/// How long a lease lasts without renewal, and how often it is renewed.
const LEASE_DURATION: Duration = Duration::from_secs(6);
const RENEW_INTERVAL: Duration = Duration::from_secs(2);
/// How often the timers are checked.
const TICK_INTERVAL: Duration = Duration::from_millis(500);
/// How long this node leaves an address to others after failing to announce it.
const RETRY_DELAY: Duration = Duration::from_secs(30);

/// The addresses that this node is eligible to announce, each with the Service that gets its events.
type WantedAddresses = BTreeMap<Ipv4Addr, Arc<Service>>;

/// The handle that sets the wanted addresses.
pub(super) struct Announcer {
    by_service: BTreeMap<String, Ipv4Addr>,
    /// The Services that want each address, by name. Several may share one.
    by_address: BTreeMap<Ipv4Addr, BTreeMap<String, Arc<Service>>>,
    wanted: watch::Sender<WantedAddresses>,
}

impl Announcer {
    /// Starts the announcer. The receiver resolves after the agent's stop, once the addresses have been
    /// released.
    pub fn start(context: Arc<Context>) -> (Self, oneshot::Receiver<()>) {
        let (wanted, receiver) = watch::channel(WantedAddresses::new());
        let (released, is_released) = oneshot::channel();
        if !context.config.rootless {
            let task = run(Arc::clone(&context), receiver, context.tasks.stop_token());
            context.tasks.spawn(async move {
                task.await;
                drop(released);
            });
        }
        (Self::new(wanted), is_released)
    }

    fn new(wanted: watch::Sender<WantedAddresses>) -> Self {
        Self {
            by_service: BTreeMap::new(),
            by_address: BTreeMap::new(),
            wanted,
        }
    }

    /// Sets or clears the wanted address of a Service. An address is wanted while any of its Services wants
    /// it.
    pub fn set(&mut self, name: &str, address: Option<(Ipv4Addr, Arc<Service>)>) {
        let before = self.by_service.remove(name);
        if before.is_none() && address.is_none() {
            return;
        }
        let changed = [before, address.as_ref().map(|(address, _)| *address)];
        if let Some(services) = before.and_then(|before| self.by_address.get_mut(&before)) {
            services.remove(name);
        }
        if let Some((address, service)) = address {
            self.by_service.insert(name.to_owned(), address);
            self.by_address
                .entry(address)
                .or_default()
                .insert(name.to_owned(), service);
        }
        self.wanted.send_modify(|wanted| {
            for address in changed.into_iter().flatten() {
                if let Some(service) = self.by_address.get(&address).and_then(|all| all.values().next()) {
                    wanted.insert(address, Arc::clone(service));
                } else {
                    wanted.remove(&address);
                    self.by_address.remove(&address);
                }
            }
        });
    }
}

/// A lease as last observed.
#[derive(Clone, Debug)]
struct ObservedLease {
    lease: Lease,
    /// When the lease was last seen to change, by the local clock, because the clocks of other nodes may be
    /// wrong.
    at: Instant,
}

impl ObservedLease {
    fn holder(&self) -> Option<&str> {
        let spec = self.lease.spec.as_ref()?;
        spec.holder_identity
            .as_deref()
            .filter(|holder| !holder.is_empty())
    }
}

/// The announcer's view of the addresses.
#[derive(Clone, Debug, Default)]
struct State {
    leases: BTreeMap<Ipv4Addr, ObservedLease>,
    /// The addresses that this node announces.
    held: BTreeMap<Ipv4Addr, Arc<Service>>,
    /// The addresses that this node failed to announce, with the time of the next attempt.
    failed: BTreeMap<Ipv4Addr, Instant>,
    /// Those of `failed` whose lease the server has refused, which is reported once.
    refused: BTreeSet<Ipv4Addr>,
}

/// The action to take for an address.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Step {
    /// Acquire or renew the lease, then announce the address.
    Hold,
    /// Stop announcing, and delete this node's lease.
    Leave,
    /// Stop announcing, because another node holds the lease.
    Yield,
}

/// Returns the steps that are due. No I/O.
fn plan(wanted: &WantedAddresses, state: &State, me: &str, now: Instant) -> Vec<(Ipv4Addr, Step)> {
    let mut steps = Vec::new();
    for address in wanted.keys() {
        let lease = state.leases.get(address);
        let silent_for = lease.map_or(Duration::MAX, |lease| now.duration_since(lease.at));
        let is_held = state.held.contains_key(address);
        let is_time = match lease.and_then(ObservedLease::holder) {
            None => true,
            Some(holder) if holder == me => !is_held || silent_for >= RENEW_INTERVAL,
            Some(_) if is_held => {
                steps.push((*address, Step::Yield));
                continue;
            }
            Some(_) => silent_for >= LEASE_DURATION,
        };
        let is_able = state.failed.get(address).is_none_or(|until| *until <= now);
        if is_time && is_able {
            steps.push((*address, Step::Hold));
        }
    }
    // A restored lease may name this node, while the original announces the address on the same machine.
    let own = state
        .leases
        .iter()
        .filter(|(address, lease)| lease.holder() == Some(me) && !state.refused.contains(address));
    let held = state.held.keys().chain(own.map(|(address, _)| address));
    let unwanted = BTreeSet::from_iter(held.filter(|address| !wanted.contains_key(address)));
    steps.extend(unwanted.into_iter().map(|address| (*address, Step::Leave)));
    steps
}

#[tracing::instrument(name = "announcer", skip_all)]
async fn run(context: Arc<Context>, mut wanted: watch::Receiver<WantedAddresses>, stop: CancellationToken) {
    // The announcer waits until all Services are loaded. With only some, it would give up addresses that its
    // predecessor announced.
    stop.run_until_cancelled(succession::reached(Phase::Serving))
        .await;
    loop {
        // Without a pool, or with services of other classes only, nothing is watched.
        tokio::select! {
            () = stop.cancelled() => return,
            some = wanted.wait_for(|wanted| !wanted.is_empty()) => if some.is_err() { return },
        }
        let node = Node {
            leases: Api::namespaced(context.node.client.clone(), NAMESPACE),
            network: context.network().await,
            context: &context,
        };
        node.follow(&mut wanted, &stop).await;
    }
}

/// Executes the steps on this node.
struct Node<'a> {
    context: &'a Context,
    network: Arc<PodNetwork>,
    leases: Api<Lease>,
}

impl Node<'_> {
    /// Runs until `stop`, or until no address is wanted or held.
    async fn follow(&self, wanted: &mut watch::Receiver<WantedAddresses>, stop: &CancellationToken) {
        let mut events = skiff_node_client::retry::watch(self.leases.clone(), watcher::Config::default());
        let mut state = State::default();
        let mut is_listed = false;
        let mut ticks = tokio::time::interval(TICK_INTERVAL);
        ticks.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
        loop {
            tokio::select! {
                () = stop.cancelled() => {
                    self.reconcile(&WantedAddresses::new(), &mut state).await;
                    return;
                }
                changed = wanted.changed() => if changed.is_err() { return },
                _ = ticks.tick() => {}
                Some(event) = events.next() => match event {
                    Event::Init => state.leases.clear(),
                    Event::InitDone => is_listed = true,
                    Event::InitApply(lease) | Event::Apply(lease) => state.observe(lease),
                    Event::Delete(lease) => state.forget(&lease),
                },
            }
            let now = wanted.borrow_and_update().clone();
            if is_listed {
                self.reconcile(&now, &mut state).await;
            }
            if now.is_empty() && state.held.is_empty() {
                return;
            }
        }
    }

    async fn reconcile(&self, wanted: &WantedAddresses, state: &mut State) {
        let steps = plan(wanted, state, &self.context.node.name, Instant::now());
        let before = &*state;
        let all = steps.into_iter().map(|(address, step)| async move {
            let lease = before.leases.get(&address).map(|heard| &heard.lease);
            match step {
                Step::Hold => {
                    self.hold(address, lease, before.held.contains_key(&address))
                        .await
                }
                Step::Leave => self.leave(address, lease).await,
                Step::Yield => self.stop_announcing(address).await,
            }
        });
        for step_outcome in join_all(all).await {
            state.record(step_outcome, wanted, self);
        }
    }

    /// Acquires or renews the lease, and announces the address.
    async fn hold(&self, address: Ipv4Addr, current: Option<&Lease>, is_held: bool) -> StepOutcome {
        match self.network.is_on_link(address).await {
            Ok(true) => {}
            Ok(false) => return StepOutcome::Failed(address, None),
            Err(error) => return StepOutcome::Failed(address, Some(chain(&error))),
        }
        let begun = Instant::now();
        let lease = self.lease(address, current);
        let written = async {
            match current {
                Some(current) => {
                    self.leases
                        .replace(&current.name_any(), &PostParams::default(), &lease)
                        .await
                }
                None => self.leases.create(&PostParams::default(), &lease).await,
            }
        };
        let lease = match tokio::time::timeout(RENEW_INTERVAL, written).await {
            Ok(Ok(lease)) => lease,
            Ok(Err(kube::Error::Api(status))) if status.code == 403 => {
                if is_held {
                    self.stop_announcing(address).await;
                }
                return StepOutcome::Refused(address, status.message);
            }
            // Another node was first, or the API server is unreachable: the watch or the lease's expiry
            // decides the next step.
            Ok(Err(error)) => {
                debug!(%error, %address, "write the lease of an address");
                return StepOutcome::Nothing;
            }
            Err(_) => return StepOutcome::Nothing,
        };
        let rest = LEASE_DURATION.saturating_sub(begun.elapsed());
        match self.network.answer_for(address, rest).await {
            Ok(()) => StepOutcome::Held(address, Box::new(lease)),
            Err(error) => {
                let reason = chain(&error);
                if is_held {
                    // The first failure is the one to report. An address that stays expires with its lease.
                    let _ = self.stop_announcing(address).await;
                }
                self.remove(&lease).await;
                StepOutcome::Failed(address, Some(reason))
            }
        }
    }

    async fn leave(&self, address: Ipv4Addr, current: Option<&Lease>) -> StepOutcome {
        let step_outcome = self.stop_announcing(address).await;
        if let Some(lease) = current {
            self.remove(lease).await;
        }
        step_outcome
    }

    async fn stop_announcing(&self, address: Ipv4Addr) -> StepOutcome {
        if let Err(error) = self.network.stop_answering_for(address).await {
            // The kernel drops the address at the end of its lifetime anyway.
            warn!(error = chain(&error), %address, "failed to remove a LoadBalancer address");
        }
        StepOutcome::Left(address)
    }

    /// Deletes a lease unless it has changed since it was read.
    async fn remove(&self, lease: &Lease) {
        let unchanged = Preconditions {
            resource_version: lease.resource_version(),
            uid: lease.uid(),
        };
        let how = DeleteParams {
            preconditions: Some(unchanged),
            ..DeleteParams::default()
        };
        let name = lease.name_any();
        let removed = tokio::time::timeout(RENEW_INTERVAL, self.leases.delete(&name, &how)).await;
        debug!(lease = name, ?removed, "gave an address back");
    }

    /// Returns the lease to write.
    fn lease(&self, address: Ipv4Addr, current: Option<&Lease>) -> Lease {
        let me = &self.context.node.name;
        let before = current
            .and_then(|current| current.spec.clone())
            .unwrap_or_default();
        let now = MicroTime(Timestamp::now());
        let is_mine = before.holder_identity.as_ref() == Some(me);
        let transitions = before.lease_transitions.unwrap_or(-1);
        Lease {
            metadata: match current {
                Some(current) => current.metadata.clone(),
                None => ObjectMeta {
                    name: Some(format!("{LEASE_PREFIX}{address}")),
                    ..ObjectMeta::default()
                },
            },
            spec: Some(LeaseSpec {
                holder_identity: Some(me.clone()),
                lease_duration_seconds: i32::try_from(LEASE_DURATION.as_secs()).ok(),
                acquire_time: match before.acquire_time {
                    Some(time) if is_mine => Some(time),
                    _ => Some(now.clone()),
                },
                lease_transitions: Some(if is_mine { transitions } else { transitions + 1 }),
                renew_time: Some(now),
                ..before
            }),
        }
    }
}

/// The outcome of a step.
enum StepOutcome {
    Nothing,
    Held(Ipv4Addr, Box<Lease>),
    Left(Ipv4Addr),
    /// The address cannot be announced. The reason is set if it is worth reporting.
    Failed(Ipv4Addr, Option<String>),
    /// The server has refused the lease, for this reason.
    Refused(Ipv4Addr, String),
}

impl State {
    fn observe(&mut self, lease: Lease) {
        let Some(address) = address_of(&lease) else {
            return;
        };
        let same = |last: &&ObservedLease| last.lease.resource_version() == lease.resource_version();
        // An unchanged version is the watch's echo of this node's own write, and must not restart the timer.
        if self.leases.get(&address).filter(same).is_none() {
            let at = Instant::now();
            self.leases.insert(address, ObservedLease { lease, at });
        }
    }

    fn forget(&mut self, lease: &Lease) {
        if let Some(address) = address_of(lease) {
            self.leases.remove(&address);
        }
    }

    /// Records an outcome, and reports it in the log and as an event.
    fn record(&mut self, step_outcome: StepOutcome, wanted: &WantedAddresses, node: &Node<'_>) {
        let me = &node.context.node.name;
        let events = &node.context.node.events;
        let report = |address: Ipv4Addr, reason: String| {
            let Some(service) = wanted.get(&address) else {
                return;
            };
            warn!(error = reason, %address, "failed to announce a LoadBalancer address");
            let text = format!("node {me} cannot announce {address}: {reason}");
            events.service(service, Severity::Warning, "AddressNotAnnounced", text);
        };
        match step_outcome {
            StepOutcome::Nothing => {}
            StepOutcome::Held(address, lease) => {
                self.observe(*lease);
                self.failed.remove(&address);
                self.refused.remove(&address);
                let Some(service) = wanted.get(&address) else {
                    return;
                };
                if self.held.insert(address, Arc::clone(service)).is_none() {
                    info!(%address, "announcing a LoadBalancer address");
                    let text = format!("node {me} announces {address}");
                    events.service(service, Severity::Normal, "AddressAnnounced", text);
                }
            }
            StepOutcome::Left(address) => {
                if self.held.remove(&address).is_some() {
                    info!(%address, "stopped announcing a LoadBalancer address");
                }
            }
            StepOutcome::Failed(address, reason) => {
                self.held.remove(&address);
                self.failed.insert(address, Instant::now() + RETRY_DELAY);
                if let Some(reason) = reason {
                    report(address, reason);
                }
            }
            StepOutcome::Refused(address, reason) => {
                self.held.remove(&address);
                self.failed.insert(address, Instant::now() + LEASE_DURATION);
                if self.refused.insert(address) {
                    report(address, reason);
                }
            }
        }
    }
}

fn address_of(lease: &Lease) -> Option<Ipv4Addr> {
    let name = lease.metadata.name.as_ref()?;
    name.strip_prefix(LEASE_PREFIX)?.parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    const ADDRESS: Ipv4Addr = Ipv4Addr::new(192, 0, 2, 1);

    fn wanted() -> WantedAddresses {
        [(ADDRESS, Arc::default())].into()
    }

    fn held_by(holder: &str, at: Instant) -> State {
        let lease = Lease {
            metadata: ObjectMeta {
                name: Some(format!("{LEASE_PREFIX}{ADDRESS}")),
                ..ObjectMeta::default()
            },
            spec: Some(LeaseSpec {
                holder_identity: Some(holder.to_owned()),
                ..LeaseSpec::default()
            }),
        };
        State {
            leases: [(ADDRESS, ObservedLease { lease, at })].into(),
            ..State::default()
        }
    }

    fn answering(mut state: State) -> State {
        state.held = wanted();
        state
    }

    #[test]
    fn an_address_is_taken_when_nobody_has_it_or_its_holder_is_silent() {
        let start = Instant::now();
        let steps = |state: &State, after: Duration| plan(&wanted(), state, "me", start + after);
        let hold = vec![(ADDRESS, Step::Hold)];
        assert_eq!(steps(&State::default(), Duration::ZERO), hold);
        let other = held_by("other", start);
        assert_eq!(steps(&other, LEASE_DURATION - TICK_INTERVAL), []);
        assert_eq!(steps(&other, LEASE_DURATION), hold);
        assert_eq!(steps(&held_by("", start), Duration::ZERO), hold);
        // The lease is from this node's previous agent.
        let own = held_by("me", start);
        assert_eq!(steps(&own, Duration::ZERO), hold);
        assert_eq!(steps(&answering(own.clone()), Duration::ZERO), []);
        assert_eq!(steps(&answering(own), RENEW_INTERVAL), hold);
    }

    #[test]
    fn a_shared_address_is_wanted_until_its_last_service_leaves() {
        let (sender, wanted) = watch::channel(WantedAddresses::new());
        let mut announcer = Announcer::new(sender);
        let other = Ipv4Addr::new(192, 0, 2, 2);
        for (name, address, expected) in [
            ("n/a", Some(ADDRESS), &[ADDRESS][..]),
            ("n/b", Some(ADDRESS), &[ADDRESS]),
            ("n/a", Some(other), &[ADDRESS, other]),
            ("n/a", Some(ADDRESS), &[ADDRESS]),
            ("n/b", None, &[ADDRESS]),
            ("n/a", None, &[]),
        ] {
            announcer.set(name, address.map(|address| (address, Arc::default())));
            assert_eq!(Vec::from_iter(wanted.borrow().keys().copied()), expected);
        }
        assert!(announcer.by_address.is_empty());
    }

    #[test]
    fn an_address_that_another_node_has_taken_is_left_to_it() {
        let start = Instant::now();
        let state = answering(held_by("other", start));
        assert_eq!(plan(&wanted(), &state, "me", start), [(ADDRESS, Step::Yield)]);
    }

    #[test]
    fn what_is_no_longer_wanted_is_given_back_but_not_what_others_hold() {
        let start = Instant::now();
        let steps = |state: &State| plan(&WantedAddresses::new(), state, "me", start);
        assert_eq!(steps(&answering(held_by("me", start))), [(ADDRESS, Step::Leave)]);
        assert_eq!(steps(&held_by("me", start)), [(ADDRESS, Step::Leave)]);
        assert_eq!(steps(&held_by("other", start)), []);
        let mut restored = held_by("me", start);
        restored.refused.insert(ADDRESS);
        assert_eq!(steps(&restored), []);
    }

    #[test]
    fn what_could_not_be_had_is_tried_again_later() {
        let start = Instant::now();
        let mut state = State::default();
        state.failed.insert(ADDRESS, start + RETRY_DELAY);
        assert_eq!(plan(&wanted(), &state, "me", start), []);
        assert_eq!(
            plan(&wanted(), &state, "me", start + RETRY_DELAY),
            [(ADDRESS, Step::Hold)]
        );
    }
}
