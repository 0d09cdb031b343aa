//! Brings up the pod network, the Service proxy, DNS, the paths to other nodes, the Ingress and Gateways, in
//! that order.

use std::{
    net::{IpAddr, SocketAddr},
    path::Path,
    sync::Arc,
    time::Duration,
};

use anyhow::Context as _;
use skiff_netns_proxy::{Handover, Proxy, dns, succession};
use skiff_pod_network::PodNetwork;
use skiff_support::Backoff;
use tokio::sync::{oneshot, watch};
use tracing::{info, warn};

use crate::{
    context::Context, custom_dns, gateway, ingress, peers, pod_network, relay::ClusterDialer, services,
    sleep, status::NetworkStatus,
};

/// How long Services wait for the paths to other nodes.
const PEERS_TIMEOUT: Duration = Duration::from_secs(5);

/// Starts the network, the proxy and DNS, after which the node is ready. Starts Services last, then reports
/// changes of egress.
#[tracing::instrument(name = "pod network", skip_all)]
pub(crate) async fn run(
    context: Arc<Context>,
    state: watch::Sender<NetworkStatus>,
    proxy_up: watch::Sender<Option<services::Outputs>>,
    mut handover: Handover,
    services: Arc<services::Table>,
    ingress: Arc<ingress::State>,
) {
    // This guard also keeps the process loading while the other parts start.
    let loading = succession::loading("pods");
    let mut backoff = Backoff::new(Duration::from_millis(200), Duration::from_secs(30));
    loop {
        match try_bring_up(&context, &state, &mut handover).await {
            Ok((outputs, dialer, peers)) => {
                let mut egress = context.network().await.egress_status();
                state.send_modify(|state| {
                    state.network = Ok(());
                    state.egress = Some(egress.borrow_and_update().clone());
                });
                info!("pod network is up");
                // Clients queued on an inherited listener may need backends on other nodes.
                let _ = tokio::time::timeout(PEERS_TIMEOUT, peers).await;
                context.tasks.spawn_until_stop(sleep::demands::run(
                    Arc::clone(&outputs.proxy),
                    context.node.client.clone(),
                ));
                let _ = proxy_up.send(Some(outputs));
                ingress::start(
                    Arc::clone(&context),
                    dialer,
                    Arc::clone(&services),
                    Arc::clone(&ingress),
                );
                gateway::start(&context, services, &ingress);
                let network = context.network().await;
                context.tasks.spawn(async move {
                    network.pods_attached().await;
                    drop(loading);
                });
                while egress.changed().await.is_ok() {
                    state.send_modify(|state| state.egress = Some(egress.borrow_and_update().clone()));
                }
                return;
            }
            Err(error) => {
                let message = format!("{error:#}");
                warn!(error = message, "failed to bring up the pod network");
                state.send_modify(|state| state.network = Err(message));
                tokio::time::sleep(backoff.next_delay()).await;
            }
        }
    }
}

/// Returns the names of the pods and commands that have an entry in the run directory.
fn address_holders(run_dir: &Path) -> anyhow::Result<Vec<String>> {
    let mut names = Vec::new();
    for dir in ["pods", crate::COMMANDS_DIR].map(|name| run_dir.join(name)) {
        for path in skiff_support::absence::list(&dir).with_context(|| format!("list {dir:?}"))? {
            names.extend(path.file_name().map(|name| name.to_string_lossy().into_owned()));
        }
    }
    Ok(names)
}

async fn try_bring_up(
    context: &Arc<Context>,
    state: &watch::Sender<NetworkStatus>,
    handover: &mut Handover,
) -> anyhow::Result<(services::Outputs, Arc<ClusterDialer>, oneshot::Receiver<()>)> {
    let wanted = pod_network::settings(context).await?;
    let network = match context.network_now() {
        Some(network) => network,
        None => {
            let network = PodNetwork::start(wanted).await.context("pod network")?;
            // Frees the addresses of pods and commands that have no entry left. This precedes publishing the
            // network, so that no new pod has an address yet.
            let known = address_holders(&context.config.run_dir)?;
            network
                .retain(&known)
                .await
                .context("restore the addresses of existing pods")?;
            network
        }
    };
    let kubeconfig = kube::config::Kubeconfig::read_from(context.node.kubeconfig())
        .with_context(|| format!("read kubeconfig {:?}", context.node.kubeconfig()))?;
    let dialer = Arc::new(
        ClusterDialer::new(
            Arc::clone(&network),
            &kubeconfig,
            Arc::clone(&context.node.transfers),
        )
        .context("set up the tunnel and relay to peer nodes")?,
    );
    context.node.transfers.set_dialer(Arc::downgrade(&dialer) as _);
    let proxy = match context.proxy() {
        Some(proxy) => proxy,
        None => {
            let translation = if context.config.userspace_proxy {
                None
            } else {
                network.translation()
            };
            let proxy = Proxy::start(skiff_netns_proxy::Config {
                node: network.node(),
                host: network.host(),
                dialer: Arc::clone(&dialer) as Arc<dyn skiff_netns_proxy::Dialer>,
                translator: translation.map(|translation| translation as _),
                handover: std::mem::take(handover),
            })
            .context("start the Service proxy")?;
            proxy.set_lock_file(context.config.run_dir.join("services.lock"));
            proxy.set_guard(Arc::clone(&context.ports) as _);
            context.proxy.get_or_init(|| Arc::new(proxy))
        }
    };
    network.set_predialer(proxy.predialer());
    let listen = SocketAddr::new(IpAddr::V4(context.config.cluster_dns), 53);
    let dns = dns::Dns::start(dns::Config {
        domain: context.config.cluster_domain.clone(),
        listen,
        node: network.node(),
        upstream: network.host(),
        resolv_conf: context.config.resolv_conf.path().to_owned(),
    })
    .await
    .with_context(|| format!("cluster DNS on {listen}"))?;
    if context.config.aliases.is_some() {
        // The name servers of a kind node are the switch's, which have a cache. A second one would hide a
        // container whose name was unknown or another host's a moment ago.
        dns.stop_caching();
    }
    let dns = Arc::new(dns);
    custom_dns::start(context, &network, Arc::clone(&dns));
    context.network.send_replace(Some(Arc::clone(&network)));
    let (tried, peers) = oneshot::channel();
    context.tasks.spawn(peers::follow(
        Arc::clone(context),
        network,
        Arc::clone(&dialer),
        Arc::clone(&dns),
        state.clone(),
        tried,
    ));
    let outputs = services::Outputs {
        proxy: Arc::clone(proxy),
        dns,
    };
    Ok((outputs, dialer, peers))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pods_that_cannot_be_listed_do_not_count_as_gone() {
        let run = tempfile::tempdir().unwrap();
        let pods = run.path().join("pods");
        assert!(address_holders(run.path()).unwrap().is_empty());
        std::fs::create_dir_all(pods.join("uid")).unwrap();
        assert_eq!(address_holders(run.path()).unwrap(), ["uid"]);
        std::fs::rename(&pods, run.path().join("moved")).unwrap();
        std::os::unix::fs::symlink(&pods, &pods).unwrap();
        address_holders(run.path()).unwrap_err();
    }
}
