//! The leader's part of the Gateway API: the built-in class, the Services that hold addresses, and all statuses.
//!
//! `skiff-gateway` decides; `follow` feeds it, and this controller writes.

mod decode;
mod follow;
mod services;
mod writer;

use std::{collections::BTreeSet, sync::Arc, time::Duration};

use k8s_openapi::api::core::v1::Node;
use serde_json::json;
use skiff_gateway::{BUILT_IN_CLASS, CONTROLLER, GROUP, Kind, NodeState, Resolution, Resolutions};
use skiff_gateway_config::{REPORT_ANNOTATION, Report};

pub use self::follow::resolve_gateways;
use self::writer::Writer;
use crate::{
    Api, Config, DeleteOptions, Pool, ResourceName,
    machinery::{self, Client, Error, Object, Outcome, Queue, Worker, client::api_error},
    network::loadbalancer,
};

/// Separate keys, so that the statuses of many routes do not delay a Gateway.
const CLASS: &str = "class";
const GATEWAYS: &str = "gateways";
const ROUTES: &str = "routes";
const KEYS: [&str; 3] = [CLASS, GATEWAYS, ROUTES];
/// The pause after the Gateways' reconcile, because each new route and each node's report changes their statuses.
const GATEWAY_INTERVAL: Duration = Duration::from_millis(250);
const RETRY_DELAY: Duration = Duration::from_secs(5);

/// The version matters only for core kinds: controllers get custom resources in their storage version.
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

/// The controller.
pub struct Controller {
    client: Client,
    queue: Arc<Queue<&'static str>>,
    resolutions: Resolutions,
    pool: Option<Pool>,
    is_enabled: bool,
    gateway_writer: Writer,
    route_writer: Writer,
}

impl machinery::Controller for Controller {
    async fn run(&self, worker: &Worker) {
        let mut resolutions = self.resolutions.clone();
        let follow = async {
            while resolutions.changed().await.is_ok() {
                KEYS.into_iter().for_each(|key| self.queue.add(key));
            }
        };
        tokio::join!(
            follow,
            worker.process(
                &self.queue,
                KEYS.len(),
                || KEYS.to_vec(),
                |key| self.reconcile(key)
            )
        );
    }
}

impl Controller {
    /// Registers its listeners.
    pub fn new(client: Client, config: &Config) -> Self {
        let queue: Arc<Queue<&'static str>> = Arc::new(Queue::default());
        let q = queue.clone();
        client.caches.nodes.listen(move |old, new| {
            if old.and_then(|node| node_inputs(node)) != new.and_then(|node| node_inputs(node)) {
                q.add(GATEWAYS);
            }
        });
        let q = queue.clone();
        client.caches.services.listen(move |old, new| {
            if old
                .into_iter()
                .chain(new)
                .any(|service| services::is_managed(service))
            {
                q.add(GATEWAYS);
            }
        });
        Self {
            client,
            queue,
            resolutions: config.gateways.clone(),
            pool: config.load_balancer_pool.clone(),
            is_enabled: config.has_gateway,
            gateway_writer: Writer::default(),
            route_writer: Writer::default(),
        }
    }

    async fn reconcile(&self, key: &str) -> Outcome {
        let Some(resolution) = self.resolutions.borrow().clone() else {
            return Ok(None);
        };
        let is_done = match key {
            CLASS => resolution.has_class || self.reconcile_class().await?,
            GATEWAYS => self.reconcile_gateways(&resolution).await?,
            _ => {
                self.route_writer
                    .write(&*self.client.api, &resolution.updates)
                    .await
            }
        };
        Ok((!is_done).then_some(RETRY_DELAY))
    }

    /// Creates the built-in class, or deletes it if the component is disabled. Returns false if its CRD is not ready.
    async fn reconcile_class(&self) -> Result<bool, Error> {
        let (api, classes) = (&self.client.api, resource(Kind::GatewayClass));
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
            other => other
                .map(|()| true)
                .map_err(api_error(verb, classes, "", BUILT_IN_CLASS)),
        }
    }

    /// Returns false if something must be tried again.
    async fn reconcile_gateways(&self, resolution: &Resolution) -> Result<bool, Error> {
        let pool = self.pool.as_ref();
        let marked = services::reconcile_marker(&self.client, resolution).await;
        let released = services::release(&self.client, resolution, pool.is_some()).await;
        let nodes = self.client.caches.nodes.all();
        let nodes: Vec<_> = nodes.iter().filter_map(|node| node_state(node)).collect();
        let (now, mut updates, mut is_done) = (self.client.time().0.to_string(), Vec::new(), true);
        for gateway in resolution.gateways.iter() {
            let fault = match pool {
                Some(pool) => services::allocate(&self.client, pool, gateway).await.err(),
                None => None,
            };
            is_done &= fault.is_none();
            updates.extend(
                resolution
                    .gateway_updates(gateway, &nodes, fault.as_ref(), &now)
                    .into_iter()
                    .map(Arc::new),
            );
        }
        is_done &= self.gateway_writer.write(&*self.client.api, &updates).await;
        if !resolution.gateways.is_empty() {
            tokio::time::sleep(GATEWAY_INTERVAL).await;
        }
        marked.and(released).map(|()| is_done)
    }
}

/// Returns the report and the addresses of a node, unless it is not Ready or load balancers exclude it.
fn node_inputs(node: &Node) -> Option<(&String, Vec<&str>)> {
    Some((
        node.annotations().get(REPORT_ANNOTATION)?,
        loadbalancer::addresses(node),
    ))
    .filter(|(_, addresses)| !addresses.is_empty())
}

fn node_state(node: &Node) -> Option<NodeState> {
    let (report, addresses) = node_inputs(node)?;
    let report: Report = serde_json::from_str(report).ok()?;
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
