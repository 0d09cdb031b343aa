//! Serves Gateways on this node. A server has resolved them already (`skiff_protocol::gateway`).
//!
//! ```text
//! server ─► stream ─► tables (translate, tls) ─┬─► skiff-ingress (HTTP, TLS, TCP)
//! Services (services::subscription) ─► backends ┴─► sockets ─► the Service proxy (UDP), annotation of the Node
//! ```
//!
//! The node opens the stream when it sees the headless Service `kube-system/skiff-gateway`, which the leader
//! keeps while there are Gateways. It keeps its configuration while no server answers. The annotation lists
//! the open and failed sockets, and a listener is `Programmed` once a ready node has its socket.

mod backends;
mod compiler;
#[cfg(test)]
mod growth;
mod sockets;
mod stream;
mod tables;
mod tls;
mod translate;
mod udp;

use std::{sync::Arc, time::Duration};

use futures::StreamExt as _;
use skiff_ingress::Proxy;
use skiff_netns_proxy::succession::{self, Loading, Phase};
use skiff_protocol::gateway::{REPORT_ANNOTATION, Report};
use tokio::{sync::watch, task::block_in_place, time::Instant};

use self::{backends::Backends, sockets::Sockets, tables::Tables};
use crate::{annotation, context::Context, ingress, services};

/// How long the Ingress waits for the Gateways' routes. Inherited sockets are closed after 10 s.
const WARM_UP_TIMEOUT: Duration = Duration::from_secs(5);

/// The time without a configuration after which the previous agent's report is withdrawn as stale.
const REPORT_TIMEOUT: Duration = Duration::from_secs(10);

/// Starts the Gateway controller, which is idle until the cluster has a Gateway. Call it after the Ingress
/// controller has started.
pub(crate) fn start(context: &Arc<Context>, services: Arc<services::Table>, ingress: &ingress::State) {
    let Some(proxy) = ingress.proxy().cloned() else {
        return;
    };
    let report = watch::Sender::default();
    annotation::publish(context, report.subscribe(), annotation::json(REPORT_ANNOTATION));
    let controller = Controller {
        context: Arc::clone(context),
        backends: Backends::new(Arc::clone(&services), proxy.clone()),
        tables: Tables::default(),
        sockets: Sockets::default(),
        ingress: ingress.listeners(),
        loading: Some(succession::loading("gateway")),
        services,
        proxy,
        report,
    };
    context.tasks.spawn_until_stop(controller.run());
}

struct Controller {
    context: Arc<Context>,
    services: Arc<services::Table>,
    proxy: Proxy,
    backends: Backends,
    tables: Tables,
    sockets: Sockets,
    /// The Ingress's listeners; `None` until the Ingress has its routes and ports.
    ingress: watch::Receiver<Option<ingress::Status>>,
    report: watch::Sender<Option<Report>>,
    loading: Option<Loading>,
}

impl Controller {
    #[tracing::instrument(name = "gateways", skip_all)]
    async fn run(mut self) {
        let loaded = self.context.http_ports.gateways_loaded.clone();
        let mut has_gateways = self.services.has_gateways.subscribe();
        if has_gateways
            .wait_for(Option::is_some)
            .await
            .is_ok_and(|has| *has == Some(false))
        {
            loaded.cancel();
            sockets::release_remembered(&self.context).await;
            self.publish(Report::default());
            let _ = has_gateways.wait_for(|has| *has == Some(true)).await;
        }
        let mut batches = stream::follow(self.context.node.client.clone());
        let mut is_configured = false;
        let mut report_expires = std::pin::pin!(async {
            succession::reached(Phase::Serving).await;
            tokio::time::sleep(REPORT_TIMEOUT).await;
        });
        loop {
            let retry = self.sockets.retry;
            tokio::select! {
                Some(batch) = batches.next() => {
                    self.apply(batch).await;
                    is_configured = true;
                }
                () = tokio::task::yield_now(), if self.tables.is_busy() => self.apply(stream::Batch::default()).await,
                () = self.backends.follow(), if is_configured => {}
                Ok(()) = self.ingress.changed(), if is_configured => {}
                () = tokio::time::sleep_until(retry.unwrap_or_else(Instant::now)), if retry.is_some() => {}
                () = tokio::time::sleep(WARM_UP_TIMEOUT), if !loaded.is_cancelled() => {}
                () = &mut report_expires, if self.loading.is_some() => self.publish(Report::default()),
            }
            loaded.cancel();
            // Clients of the Ingress may be queued on a shared port, so ports open only once the Ingress has
            // its routes too.
            if is_configured && self.ingress.borrow().is_some() {
                let report = self
                    .sockets
                    .reconcile(&self.context, &self.proxy, &self.tables, &self.backends)
                    .await;
                self.publish(report);
            }
        }
    }

    /// Applies a batch. Backends are added before their routes, and removed after them.
    async fn apply(&mut self, batch: stream::Batch) {
        // Large tables take a while, so `block_in_place` moves the tasks for leases and pods to another
        // thread.
        let has_new_sites =
            block_in_place(|| self.tables.update(batch, &self.proxy, &mut self.backends.uses));
        self.backends.add_used().await;
        block_in_place(|| self.tables.publish());
        if has_new_sites {
            self.proxy.set_sites(self.tables.sites());
        }
        self.backends.remove_unused();
    }

    fn publish(&mut self, report: Report) {
        self.report
            .send_if_modified(|known| known.replace(report) != *known);
        self.loading = None;
    }
}
