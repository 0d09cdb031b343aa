//! The built-in Ingress controller of this node.
//!
//! ```text
//! IngressClasses, Ingresses (mirror) ─┐                ┌─► skiff-ingress ─► connector ─► pods
//! Services (services::subscription) ──┼─► translate ───┼─► listeners ─► annotation of the Node
//! Secrets (secrets) ──────────────────┘                └─► events
//! ```

mod certificate;
mod class;
mod connector;
mod listeners;
mod mirror;
mod secrets;
mod source;
#[cfg(test)]
mod tests;
mod translate;

use std::{
    collections::BTreeSet,
    sync::{Arc, OnceLock},
    time::Duration,
};

use futures::FutureExt as _;
use k8s_openapi::api::networking::v1::{Ingress, IngressClass};
use serde_json::{Value, json};
use skiff_ingress::Proxy;
use skiff_ingress_rules::class::Class;
use skiff_netns_proxy::exposition::Exposition;
use tokio::{sync::watch, time::Instant};

pub(crate) use self::listeners::Status;
use self::{
    connector::Connector,
    listeners::Listeners,
    mirror::Mirror,
    secrets::Secrets,
    source::Source,
    translate::{Plan, translate},
};
use crate::{
    context::Context,
    events::{self, Problem},
    relay::ClusterDialer,
    services::{Table, subscription::Services},
};

/// How long the listeners wait for the Secrets to be read, so that no client sees the fallback certificate after a restart.
const WARM_UP_TIMEOUT: Duration = Duration::from_secs(5);
/// Keeps an overdue timer from spinning while a reconcile waits for Services.
const MIN_TIMER: Duration = Duration::from_millis(100);
/// The most changes that one reconcile waits for.
const MAX_BATCH: usize = 256;

/// The controller's state, for reports.
#[derive(Default)]
pub(crate) struct State {
    proxy: OnceLock<Proxy>,
    /// `None` until the controller knows whether to listen.
    status: watch::Sender<Option<Status>>,
}

impl State {
    /// Returns the node's proxy, once the controller has started.
    pub fn proxy(&self) -> Option<&Proxy> {
        self.proxy.get()
    }

    /// Returns the JSON of the node's `/ingress` path.
    pub fn report(&self) -> Value {
        let Status { http, https, .. } = self.status.borrow().clone().unwrap_or_default();
        let routes = self.proxy().map(Proxy::report).unwrap_or_default();
        json!({ "listeners": { "http": http, "https": https }, "routes": routes })
    }

    /// Follows the listeners, which are `None` until the first routes are in place.
    pub fn listeners(&self) -> watch::Receiver<Option<Status>> {
        self.status.subscribe()
    }

    /// Returns the route metrics.
    pub fn metrics(&self) -> Exposition {
        self.proxy().map(Proxy::metrics).unwrap_or_default()
    }
}

/// Starts the controller once the pod network is up.
pub(crate) fn start(context: Arc<Context>, dialer: Arc<ClusterDialer>, table: Arc<Table>, state: Arc<State>) {
    let settings = &context.config.ingress;
    let mut config = skiff_ingress::Config {
        access_log: settings
            .access_log
            .then(|| context.config.data_dir.join("access.log")),
        trusted_proxies: settings.trusted_proxies.clone(),
        ..Default::default()
    };
    if let Some(timeout) = settings.response_timeout {
        config.timeouts.response_header = timeout;
    }
    let connector = Connector {
        cluster: [context.config.cluster_cidr, context.config.service_cidr],
        dialer: Arc::clone(&dialer),
        runtime: tokio::runtime::Handle::current(),
    };
    let proxy = state
        .proxy
        .get_or_init(|| Proxy::new(config, Arc::new(connector)))
        .clone();
    let problems = watch::Sender::default();
    context.tasks.spawn(events::report::<Ingress>(
        context.node.client.clone(),
        "skiff-ingress",
        problems.subscribe(),
    ));
    context
        .tasks
        .spawn(listeners::publish(Arc::clone(&context), state.status.subscribe()));
    let controller = Controller {
        classes: Mirror::new(context.node.client.clone(), class::of),
        ingresses: Mirror::new(context.node.client.clone(), Source::of),
        secrets: Secrets::new(context.node.client.clone(), &context.tasks),
        services: table.subscription.subscribe(),
        listeners: Listeners::default(),
        applied: Plan::default(),
        warm_up_deadline: None,
        problems,
        proxy,
        dialer,
        table,
        state,
        context: Arc::clone(&context),
    };
    context.tasks.spawn_until_stop(controller.run());
}

struct Controller {
    context: Arc<Context>,
    dialer: Arc<ClusterDialer>,
    table: Arc<Table>,
    state: Arc<State>,
    proxy: Proxy,
    classes: Mirror<IngressClass, Class>,
    ingresses: Mirror<Ingress, Source>,
    secrets: Secrets,
    services: watch::Receiver<Services>,
    listeners: Listeners,
    /// The proxy's current configuration.
    applied: Plan,
    /// Set while any Ingress is served.
    warm_up_deadline: Option<Instant>,
    problems: watch::Sender<BTreeSet<Problem>>,
}

impl Controller {
    async fn run(mut self) {
        loop {
            let warm_up = self
                .warm_up_deadline
                .filter(|_| self.listeners.status == Status::default());
            let wake = self
                .listeners
                .retry
                .or(warm_up)
                .map(|at| at.max(Instant::now() + MIN_TIMER));
            tokio::select! {
                () = self.changed() => {}
                () = tokio::time::sleep_until(wake.unwrap_or_else(Instant::now)), if wake.is_some() => {}
            }
            // Changes that have already arrived share one translation.
            for _ in 0..MAX_BATCH {
                if self.changed().now_or_never().is_none() {
                    break;
                }
            }
            self.reconcile().await;
        }
    }

    /// Returns when any input has changed. Cancel-safe.
    async fn changed(&mut self) {
        // A cluster that has never had an Ingress needs no watch of the classes.
        let needs_classes = self.classes.objects.is_some()
            || self.ingresses.objects.as_ref().is_some_and(|all| !all.is_empty());
        tokio::select! {
            () = self.classes.changed(), if needs_classes => {}
            () = self.ingresses.changed() => {}
            () = self.secrets.changed() => {}
            Ok(()) = self.services.changed() => {}
        }
    }

    async fn reconcile(&mut self) {
        let mut served: Vec<&Source> = match (&self.ingresses.objects, &self.classes.objects) {
            (Some(ingresses), Some(classes)) => ingresses
                .values()
                .filter(|ingress| class::is_served(ingress.class.as_deref(), classes))
                .collect(),
            (Some(ingresses), None) if ingresses.is_empty() => Vec::new(),
            _ => return,
        };
        served.sort_by_key(|ingress| ingress.seniority());

        let secrets = served
            .iter()
            .flat_map(|ingress| ingress.secrets().map(|(name, _)| ingress.qualify(name)));
        self.secrets.request(secrets.collect());
        let wanted: BTreeSet<String> = served.iter().flat_map(|ingress| ingress.services()).collect();
        let services = self.services.borrow_and_update().clone();
        let has_services = wanted.iter().all(|name| services.contains_key(name));
        self.table.subscription.request(wanted);
        // The Service loop answers at once. Until then the old routes are better than 503.
        if !has_services {
            return;
        }

        let is_complete = self.secrets.is_complete();
        let mut plan = translate(&served, &services, &self.secrets.loaded());
        plan.bridge_certificates(&self.applied);
        apply(&self.proxy, &self.dialer, &self.applied, &plan);
        if served.is_empty() {
            self.warm_up_deadline = None;
            self.listeners.close();
        } else {
            let deadline = *self
                .warm_up_deadline
                .get_or_insert_with(|| Instant::now() + WARM_UP_TIMEOUT);
            if is_complete || deadline <= Instant::now() {
                self.warm_up_deadline = Some(deadline.min(Instant::now()));
                self.listeners.open(&self.context, &self.proxy).await;
            }
        }

        let status = &self.listeners.status;
        for error in &status.errors {
            let message = format!("a node {error} (`skiff status` names the node)");
            plan.problems.extend(
                served
                    .iter()
                    .map(|ingress| ingress.problem("FailedToListen", message.clone())),
            );
        }
        if served.is_empty() || *status != Status::default() {
            self.state
                .status
                .send_if_modified(|known| known.replace(status.clone()) != *known);
        }
        if plan.problems != self.applied.problems {
            self.problems.send_replace(plan.problems.clone());
        }
        self.applied = plan;
    }
}

/// Applies the differences between two plans to the proxy. Backends are added before their routes, and removed after them.
fn apply(proxy: &Proxy, dialer: &ClusterDialer, old: &Plan, new: &Plan) {
    if old.groups != new.groups {
        let backends = new.groups.values().flat_map(|group| &group.backends);
        dialer.set_ingress_backends(backends.map(|backend| backend.address).collect());
    }
    for (name, group) in &new.groups {
        if old.groups.get(name) != Some(group) {
            proxy.set_backends(name, group.clone());
        }
    }
    if old.table != new.table {
        proxy.set_table(new.table.clone());
    }
    for name in old.groups.keys().filter(|name| !new.groups.contains_key(*name)) {
        proxy.remove_backends(name);
    }
}
