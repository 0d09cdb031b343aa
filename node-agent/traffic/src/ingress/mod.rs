//! The built-in Ingress controller of this node.
//!
//! ```text
//! IngressClasses, Ingresses (mirror) ─┐                ┌─► skiff-ingress ─► connector ─► pods
//! Middlewares (middlewares) ──────────┤                │
//! Services (services::subscription) ──┼─► translate ───┼─► listeners ─► annotation of the Node
//! Secrets (secrets) ──────────────────┘                └─► events
//! ```

mod annotations;
mod budget;
mod certificate;
pub(crate) mod class;
mod compiler;
mod connector;
mod external;
mod faults;
mod groups;
mod listeners;
mod middlewares;
mod patterns;
mod secrets;
mod shards;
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
use skiff_netns_proxy::{exposition::Exposition, succession};
use skiff_protocol::names::ingress::LISTENERS;
use tokio::{sync::watch, task::block_in_place, time::Instant};

pub(crate) use self::listeners::Status;
use self::{
    compiler::Compiler, connector::Connector, external::Externals, groups::Groups, listeners::Listeners,
    middlewares::Middlewares, secrets::Secrets, shards::Shards, source::Source, translate::Inputs,
};
use crate::{
    annotation,
    context::Context,
    events::Finder,
    mirror::Mirror,
    relay::ClusterDialer,
    services::{Table, subscription::Services},
};

/// How long the listeners wait for the Secrets to be read, so that no client sees the fallback certificate
/// after a restart.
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
        let routes = self.proxy().map_or_default(Proxy::report);
        json!({ "listeners": { "http": http, "https": https }, "routes": routes })
    }

    /// Returns a receiver of the listeners, which are `None` until the first routes are in place.
    pub fn listeners(&self) -> watch::Receiver<Option<Status>> {
        self.status.subscribe()
    }

    /// Returns the route metrics.
    pub fn metrics(&self) -> Exposition {
        self.proxy().map_or_default(Proxy::metrics)
    }
}

/// Starts the controller once the pod network is up.
pub(crate) fn start(context: Arc<Context>, dialer: Arc<ClusterDialer>, table: Arc<Table>, state: Arc<State>) {
    let loading = succession::loading("ingress");
    let mut status = state.status.subscribe();
    context.tasks.spawn(async move {
        let _loading = loading;
        let _ = status.wait_for(Option::is_some).await;
    });
    let settings = &context.config.ingress;
    let mut config = skiff_ingress::Config {
        access_log: settings
            .access_log
            .then(|| context.config.data_dir.join("access.log")),
        buffer_dir: context.config.data_dir.clone(),
        buffer_floor: Arc::clone(&context.config.disk_floor),
        shared_address: context.config.router,
        trusted_proxies: settings.trusted_proxies.clone(),
        proxy_protocol: settings.proxy_protocol,
        ..Default::default()
    };
    // Without the Service proxy, no port opens.
    if let Some(services) = context.proxy() {
        config.withheld = services.withheld();
    }
    if let Some(timeout) = settings.response_timeout {
        config.timeouts.response_header = timeout;
    }
    if let Some(timeout) = settings.backend_idle_timeout {
        config.timeouts.backend_idle = timeout;
    }
    let connector = Connector {
        dialer,
        runtime: succession::runtime(),
    };
    let proxy = state
        .proxy
        .get_or_init(|| Proxy::new(config, Arc::new(connector)))
        .clone();
    crate::challenges::start(&context, &proxy);
    proxy.set_fault_sink(Arc::new(faults::Events(context.node.events.clone())));
    annotation::publish(&context, state.status.subscribe(), annotation::json(LISTENERS));
    let controller = Controller {
        classes: Mirror::all(context.node.client.clone(), class::summarize),
        ingresses: Mirror::all(context.node.client.clone(), |ingress| {
            Arc::new(Source::new(ingress))
        }),
        middlewares: Middlewares::new(context.node.client.clone()),
        secrets: Secrets::new(context.node.client.clone(), &context.tasks),
        services: table.subscription.subscribe(),
        services_version: 0,
        listeners: Listeners::default(),
        compiler: Compiler::default(),
        shards: Shards::default(),
        groups: Groups::default(),
        externals: Externals::new(Arc::clone(&context)),
        changes: Changes::default(),
        has_secrets: false,
        warm_up_deadline: None,
        proxy,
        table,
        state,
        context: Arc::clone(&context),
    };
    context.tasks.spawn_until_stop(controller.run());
}

/// The inputs that have changed since they were last read.
#[derive(Default)]
struct Changes {
    classes: bool,
    ingresses: bool,
    secrets: bool,
    services: bool,
}

struct Controller {
    context: Arc<Context>,
    table: Arc<Table>,
    state: Arc<State>,
    proxy: Proxy,
    classes: Mirror<IngressClass, class::Summary>,
    ingresses: Mirror<Ingress, Arc<Source>>,
    middlewares: Middlewares,
    secrets: Secrets,
    services: watch::Receiver<Services>,
    /// The version of the Services in `groups`.
    services_version: u64,
    listeners: Listeners,
    compiler: Compiler,
    shards: Shards,
    groups: Groups,
    externals: Externals,
    changes: Changes,
    /// Whether the table has the Secrets that the listeners wait for.
    has_secrets: bool,
    /// Set while any Ingress is served.
    warm_up_deadline: Option<Instant>,
}

impl Controller {
    #[tracing::instrument(name = "ingress", skip_all)]
    async fn run(mut self) {
        loop {
            let is_warming_up = self.listeners.status == Status::default();
            let warm_up = if is_warming_up {
                self.warm_up_deadline
            } else {
                None
            };
            let wake = self
                .listeners
                .retry
                .or(warm_up)
                .map(|at| at.max(Instant::now() + MIN_TIMER));
            let is_compiling = self.compiler.is_busy();
            tokio::select! {
                () = self.changed() => {}
                () = tokio::task::yield_now(), if is_compiling => {}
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
        let needs_classes = self.classes.store.is_listed || !self.ingresses.store.objects.is_empty();
        tokio::select! {
            () = self.classes.changed(), if needs_classes => self.changes.classes = true,
            () = self.ingresses.changed() => self.changes.ingresses = true,
            () = self.middlewares.changed() => self.changes.ingresses = true,
            () = self.secrets.changed() => self.changes.secrets = true,
            Ok(()) = self.services.changed() => self.changes.services = true,
            () = self.externals.changed() => {}
        }
    }

    /// Brings the proxy up to date. Returns `None` while an input is missing, and otherwise whether the
    /// problems may have changed.
    fn configure(&mut self) -> Option<bool> {
        let ingresses = self.ingresses.store.listed()?;
        if !ingresses.is_empty() && !self.classes.store.is_listed {
            return None;
        }
        let classes = &self.classes.store.objects;
        let cluster_domain = &self.context.config.cluster_domain;
        if self.changes.ingresses || self.changes.classes || self.compiler.is_busy() {
            let mut is_served = class::served_filter(classes);
            let served = ingresses
                .values()
                .filter(|ingress| is_served(ingress.class.as_deref()));
            let served = self.middlewares.update(served.collect())?;
            let ready = block_in_place(|| self.compiler.advance(&served));
            if self.shards.assign(&Vec::from_iter(ready), cluster_domain) {
                self.secrets.request(self.shards.secrets().cloned().collect());
                self.request_services();
            }
        }
        let changes = std::mem::take(&mut self.changes);
        if changes.classes {
            self.shards.invalidate(None);
        }
        if changes.services {
            let services = {
                let services = self.services.borrow_and_update();
                self.services_version = self.table.subscription.version();
                services.clone()
            };
            for name in self.groups.observe(services) {
                self.shards.invalidate(Some(&name));
            }
        }
        let secrets = self.secrets.loaded();
        // The notification of a loaded Secret may lag, and the listeners must not open before the Secret is
        // in the table.
        let is_warming_up = self.listeners.status == Status::default();
        if changes.secrets || is_warming_up {
            self.shards.compare_secrets(&secrets);
        }
        self.has_secrets = !is_warming_up || self.shards.secrets().all(|key| secrets.contains_key(key));
        let inputs = Inputs {
            services: &self.groups.services,
            secrets: &secrets,
            classes,
            cluster_domain,
        };
        // The Service loop answers at once. Until then the old routes are better than 503.
        if self.shards.lacks_service(inputs) {
            return None;
        }
        // Large tables take a while, so `block_in_place` moves the tasks for leases and pods to another
        // thread.
        let translated = if self.shards.is_stale() {
            block_in_place(|| self.shards.translate(inputs))
        } else {
            None
        };
        let (table, has_new_groups) = translated.unzip();
        // Backends are added before their routes, and removed after them.
        let mut unused = Vec::new();
        if has_new_groups == Some(true) {
            unused = self.groups.replace(self.shards.plans());
            unused.extend(self.externals.replace(self.shards.plans()));
            self.request_services();
        }
        self.groups.apply(&self.proxy);
        let has_new_externals = self.externals.apply(&self.groups.services, &self.proxy);
        if let Some(table) = table {
            let allowed = &self.context.config.registries.services;
            let owners = self.shards.plans().flat_map(|plan| &plan.host_owners);
            let trusted = owners.filter(|(_, namespace)| allowed.has_namespace(namespace));
            self.context
                .ports
                .trust_ingress_hosts(trusted.map(|(host, _)| host.clone()).collect());
            block_in_place(|| self.proxy.set_table(table));
        }
        for name in &unused {
            self.proxy.remove_backends(name);
        }
        self.table.subscription.acknowledge(self.services_version);
        Some(has_new_groups.is_some() || has_new_externals)
    }

    fn request_services(&self) {
        let names = self.shards.services().chain(self.externals.groups.services());
        self.table.subscription.request(names.cloned().collect());
    }

    async fn reconcile(&mut self) {
        let Some(has_new_problems) = self.configure() else {
            return;
        };
        let known_errors = self.listeners.status.errors.clone();
        if self.shards.is_empty() {
            self.warm_up_deadline = None;
            self.listeners.close(&self.context).await;
        } else {
            let deadline = *self
                .warm_up_deadline
                .get_or_insert_with(|| Instant::now() + WARM_UP_TIMEOUT);
            // The deadline does not apply during a handover, because the previous agent has the Secrets and
            // serves meanwhile.
            let is_due = deadline <= Instant::now();
            let is_late = is_due && succession::phase() != succession::Phase::Loading;
            // A tenant chooses how long its name takes to resolve, so the deadline always applies to those.
            if self.has_secrets && (is_due || self.externals.groups.are_settled()) || is_late {
                self.warm_up_deadline = Some(deadline.min(Instant::now()));
                self.listeners.open(&self.context, &self.proxy).await;
            }
        }

        self.context.commit_ports().await;
        let status = &self.listeners.status;
        if self.shards.is_empty() || *status != Status::default() {
            self.state
                .status
                .send_if_modified(|known| known.replace(status.clone()) != *known);
        }
        if has_new_problems || status.errors != known_errors {
            self.report_problems();
        }
    }

    fn report_problems(&self) {
        let mut problems: BTreeSet<_> = self
            .shards
            .plans()
            .flat_map(|plan| &plan.problems)
            .cloned()
            .collect();
        problems.extend(self.externals.problems(self.shards.plans()));
        for error in &self.listeners.status.errors {
            let message = format!("a node {error} (`skiff status` names the node)");
            for ingress in self.shards.ingresses() {
                problems.insert(ingress.problem("FailedToListen", message.clone()));
            }
        }
        let finder = Finder::Shared("skiff-ingress");
        self.context.problems.set::<Ingress>("all", finder, problems);
    }
}
