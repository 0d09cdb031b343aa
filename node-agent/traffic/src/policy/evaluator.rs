//! Keeps the rules of every namespace current, so that none waits for another's costly policies.
//!
//! Each update evaluates every namespace within [`Budget::QUICK`]. A namespace that needs more is *slow*: a
//! task evaluates it and stages its rules in the kernel, and its previous rules stay in force until then.

use std::{
    collections::{BTreeMap, BTreeSet, HashSet},
    net::IpAddr,
    panic::resume_unwind,
    sync::Arc,
};

use futures::future::BoxFuture;
use k8s_openapi::api::{core::v1::Namespace, networking::v1::NetworkPolicy};
use skiff_pod_network::policy::{Rules, Staged};
use skiff_tasks::{
    offload::in_place,
    shares::{Limiter, Limits},
};
use tokio::task::JoinSet;

use super::{
    resolver::Resolver,
    select::{PolicyPod, RuleInputs},
    shares::{Budget, Share, Shares},
};
use crate::ingress::class::Classes;

/// Gives rules to the kernel without putting them in force.
pub(super) type Stage = Arc<dyn Fn(Rules) -> BoxFuture<'static, Staged> + Send + Sync>;

/// The rules for the kernel, and the namespaces that are closed in them.
#[derive(Clone, PartialEq)]
pub(super) struct Update {
    pub rules: Rules,
    pub closed: Vec<String>,
}

/// A copy of the inputs that all namespaces share.
struct Snapshot {
    own: Vec<PolicyPod>,
    others: Vec<PolicyPod>,
    namespaces: BTreeMap<String, Namespace>,
    resolver: Resolver,
    classes: Classes,
}

impl Snapshot {
    fn new(inputs: &RuleInputs<'_>) -> Self {
        Self {
            own: inputs.own.to_vec(),
            others: inputs.others.iter().copied().cloned().collect(),
            namespaces: inputs.namespaces.clone(),
            resolver: inputs.resolver.clone(),
            classes: inputs.classes.clone(),
        }
    }

    fn rules(&self, policies: &BTreeMap<String, Arc<NetworkPolicy>>) -> Shares {
        let inputs = RuleInputs {
            policies,
            own: &self.own,
            others: &Vec::from_iter(&self.others),
            namespaces: &self.namespaces,
            resolver: &self.resolver,
            classes: &self.classes,
        };
        inputs.rules()
    }
}

/// The state of the inputs at one evaluation.
#[derive(Clone)]
struct Basis {
    version: u64,
    /// The addresses of the local pods.
    addresses: Arc<HashSet<IpAddr>>,
}

/// The last evaluation of a slow namespace.
struct Progress {
    basis: Basis,
    _staged: Staged,
}

pub(super) struct Evaluator {
    stage: Stage,
    /// Counts the changes of the inputs.
    version: u64,
    /// The rules of the last update; `None` before the first.
    last: Option<(Shares, Basis)>,
    slow: BTreeMap<String, Progress>,
    /// The namespaces that have a task.
    running: BTreeSet<String>,
    tasks: JoinSet<(String, Share, Progress)>,
    /// Lets the tasks compute in turn.
    limiter: Limiter,
}

impl Evaluator {
    pub fn new(stage: Stage) -> Self {
        Self {
            stage,
            version: 0,
            last: None,
            slow: BTreeMap::new(),
            running: BTreeSet::new(),
            tasks: JoinSet::new(),
            limiter: Limiter::new(Limits::new(1)),
        }
    }

    /// Records that the inputs have changed, and returns their new version.
    pub fn note_change(&mut self) -> u64 {
        self.version += 1;
        self.version
    }

    /// Whether the last update is right for a pod that the inputs have had since `version`. Older rules of
    /// another namespace matter only if they could take the pod for an earlier one with its address.
    pub fn has_evaluated(&self, pod: &PolicyPod, version: u64) -> bool {
        let mut outdated = self
            .slow
            .iter()
            .filter(|(_, progress)| progress.basis.version < version);
        !outdated.any(|(namespace, Progress { basis, .. })| {
            *namespace == pod.namespace
                || pod
                    .addresses
                    .iter()
                    .any(|address| basis.addresses.contains(address))
        })
    }

    /// Returns the rules to put in force now, and starts a task for each slow namespace whose rules are
    /// outdated.
    pub fn update(&mut self, inputs: &RuleInputs<'_>) -> Update {
        let addresses = inputs.own.iter().flat_map(|pod| &pod.addresses);
        let basis = Basis {
            version: self.version,
            addresses: Arc::new(addresses.copied().collect()),
        };
        let shares = match self.last.take() {
            Some(previous) => self.revise(inputs, &basis, previous),
            // A slow namespace has no previous rules yet, so the first update waits for all.
            None => inputs.rules(),
        };
        let update = Update {
            rules: shares.all(),
            closed: shares.closed(),
        };
        self.last = Some((shares, basis));
        update
    }

    fn revise(&mut self, inputs: &RuleInputs<'_>, basis: &Basis, last: (Shares, Basis)) -> Shares {
        let (mut previous, previous_basis) = last;
        let mut shares = inputs.rules_within(|_, _| Budget::QUICK);
        let slow = shares.closed();
        self.slow.retain(|namespace, _| slow.contains(namespace));
        let mut snapshot = None;
        for namespace in slow {
            // The address of a pod that is gone may be another namespace's by now.
            let mut share = previous.namespaces.remove(&namespace).unwrap_or_default();
            let own = inputs.own.iter().chain([&inputs.resolver.pod]);
            let own = own.filter(|pod| pod.namespace == namespace);
            share.retain(&own.flat_map(|pod| pod.addresses.iter().copied()).collect());
            shares.namespaces.insert(namespace.clone(), share);
            let progress = self.slow.entry(namespace.clone()).or_insert_with(|| Progress {
                basis: previous_basis.clone(),
                _staged: Staged::default(),
            });
            if progress.basis.version < basis.version && self.running.insert(namespace.clone()) {
                let snapshot = snapshot.get_or_insert_with(|| Arc::new(Snapshot::new(inputs)));
                self.start(namespace, inputs, basis.clone(), Arc::clone(snapshot));
            }
        }
        shares
    }

    fn start(&mut self, namespace: String, inputs: &RuleInputs<'_>, basis: Basis, snapshot: Arc<Snapshot>) {
        let policies = inputs.policies.iter();
        let policies = policies.filter(|(_, policy)| policy.metadata.namespace.as_ref() == Some(&namespace));
        let policies = BTreeMap::from_iter(policies.map(|(key, policy)| (key.clone(), Arc::clone(policy))));
        let stage = Arc::clone(&self.stage);
        let limiter = self.limiter.clone();
        self.tasks.spawn(async move {
            let permit = limiter.acquire(&namespace).await;
            let mut shares = in_place(|| snapshot.rules(&policies));
            drop(permit);
            let progress = Progress {
                basis,
                _staged: stage(shares.all()).await,
            };
            let share = shares.namespaces.remove(&namespace).unwrap_or_default();
            (namespace, share, progress)
        });
    }

    /// Waits until a task has ended, after which an update is due. Cancel-safe.
    pub async fn finished(&mut self) {
        let (namespace, share, progress) = match self.tasks.join_next().await {
            Some(Ok(result)) => result,
            Some(Err(error)) if error.is_panic() => resume_unwind(error.into_panic()),
            // Only the end of the runtime cancels a task.
            Some(Err(_)) | None => return std::future::pending().await,
        };
        self.running.remove(&namespace);
        // A quick evaluation may have overtaken the task.
        if let Some(known) = self.slow.get_mut(&namespace)
            && let Some((shares, _)) = &mut self.last
            && progress.basis.version > known.basis.version
        {
            *known = progress;
            shares.namespaces.insert(namespace, share);
        }
    }
}
