//! Watches NetworkPolicies, and the namespaces and pods that the policies of local pods select as peers, and
//! gives the pod network its rules. A pod's rules are in force before its first container starts.

#[cfg(test)]
mod agreement_tests;
#[cfg(test)]
mod dns_tests;
mod evaluator;
#[cfg(test)]
mod growth;
mod proxy;
#[cfg(test)]
mod proxy_tests;
mod resolver;
mod scope;
mod select;
#[cfg(test)]
mod share_tests;
mod shares;
#[cfg(test)]
mod tests;

use std::{
    collections::BTreeMap,
    convert::identity,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use futures::{FutureExt as _, future::select_all};
use k8s_openapi::api::{
    core::v1::{Namespace, Pod},
    networking::v1::{IngressClass, NetworkPolicy},
};
use kube::{Api, Client, runtime::watcher::Config};
use skiff_node_client::{
    readiness::{Obstacle, Readiness},
    retry,
};
use skiff_objects::PodFacts as _;
use skiff_pod_network::PodAddress;
use skiff_pod_spec::pod::{namespace, uid};
use skiff_support::chain;
use skiff_tasks::offload::in_place;
use tokio::{
    sync::{mpsc, oneshot},
    time::Instant,
};
use tracing::warn;

pub(crate) use self::select::block;
use self::{
    evaluator::{Evaluator, Stage, Update},
    resolver::Resolver,
    scope::{PeerNeeds, Scope},
    select::{PolicyPod, RuleInputs},
};
use crate::{
    context::Context,
    events::{Finder, Problem},
    ingress::class,
    mirror::Mirror,
};

/// The time after an update within which changes are applied together. The first change after a quiet period
/// is applied at once, because a held client may wait for that pod.
const DEBOUNCE: Duration = Duration::from_millis(50);
/// The delay after a failure.
const RETRY_DELAY: Duration = Duration::from_secs(1);
/// The number of consecutive updates that may start a watch before the node watches everything. No rules are
/// applied while a watch is listing, so a namespace that keeps changing its peers would hold up the others.
const MAX_UNSETTLED_UPDATES: u32 = 16;
/// How long the node keeps watching everything after [`MAX_UNSETTLED_UPDATES`].
const WIDE_PERIOD: Duration = Duration::from_secs(300);
const CLOSED_MESSAGE: &str = "The NetworkPolicies of this namespace are too large for this node, so they allow no traffic; use fewer rules, peers or ports";

/// The result of one update of the rules, which every waiting pod gets.
type ApplyResult = Result<(), Arc<skiff_pod_network::Error>>;

/// The watches that rules are made from.
struct Watches {
    client: Client,
    node: String,
    policies: Mirror<NetworkPolicy, Arc<NetworkPolicy>>,
    namespaces: Option<Mirror<Namespace, Namespace>>,
    pods: BTreeMap<Scope, Mirror<Pod, PolicyPod>>,
    resolver: Resolver,
    /// The classes decide for which controllers the proxy stands in. Only a `namespaceSelector` selects
    /// those, so the classes are watched together with the namespaces.
    classes: Option<Mirror<IngressClass, class::Summary>>,
    /// The number of updates that have started a watch since all watches were last listed.
    unsettled: u32,
    /// The time until which all pods and namespaces are watched.
    wide_until: Instant,
}

impl Watches {
    fn new(client: Client, node: &str, resolver: Resolver, readiness: Readiness) -> Self {
        let policies = retry::watch_needed(Api::all(client.clone()), Config::default(), readiness);
        Self {
            policies: Mirror::new(policies, |policy| Some(Arc::new(policy))),
            client,
            node: node.to_owned(),
            namespaces: None,
            pods: BTreeMap::new(),
            resolver,
            classes: None,
            unsettled: 0,
            wide_until: Instant::now(),
        }
    }

    fn are_listed(&self) -> bool {
        self.policies.store.is_listed
            && self.namespaces.iter().all(|cache| cache.store.is_listed)
            && self.classes.iter().all(|cache| cache.store.is_listed)
            && self.pods.values().all(|cache| cache.store.is_listed)
    }

    /// Returns when the objects of any watch have changed. Cancel-safe.
    async fn changed(&mut self) {
        let mut all = vec![self.policies.changed().boxed()];
        all.extend(self.namespaces.as_mut().map(|cache| cache.changed().boxed()));
        all.extend(self.classes.as_mut().map(|cache| cache.changed().boxed()));
        all.extend(self.pods.values_mut().map(|cache| cache.changed().boxed()));
        select_all(all).await;
    }

    /// Starts and ends watches as the pods of this node need, and calls `evaluate` with the inputs of their
    /// rules. Returns `None` until new watches have listed, because rules from a part of the peers would deny
    /// the rest.
    fn rules<T>(&mut self, own: &[PolicyPod], evaluate: impl FnOnce(&RuleInputs<'_>) -> T) -> Option<T> {
        if self.unsettled >= MAX_UNSETTLED_UPDATES {
            self.unsettled = 0;
            self.wide_until = Instant::now() + WIDE_PERIOD;
        }
        let is_wide = Instant::now() < self.wide_until;
        let policies = self.policies.store.objects.values().map(Arc::as_ref);
        let needs = PeerNeeds::new(policies.clone(), own);
        // The resolver's clients are all local, so its policies need no pods of other nodes.
        let of_resolver = PeerNeeds::new(policies, std::slice::from_ref(&self.resolver.pod));
        let needs_namespaces = needs.has_namespace_selectors() || of_resolver.has_namespace_selectors();
        if !is_wide && !needs_namespaces {
            self.namespaces = None;
            self.classes = None;
        } else if self.namespaces.is_none() {
            self.unsettled += 1;
            self.namespaces = Some(Mirror::all(self.client.clone(), identity));
            self.classes = Some(Mirror::all(self.client.clone(), class::summarize));
        }
        if self
            .namespaces
            .as_ref()
            .is_some_and(|cache| !cache.store.is_listed)
        {
            return None;
        }
        let none = BTreeMap::new();
        let namespaces = self
            .namespaces
            .as_ref()
            .map_or(&none, |cache| &cache.store.objects);
        let scopes = if is_wide {
            [Scope::default()].into()
        } else {
            needs.scopes(namespaces)
        };
        if scopes.iter().any(|scope| !self.pods.contains_key(scope)) {
            self.unsettled += 1;
        }
        self.pods.retain(|scope, _| scopes.contains(scope));
        for scope in scopes {
            let watch = |scope: &Scope| watch_pods(self.client.clone(), scope, self.node.clone());
            self.pods.entry(scope).or_insert_with_key(watch);
        }
        if !self.are_listed() {
            return None;
        }
        self.unsettled = 0;
        let others: Vec<_> = self
            .pods
            .values()
            .flat_map(|cache| cache.store.objects.values())
            .collect();
        let no_classes = class::Classes::new();
        let inputs = RuleInputs {
            policies: &self.policies.store.objects,
            own,
            others: &others,
            namespaces,
            resolver: &self.resolver,
            classes: self
                .classes
                .as_ref()
                .map_or(&no_classes, |cache| &cache.store.objects),
        };
        Some(evaluate(&inputs))
    }
}

/// Watches the pods of a scope that are not on `node`. They are filtered here, so that the server can share
/// one watch among nodes.
fn watch_pods(client: Client, scope: &Scope, node: String) -> Mirror<Pod, PolicyPod> {
    let api = match &scope.namespace {
        Some(namespace) => Api::namespaced(client, namespace),
        None => Api::all(client),
    };
    let config = Config {
        label_selector: Some(scope.labels.clone()).filter(|labels| !labels.is_empty()),
        ..Config::default()
    };
    Mirror::new(retry::watch(api, config), move |pod: Pod| {
        if pod.node_name() == node {
            return None;
        }
        PolicyPod::from_pod(&pod)
    })
}

/// An event about a pod of this node.
pub(crate) enum PodEvent {
    /// A pod has these addresses, and no container yet. The reply is sent when its rules are in force.
    Attached(PodAddress, oneshot::Sender<ApplyResult>),
    /// A pod's labels may have changed.
    Relabelled,
}

/// Waits until the rules of a newly attached pod are in force; never returns if the agent is stopping.
/// Source: Kubernetes, "Network Policies", pod lifecycle: a pod is isolated before any of its containers is
/// started.
///
/// # Errors
/// The kernel refused the rules, and this pod has some.
pub(crate) async fn isolate(
    pod_events: &mpsc::UnboundedSender<PodEvent>,
    address: PodAddress,
) -> ApplyResult {
    let (answer, answered) = oneshot::channel();
    let _ = pod_events.send(PodEvent::Attached(address, answer));
    match answered.await {
        Ok(outcome) => outcome,
        Err(_) => std::future::pending().await,
    }
}

/// Starts the task that enforces the policies.
pub(crate) fn start(
    context: Arc<Context>,
    local_pods: impl Fn() -> Vec<Arc<Pod>> + Send + Sync + 'static,
    pod_events: mpsc::UnboundedReceiver<PodEvent>,
) {
    let tasks = context.tasks.clone();
    let watches = Watches::new(
        context.node.client.clone(),
        &context.node.name,
        Resolver::new(
            context.config.cluster_dns,
            context.config.cluster_cidr.v4.network(),
        ),
        context.node.readiness.clone(),
    );
    let lacks_policies = Arc::clone(&context.lacks_policies);
    let first_list = context.node.readiness.require("NetworkPolicies");
    let local_pods = Arc::new(local_pods);
    let own = {
        let context = Arc::clone(&context);
        let local_pods = Arc::clone(&local_pods);
        async move || {
            let addresses = context.network().await.addresses().await;
            let pods = local_pods();
            let pods = pods.iter();
            pods.filter_map(|pod| Some(PolicyPod::at(pod, addresses.get(uid(pod))?.all())))
                .collect()
        }
    };
    let stage: Stage = {
        let context = Arc::clone(&context);
        Arc::new(move |rules| {
            let context = Arc::clone(&context);
            // The next update repeats a failed attempt, and reports its error.
            async move {
                context
                    .network()
                    .await
                    .stage_rules(rules)
                    .await
                    .unwrap_or_default()
            }
            .boxed()
        })
    };
    let set = async move |Update { rules, closed }| {
        let network = context.network().await;
        network.set_rules(rules).await.map_err(Arc::new)?;
        let pods = local_pods();
        let affected = pods
            .iter()
            .filter(|pod| closed.iter().any(|closed| closed == namespace(pod)));
        let problems =
            affected.map(|pod| Problem::for_object(&**pod, "NetworkPolicyTooLarge", CLOSED_MESSAGE.into()));
        context.problems.set::<Pod>("policies", Finder::Node, problems);
        Ok(())
    };
    let task = follow(
        watches,
        own,
        stage,
        set,
        pod_events,
        lacks_policies,
        Some(first_list),
    );
    tasks.spawn_essential("network policies", task);
}

/// Calls `set` with the rules for the local pods that `own` returns. Local pods never come from the API,
/// which learns their addresses late.
async fn follow(
    mut watches: Watches,
    own: impl AsyncFn() -> Vec<PolicyPod>,
    stage: Stage,
    set: impl AsyncFn(Update) -> ApplyResult,
    mut pod_events: mpsc::UnboundedReceiver<PodEvent>,
    lacks_policies: Arc<AtomicBool>,
    mut first_list: Option<Obstacle>,
) {
    let mut evaluator = Evaluator::new(stage);
    let mut due = None;
    let mut quiet_from = Instant::now();
    let mut waiting = Vec::new();
    let mut in_force = None;
    loop {
        let has_policies = watches.policies.store.is_listed;
        if has_policies {
            drop(first_list.take());
        }
        let is_empty = has_policies && watches.policies.store.objects.is_empty();
        lacks_policies.store(is_empty, Ordering::Relaxed);
        let changed = tokio::select! {
            // Events that have already arrived go into the same update.
            biased;
            () = watches.changed() => true,
            Some(event) = pod_events.recv() => match event {
                PodEvent::Attached(address, answer) => {
                    waiting.push((address, evaluator.note_change(), answer));
                    due = Some(Instant::now());
                    false
                }
                PodEvent::Relabelled => true,
            },
            () = evaluator.finished() => {
                // Even equal rules are set again, which removes the chains that were staged in vain.
                in_force = None;
                due = Some(Instant::now());
                false
            }
            () = tokio::time::sleep_until(due.unwrap_or_else(Instant::now)), if has_policies && due.is_some() => {
                let own = own().await;
                // Each watch that finishes its list is a change, and so is the deletion of the policy that
                // needs one.
                let Some(update) = in_place(|| watches.rules(&own, |inputs| evaluator.update(inputs))) else {
                    due = None;
                    continue;
                };
                let outcome = if in_force.as_ref() == Some(&update) { Ok(()) } else { set(update.clone()).await };
                due = None;
                if let Err(error) = &outcome {
                    warn!(error = chain(error), "failed to apply NetworkPolicies");
                    due = Some(Instant::now() + RETRY_DELAY);
                }
                let is_evaluated = |(address, version, _): &mut (PodAddress, u64, _)| {
                    let mut pods = own.iter().filter(|pod| pod.addresses.contains(&address.v4.into()));
                    pods.all(|pod| evaluator.has_evaluated(pod, *version))
                };
                for (address, _, answer) in waiting.extract_if(.., is_evaluated) {
                    let has_rules = update.rules.contains_key(&address.v4.into());
                    let _ = answer.send(if has_rules { outcome.clone() } else { Ok(()) });
                }
                quiet_from = Instant::now() + DEBOUNCE;
                in_force = outcome.is_ok().then_some(update);
                false
            }
        };
        if changed {
            evaluator.note_change();
            due.get_or_insert(quiet_from);
        }
    }
}
