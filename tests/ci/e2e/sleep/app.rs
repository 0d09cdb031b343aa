//! A web server that sleeps: the Deployment, Service and Ingress `web` in a namespace of their own.

use anyhow::Result;
use k8s_openapi::api::{
    apps::v1::Deployment,
    core::v1::{Pod, Service},
};
use kube::api::{ListParams, Patch, PatchParams};
use serde_json::{Value, json};
use skiff_tests::{Namespace, web_deployment};

use super::site::{Route, Site};
use crate::same;

pub const SLEEP_AFTER: &str = "skiff.dev/sleep-after";
pub const INGRESS_PORT: u16 = 8080;

/// Returns the state of a Service.
pub fn reason(service: &Service) -> &str {
    let mut conditions = service
        .status
        .iter()
        .flat_map(|status| status.conditions.iter().flatten());
    conditions
        .find(|one| one.type_ == "skiff.dev/Sleeping")
        .map_or("", |one| &one.reason)
}

pub struct App<'a> {
    pub site: &'a Site,
    pub ns: Namespace<'a>,
    pub deployment: Value,
    pub service: Value,
}

impl<'a> App<'a> {
    /// Prepares the manifests. The pod runs on node 1, and exits at SIGTERM, so a connection that is still
    /// sent to it breaks.
    pub fn new(site: &'a Site) -> Result<Self> {
        let mut app = Self {
            site,
            ns: site.servers[0].namespace()?,
            deployment: web_deployment("web", &site.servers[0].image("v1")?, 1),
            service: json!({"apiVersion": "v1", "kind": "Service", "metadata": {"name": "web", "annotations": {SLEEP_AFTER: "300ms"}},
                "spec": {"type": "NodePort", "selector": {"app": "web"}, "ports": [{"port": 80, "targetPort": "http"}]}}),
        };
        app.pod()["nodeSelector"] = json!({"kubernetes.io/hostname": site.nodes[1].name()});
        app.pod()["containers"][0]["command"] = json!(["sh", "-c", "trap exit TERM; serve & wait"]);
        Ok(app)
    }

    /// The pod's spec in the manifest.
    pub fn pod(&mut self) -> &mut Value {
        &mut self.deployment["spec"]["template"]["spec"]
    }

    /// Sets an annotation in the Service's manifest.
    pub fn with(mut self, annotation: &str, value: &str) -> Self {
        self.service["metadata"]["annotations"][annotation] = json!(value);
        self
    }

    /// Applies the manifests, and waits for the first sleep.
    pub fn start(self) -> Result<Self> {
        let path = json!({"path": "/", "pathType": "Prefix",
            "backend": {"service": {"name": "web", "port": {"number": self.service["spec"]["ports"][0]["port"]}}}});
        let ingress = json!({"apiVersion": "networking.k8s.io/v1", "kind": "Ingress", "metadata": {"name": "web"},
            "spec": {"rules": [{"host": self.ns.name(), "http": {"paths": [path]}}]}});
        self.ns
            .apply(&[self.deployment.clone(), self.service.clone(), ingress])?;
        self.wait_asleep().map(|()| self)
    }

    /// Changes the live pod template with a strategic merge patch.
    pub fn patch_template(&self, template: Value) -> Result<()> {
        let patch = Patch::Strategic(json!({"spec": {"template": template}}));
        self.ns.cluster().block_on(self.ns.api::<Deployment>().patch(
            "web",
            &PatchParams::default(),
            &patch,
        ))?;
        Ok(())
    }

    pub fn patch_container(&self, mut container: Value) -> Result<()> {
        container["name"] = json!("web");
        self.patch_template(json!({"spec": {"containers": [container]}}))
    }

    pub fn wait_state(&self, state: &str) -> Result<()> {
        self.ns
            .wait("web", state, |service| service.map(reason) == Some(state))
            .map(drop)
    }

    pub fn wait_replicas(&self, count: i32) -> Result<()> {
        let has_count = |one: Option<&Deployment>| one.is_some_and(|one| one.spec.replicas == Some(count));
        self.ns
            .wait("web", &format!("to have {count} replicas"), has_count)
            .map(drop)
    }

    /// Waits until the Service is asleep and its pods are gone.
    pub fn wait_asleep(&self) -> Result<()> {
        self.wait_state("Asleep")?;
        self.wait_replicas(0)?;
        let pods = self
            .ns
            .cluster()
            .block_on(self.ns.api::<Pod>().list(&ListParams::default()))?;
        pods.into_iter()
            .filter_map(|pod| pod.metadata.name)
            .try_for_each(|name| self.ns.wait_gone::<Pod>(&name))
    }

    /// Fails if the app wakes or goes to sleep during `work`, even for a moment.
    pub fn is_unmoved_by(&self, work: impl FnOnce() -> Result<()>) -> Result<()> {
        let state = || {
            anyhow::Ok((
                reason(&self.ns.get("web")?) == "Asleep",
                self.ns.get::<Deployment>("web")?.metadata.generation,
            ))
        };
        let before = state()?;
        work()?;
        same(state()?, before)
    }

    /// The route from the client pod on a node.
    pub fn by_cluster_ip(&self, node: usize) -> Result<Route<'a>> {
        Ok(Route {
            from: &self.site.pods[node],
            to: self.ns.cluster_address("web")?,
            ..self.by_port("a pod", node, 0)
        })
    }

    pub fn by_node_port(&self, node: usize) -> Result<Route<'a>> {
        Ok(self.by_port("the NodePort", node, self.ns.node_address("web")?.port()))
    }

    pub fn by_ingress(&self, node: usize) -> Route<'a> {
        self.by_port("the Ingress", node, INGRESS_PORT)
    }

    /// The route from outside to a port of a node.
    pub fn by_port(&self, name: &str, node: usize, port: u16) -> Route<'a> {
        let node = &self.site.nodes[node];
        Route {
            name: format!("{name} on {}", node.name()),
            from: &self.site.outside,
            to: (node.address(), port).into(),
            host: self.ns.name().to_owned(),
        }
    }

    /// The routes that every app has, through both nodes.
    pub fn routes(&self) -> Result<Vec<Route<'a>>> {
        let mut routes = Vec::new();
        for node in 0..2 {
            routes.extend([
                self.by_cluster_ip(node)?,
                self.by_node_port(node)?,
                self.by_ingress(node),
            ]);
        }
        Ok(routes)
    }
}
