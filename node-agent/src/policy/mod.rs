//! NetworkPolicies: watches them, and namespaces and the pods of other nodes as long as there is any, and tells the pod network what
//! this node's pods may do: before their first container starts.

mod select;
#[cfg(test)]
mod tests;

use std::{collections::BTreeMap, pin::Pin, sync::Arc, time::Duration};

use futures::{Stream, StreamExt as _, stream};
use k8s_openapi::api::{core::v1::Namespace, networking::v1::NetworkPolicy};
use kube::{
    Api, Client, Resource, ResourceExt as _,
    runtime::watcher::{self, Event},
};
use serde::de::DeserializeOwned;
use skiff_pod_network::{PodAddress, policy::Rules};
use tokio::{
    sync::{mpsc, oneshot},
    time::Instant,
};
use tracing::{debug, warn};

pub(crate) use self::select::selects;
use self::select::{PodFacts, World};
use crate::{
    agent::Agent,
    causes::chain,
    pod::{manager::Manager, model::uid},
};

/// Changes that come together are carried over together.
const GATHER: Duration = Duration::from_millis(50);
/// Pause after a failure.
const RETRY: Duration = Duration::from_secs(1);

type Events<K> = Pin<Box<dyn Stream<Item = Result<Event<K>, watcher::Error>> + Send>>;

/// Objects of a kind as last seen, by namespace and name.
struct Seen<K, V> {
    events: Events<K>,
    objects: BTreeMap<String, V>,
    listing: BTreeMap<String, V>,
    listed: bool,
    /// What is kept of an object; none: nothing.
    keep: fn(&K) -> Option<V>,
}

impl<K, V: PartialEq> Seen<K, V>
where
    K: Resource + Clone + DeserializeOwned + std::fmt::Debug + Send + 'static,
    K::DynamicType: Default,
{
    /// Watches nothing yet.
    fn new(keep: fn(&K) -> Option<V>) -> Self {
        Self {
            events: Box::pin(stream::pending()),
            objects: BTreeMap::new(),
            listing: BTreeMap::new(),
            listed: false,
            keep,
        }
    }

    fn watch(&mut self, api: Api<K>, config: watcher::Config) {
        self.events = Box::pin(watcher::watcher(api, config));
    }

    /// Takes the next event; true when something is different.
    async fn next(&mut self) -> bool {
        let key = |object: &K| {
            let namespace = object.namespace().unwrap_or_default();
            if namespace.is_empty() {
                object.name_any()
            } else {
                format!("{namespace}/{}", object.name_any())
            }
        };
        match self.events.next().await {
            Some(Ok(Event::Init)) => self.listing.clear(),
            Some(Ok(Event::InitApply(object))) => {
                if let Some(kept) = (self.keep)(&object) {
                    self.listing.insert(key(&object), kept);
                }
            }
            Some(Ok(Event::InitDone)) => {
                let new = std::mem::take(&mut self.listing);
                let changed = !self.listed || new != self.objects;
                self.objects = new;
                self.listed = true;
                return changed;
            }
            Some(Ok(Event::Apply(object))) => {
                let key = key(&object);
                return match (self.keep)(&object) {
                    Some(kept) if self.objects.get(&key) == Some(&kept) => false,
                    Some(kept) => {
                        self.objects.insert(key, kept);
                        true
                    }
                    None => self.objects.remove(&key).is_some(),
                };
            }
            Some(Ok(Event::Delete(object))) => return self.objects.remove(&key(&object)).is_some(),
            Some(Err(error)) => {
                debug!(%error, kind = std::any::type_name::<K>(), "watch for network policies");
                tokio::time::sleep(Duration::from_millis(300)).await;
            }
            None => self.events = Box::pin(stream::pending()),
        }
        false
    }
}

/// What is to be known of the pods of this node.
pub(crate) enum News {
    /// One has these addresses, and no container yet. The answer comes when its rules are in force.
    Attached(PodAddress, oneshot::Sender<Result<(), String>>),
    /// One may have other labels.
    Relabelled,
}

/// Returns when the rules of a pod that has just got its addresses are in force; never when the agent ends. Source: Kubernetes,
/// "Network Policies", pod lifecycle: a pod is isolated before any of its containers is started.
///
/// # Errors
/// What the kernel refused, if the pod has any rules.
pub(crate) async fn isolate(agent: &Agent, address: PodAddress) -> Result<(), String> {
    let (answer, answered) = oneshot::channel();
    let _ = agent.policies.send(News::Attached(address, answer));
    match answered.await {
        Ok(outcome) => outcome,
        Err(_) => std::future::pending().await,
    }
}

/// Follows the policies for as long as there may be news.
pub(crate) fn start(agent: Arc<Agent>, manager: Manager, news: mpsc::UnboundedReceiver<News>) {
    let (client, node) = (agent.client.clone(), agent.config.node_name.clone());
    let own = {
        let agent = Arc::clone(&agent);
        async move || {
            let addresses = agent.network().await.addresses().await;
            let pods = manager.list();
            let pods = pods.iter();
            pods.filter_map(|pod| Some(PodFacts::at(pod, addresses.get(uid(pod))?.all())))
                .collect()
        }
    };
    let set = async move |rules| {
        let network = agent.network().await;
        network.set_rules(rules).await.map_err(|error| chain(&error))
    };
    tokio::spawn(async move { follow(client, &node, own, set, news).await });
}

/// Has `set` put rules in force for the pods that `own` says this node has. What these are is never asked of the API, which
/// gets to know their addresses late.
async fn follow(
    client: Client,
    node: &str,
    own: impl AsyncFn() -> Vec<PodFacts>,
    set: impl AsyncFn(Rules) -> Result<(), String>,
    mut news: mpsc::UnboundedReceiver<News>,
) {
    let everything = watcher::Config::default;
    let mut policies = Seen::new(|policy: &NetworkPolicy| Some(policy.clone()));
    policies.watch(Api::all(client.clone()), everything());
    let mut others = Seen::new(PodFacts::of);
    let mut namespaces = Seen::new(|namespace: &Namespace| Some(namespace.clone()));
    // Most clusters have no policies: nothing else is watched until there is one.
    let mut watching = false;
    let mut due = None;
    let mut waiting = Vec::new();
    let mut in_force = None;
    loop {
        let complete = policies.listed && (!watching || others.listed && namespaces.listed);
        let changed = tokio::select! {
            // What is there already goes into the same rules.
            biased;
            changed = policies.next() => changed,
            changed = others.next() => changed,
            changed = namespaces.next() => changed,
            Some(news) = news.recv() => match news {
                News::Attached(address, answer) => {
                    waiting.push((address, answer));
                    due = Some(Instant::now());
                    false
                }
                News::Relabelled => true,
            },
            () = tokio::time::sleep_until(due.unwrap_or_else(Instant::now)), if complete && due.is_some() => {
                let world = World {
                    policies: &policies.objects,
                    own: &own().await,
                    others: &others.objects,
                    namespaces: &namespaces.objects,
                };
                let rules = world.rules();
                let outcome = if in_force.as_ref() == Some(&rules) {
                    Ok(())
                } else {
                    set(rules.clone()).await
                };
                due = outcome.as_ref().err().map(|error| {
                    warn!(error, "network policies");
                    Instant::now() + RETRY
                });
                for (address, answer) in waiting.drain(..) {
                    let has_rules = rules.contains_key(&address.v4.into());
                    let _ = answer.send(if has_rules { outcome.clone() } else { Ok(()) });
                }
                in_force = outcome.is_ok().then_some(rules);
                false
            }
        };
        if !watching && !policies.objects.is_empty() {
            watching = true;
            let elsewhere = everything().fields(&format!("spec.nodeName!={node}"));
            others.watch(Api::all(client.clone()), elsewhere);
            namespaces.watch(Api::all(client.clone()), everything());
        }
        if changed {
            due.get_or_insert_with(|| Instant::now() + GATHER);
        }
    }
}
