//! The leader's part of the Gateway API: the built-in class, the Services that hold addresses, and all
//! statuses.
//!
//! `skiff-gateway` resolves the objects, `follow` feeds it, and this controller writes the results.

mod decode;
mod follow;
mod services;
mod waits;
mod writer;

use std::{
    collections::{BTreeSet, HashMap, HashSet},
    fmt,
    sync::Arc,
    time::Duration,
};

use k8s_openapi::api::core::v1::{Node, Service};
use parking_lot::Mutex;
use serde_json::json;
use skiff_gateway::{BUILT_IN_CLASS, CONTROLLER, GROUP, Kind, NodeState, Resolution, Resolutions, Stall};
use skiff_protocol::gateway::{REPORT_ANNOTATION, Report};

pub use self::follow::resolve_gateways;
use self::writer::Writer;
use crate::{
    Api, Config, DeleteOptions, Pool, ResourceName,
    machinery::{self, Client, Error, Object, Outcome, Queue, Worker, client::api_error, queue::QueueKey},
    network::loadbalancer,
};

/// The minimum time between two passes over the Gateways, because each new route and each node's report
/// changes their statuses.
const GATEWAY_INTERVAL: Duration = Duration::from_millis(250);
const RETRY_DELAY: Duration = Duration::from_secs(5);

/// A key of the queue.
#[derive(Clone, PartialEq, Eq, Hash)]
enum Task {
    Class,
    /// Reconciles the marker Service, which tells nodes that there are Gateways.
    Marker,
    /// Queues the namespaces that have Gateways.
    Gateways,
    Namespace(String),
    /// Reports the Gateways and routes that wait for a class or a parent.
    Stalls,
}

const CLUSTER_TASKS: [Task; 4] = [Task::Class, Task::Marker, Task::Gateways, Task::Stalls];

impl QueueKey for Task {
    fn tenant(&self) -> &str {
        match self {
            Self::Namespace(name) => name,
            Self::Class | Self::Marker | Self::Gateways | Self::Stalls => "",
        }
    }
}

impl fmt::Display for Task {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Class => "the class",
            Self::Marker => "the marker",
            Self::Gateways => "all gateways",
            Self::Stalls => "the stalls",
            Self::Namespace(name) => name,
        })
    }
}

#[derive(Clone)]
struct NamespaceInputs {
    resolution: Arc<Resolution>,
    nodes: Arc<[NodeState]>,
    /// The positions of the namespace's Gateways in the resolution.
    gateways: Vec<usize>,
    unused_services: Vec<Arc<Service>>,
}

/// Returns the resource of a kind. The version matters only for core kinds: controllers get custom resources
/// in their storage version.
fn resource(kind: Kind) -> ResourceName<'static> {
    ResourceName {
        group: kind.group(),
        version: "v1",
        plural: kind.plural(),
    }
}

/// Returns the kinds to watch: none without the CRD of GatewayClasses.
fn installed_kinds(api: &dyn Api) -> BTreeSet<Kind> {
    let stored = api.kinds();
    let is_stored = |kind: &Kind| {
        stored
            .iter()
            .any(|one| one.group == kind.group() && one.plural == kind.plural())
    };
    if !is_stored(&Kind::GatewayClass) {
        return BTreeSet::new();
    }
    Kind::ALL.into_iter().filter(is_stored).collect()
}

pub struct Controller {
    client: Client,
    queue: Arc<Queue<Task>>,
    namespaces: Mutex<HashMap<String, NamespaceInputs>>,
    /// The stalls that were noted last.
    stalls: Mutex<Vec<Stall>>,
    resolutions: Resolutions,
    pool: Option<Pool>,
    is_enabled: bool,
    /// Writes the statuses of Gateways, with one group per namespace.
    gateway_writer: Writer,
    /// Writes the resolution's other statuses. It is separate, so that the statuses of many routes do not
    /// delay a Gateway's.
    route_writer: Writer,
}

impl machinery::Controller for Controller {
    async fn run(&self, worker: &Worker) {
        let mut resolutions = self.resolutions.clone();
        let follow = async {
            loop {
                if let Some(resolution) = resolutions.borrow_and_update().clone() {
                    self.route_writer.set("", resolution.updates.iter().cloned());
                }
                if resolutions.changed().await.is_err() {
                    return;
                }
                CLUSTER_TASKS.into_iter().for_each(|task| self.queue.add(task));
            }
        };
        tokio::join!(
            follow,
            worker.process(
                &self.queue,
                8,
                || CLUSTER_TASKS.to_vec(),
                |task| self.reconcile(task)
            ),
            self.gateway_writer.run(worker, &*self.client.api),
            self.route_writer.run(worker, &*self.client.api),
        );
    }
}

impl Controller {
    pub fn new(client: Client, config: &Config) -> Self {
        let queue: Arc<Queue<Task>> = Arc::new(Queue::default());
        let q = queue.clone();
        client.caches.nodes.listen(move |old, new| {
            if old.and_then(|node| node_inputs(node)) != new.and_then(|node| node_inputs(node)) {
                q.add(Task::Gateways);
            }
        });
        let q = queue.clone();
        client.caches.services.listen(move |old, new| {
            if old
                .into_iter()
                .chain(new)
                .any(|service| services::is_managed(service))
            {
                q.add(Task::Marker);
                q.add(Task::Gateways);
            }
        });
        Self {
            client,
            queue,
            namespaces: Mutex::default(),
            stalls: Mutex::default(),
            resolutions: config.gateways.clone(),
            pool: config.load_balancer_pool.clone().filter(crate::Pool::is_on_nodes),
            is_enabled: config.has_gateway,
            gateway_writer: Writer::default(),
            route_writer: Writer::default(),
        }
    }

    async fn reconcile(&self, task: Task) -> Outcome {
        let Some(resolution) = self.resolutions.borrow().clone() else {
            return Ok(None);
        };
        let is_done = match task {
            Task::Class => resolution.has_class || self.reconcile_class().await?,
            Task::Marker => {
                services::reconcile_marker(&self.client, &resolution).await?;
                true
            }
            Task::Gateways => {
                self.queue_namespaces(&resolution);
                true
            }
            Task::Stalls => {
                self.note_stalls(&resolution.stalls);
                true
            }
            Task::Namespace(name) => self.reconcile_namespace(&name).await?,
        };
        Ok((!is_done).then_some(RETRY_DELAY))
    }

    /// Notes the waits of the stalled objects, and the end of those that are no longer stalled.
    fn note_stalls(&self, stalls: &[Stall]) {
        let note = |stall: &Stall, wait| {
            let about = waits::about_stalled(stall);
            self.client.note_wait(&self.queue, &Task::Stalls, about, wait);
        };
        let earlier = std::mem::replace(&mut *self.stalls.lock(), stalls.to_vec());
        let current: HashSet<_> = stalls.iter().map(|stall| &stall.uid).collect();
        for ended in earlier.iter().filter(|stall| !current.contains(&stall.uid)) {
            note(ended, None);
        }
        for stall in stalls {
            note(stall, Some(waits::wait(stall)));
        }
        self.queue.pace(&Task::Stalls, stalls.len());
    }

    /// Creates the built-in class, or deletes it if the component is disabled. Returns false if its CRD is
    /// not ready.
    async fn reconcile_class(&self) -> Result<bool, Error> {
        let api = &self.client.api;
        let classes = resource(Kind::GatewayClass);
        let Some(kind) = api
            .kinds()
            .into_iter()
            .find(|kind| kind.group == GROUP && kind.plural == classes.plural)
        else {
            return Ok(true);
        };
        let (verb, written) = match api.get(classes, "", BUILT_IN_CLASS).await {
            Ok(class) if !self.is_enabled && class["spec"]["controllerName"] == CONTROLLER => {
                let options = DeleteOptions {
                    uid: class["metadata"]["uid"].as_str().map(str::to_owned),
                    ..DeleteOptions::default()
                };
                ("delete", api.delete(classes, "", BUILT_IN_CLASS, &options).await)
            }
            Err(error) if error.code == 404 && self.is_enabled => {
                let class = json!({"apiVersion": format!("{GROUP}/{}", kind.version), "kind": kind.kind,
                    "metadata": {"name": BUILT_IN_CLASS}, "spec": {"controllerName": CONTROLLER}});
                ("create", api.create(classes, class).await.map(drop))
            }
            Err(error) if error.code != 404 => ("get", Err(error)),
            _ => return Ok(true),
        };
        match written {
            // The CRD is being deleted.
            Err(error) if error.code == 405 => Ok(false),
            Err(error) => Err(api_error(verb, classes, "", BUILT_IN_CLASS)(error)),
            Ok(()) => Ok(true),
        }
    }

    /// Sorts the Gateways and their unused Services by namespace, and queues those namespaces.
    fn queue_namespaces(&self, resolution: &Arc<Resolution>) {
        let nodes = self.client.caches.nodes.all();
        let empty = NamespaceInputs {
            resolution: Arc::clone(resolution),
            nodes: nodes.iter().filter_map(|node| node_state(node)).collect(),
            gateways: Vec::new(),
            unused_services: Vec::new(),
        };
        let mut namespaces = self.namespaces.lock();
        namespaces.clear();
        for (position, gateway) in resolution.gateways.iter().enumerate() {
            let name = &gateway.meta().namespace;
            namespaces
                .entry(name.clone())
                .or_insert_with(|| empty.clone())
                .gateways
                .push(position);
            self.queue.add(Task::Namespace(name.clone()));
        }
        for service in services::unused(&self.client, resolution, self.pool.is_some()) {
            let name = service.namespace().to_owned();
            namespaces
                .entry(name.clone())
                .or_insert_with(|| empty.clone())
                .unused_services
                .push(service);
            self.queue.add(Task::Namespace(name));
        }
        self.gateway_writer.retain(|name| namespaces.contains_key(name));
        if !resolution.gateways.is_empty() {
            self.queue.pause(&Task::Gateways, GATEWAY_INTERVAL);
        }
    }

    /// Reconciles the Services and the statuses of a namespace's Gateways. Returns false if something must be
    /// retried.
    async fn reconcile_namespace(&self, name: &str) -> Result<bool, Error> {
        let Some(inputs) = self.namespaces.lock().get(name).cloned() else {
            return Ok(true);
        };
        let mut released = Ok(());
        for service in &inputs.unused_services {
            released = released.and(self.client.delete(&**service, DeleteOptions::default()).await);
        }
        let now = self.client.time().0.to_string();
        let mut updates = Vec::new();
        let mut is_done = true;
        for position in inputs.gateways {
            let gateway = &inputs.resolution.gateways[position];
            let fault = match &self.pool {
                Some(pool) => services::allocate(&self.client, pool, gateway).await.err(),
                None => None,
            };
            is_done &= fault.is_none();
            let stall = inputs
                .resolution
                .gateway_stall(gateway, &inputs.nodes, fault.as_ref());
            self.client.note_wait(
                &self.queue,
                &Task::Namespace(name.to_owned()),
                waits::about_gateway(gateway.meta()),
                stall.as_ref().map(waits::wait),
            );
            updates.extend(
                inputs
                    .resolution
                    .gateway_updates(gateway, &inputs.nodes, fault.as_ref(), &now),
            );
        }
        self.gateway_writer.set(name, updates.into_iter().map(Arc::new));
        released.map(|()| is_done)
    }
}

/// Returns the report and the addresses of a node, unless it is not Ready or load balancers exclude it.
fn node_inputs(node: &Node) -> Option<(&String, Vec<&str>)> {
    let report = node.annotations().get(REPORT_ANNOTATION)?;
    let addresses = loadbalancer::addresses(node);
    (!addresses.is_empty()).then_some((report, addresses))
}

fn node_state(node: &Node) -> Option<NodeState> {
    let (report, addresses) = node_inputs(node)?;
    let report: Report = serde_json::from_str(report)
        .inspect_err(|error| tracing::debug!(node = node.name(), %error, "cannot parse a Gateway report"))
        .ok()?;
    let addresses = match report.address.filter(|only| !only.is_unspecified()) {
        Some(only) => vec![only],
        None => addresses.iter().filter_map(|ip| ip.parse().ok()).collect(),
    };
    Some(NodeState {
        name: node.name().to_owned(),
        addresses,
        report,
    })
}
