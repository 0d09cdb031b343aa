//! Configures the tunnel and the relay from the other nodes' Node objects, and publishes this node's
//! endpoints in its own.
//!
//! A single-node cluster opens no listener and creates no device.

mod carry;
mod key;
mod ranges;
mod roster;

use std::{
    net::{IpAddr, Ipv4Addr, SocketAddr},
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};

use anyhow::Context as _;
use futures::StreamExt as _;
use k8s_openapi::api::core::v1::Node;
use kube::{
    Api,
    api::{Patch, PatchParams},
    runtime::watcher,
};
use serde_json::json;
use skiff_netns_proxy::{
    dns::Dns,
    netns::Locality,
    succession::{self, Task, sockets},
};
use skiff_node_client::retry;
use skiff_pod_network::{HostAddresses, PodNetwork, TunnelKind};
use skiff_protocol::names::{
    peer::{RELAY_ENDPOINT, TUNNEL_ENDPOINT, TUNNEL_KEY},
    pki::NODE_KEY,
};
use tokio::sync::{oneshot, watch};
use tracing::{info, warn};

use self::{key::Key, roster::Roster};
use crate::{context::Context, relay::ClusterDialer, status::NetworkStatus};

/// The file of the tunnel's key and port, in the data directory.
const KEY_FILE: &str = "tunnel.json";

/// The interval between checks of the host's address. A check sends no packet.
const ADDRESS_CHECK_INTERVAL: Duration = Duration::from_secs(2);
/// Pause between two checks of the path MTUs. A peer with a smaller MTU drops large packets until the next
/// one.
const MTU_CHECK: Duration = Duration::from_secs(10);
/// Each check visits every node, so large clusters pause this long per node, up to [`MAX_MTU_CHECK`].
const MTU_CHECK_PER_NODE: Duration = Duration::from_millis(500);
const MAX_MTU_CHECK: Duration = Duration::from_secs(60);
const RANGES_TIMEOUT: Duration = Duration::from_secs(3);
/// The longest pause after a failure.
const MAX_RETRY_DELAY: Duration = Duration::from_secs(5);
/// A reconfiguration visits every node, so the next one waits this long per node, and changes meanwhile are
/// applied together.
const COOLDOWN_PER_NODE: Duration = Duration::from_micros(500);

/// The tunnel and the relay, once they listen for other nodes.
struct Listeners {
    key: Key,
    relay_port: u16,
    _relay: [Task; 3],
}

/// Follows the other nodes forever. `tried` is dropped after the first attempt to configure the peers,
/// whether or not it succeeds.
#[tracing::instrument(name = "peers", skip_all)]
pub(crate) async fn follow(
    context: Arc<Context>,
    network: Arc<PodNetwork>,
    dialer: Arc<ClusterDialer>,
    dns: Arc<Dns>,
    state: watch::Sender<NetworkStatus>,
    tried: oneshot::Sender<()>,
) {
    let mut tried = Some(tried);
    let mut loading = Some(succession::loading("peers"));
    let api: Api<Node> = Api::all(context.node.client.clone());
    let mut nodes = retry::watch(api, watcher::Config::default());
    let mut roster = Roster::new(&context.node.name);
    let mut open: Option<Listeners> = None;
    let mut renewals = context.node.renewals.clone();
    let mut streams = carry::Streams::default();
    let mut address_checks = tokio::time::interval(ADDRESS_CHECK_INTERVAL);
    address_checks.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
    let mut mtu_checks = tokio::time::interval(MTU_CHECK);
    mtu_checks.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
    // `due` is the time of the next reconfiguration, after a change or a failure.
    let mut due = None;
    let mut names_are_stale = false;
    // Only the first list of Nodes may cause the first configuration, because clients wait for it.
    let mut machine = context.machine_addresses();
    let mut cooldown_end = tokio::time::Instant::now();
    let mut backoff = retry::backoff(MAX_RETRY_DELAY);
    loop {
        tokio::select! {
            Some(mut event) = nodes.next() => {
                if let Some(aliases) = context.config.aliases {
                    roster::use_real_addresses(&mut event, aliases);
                }
                if roster.apply(event) {
                    context.node.node_count.send_replace(roster.size());
                    names_are_stale = true;
                    due.get_or_insert(cooldown_end);
                }
            },
            Ok(()) = renewals.changed() => {
                if let Err(error) = renew_dialer(&context, &dialer) {
                    warn!(error = format!("{error:#}"), "failed to update the tunnel and relay to peer nodes");
                }
            },
            _ = address_checks.tick() => {
                streams.reconcile(&context, &network);
                if open.is_some() {
                    publish_status(&state, &network, &dialer);
                }
                let has_moved = context.node.refresh_addresses();
                if context.machine_addresses() != machine {
                    names_are_stale = true;
                    due.get_or_insert(cooldown_end);
                }
                if !has_moved {
                    continue;
                }
                info!(address = %context.node.host_ip(), "the host's address has changed");
                network.handshake_peers();
                state.send_modify(|state| state.address = Some(context.node.host_ip()));
                due = Some(tokio::time::Instant::now());
            },
            _ = mtu_checks.tick(), if open.is_some() => {
                mtu_checks.reset_after((MTU_CHECK_PER_NODE * roster.size()).clamp(MTU_CHECK, MAX_MTU_CHECK));
                due.get_or_insert_with(tokio::time::Instant::now);
            },
            () = tokio::time::sleep_until(due.unwrap_or_else(tokio::time::Instant::now)), if due.is_some() => {
                due = None;
                let _tried = tried.take();
                if std::mem::take(&mut names_are_stale) {
                    machine = context.machine_addresses();
                    dns.set_nodes(&machine, roster.names());
                    context.nodes.send_replace(Some(roster.known_nodes()));
                }
                // The peers in known ranges are set even if the API does not answer.
                let ranges = tokio::time::timeout(RANGES_TIMEOUT, ranges::read(&context, &network, &roster)).await;
                let mut outcome = match ranges.context("read the cluster's pod ranges") {
                    Ok(Ok(ranges)) => ranges::apply(&network, ranges).await,
                    Ok(Err(error)) | Err(error) => Err(error),
                };
                // The tunnel listens on all addresses, and other Nodes of a cluster that is off the network
                // can only be stale.
                if !roster.is_alone() && !context.config.loopback.is_local_only || open.is_some() {
                    outcome = outcome.and(configure_peers(&context, &network, &dialer, &roster, &mut open).await);
                }
                cooldown_end = tokio::time::Instant::now() + COOLDOWN_PER_NODE * roster.size();
                if let Err(error) = outcome {
                    let message = format!("{error:#}");
                    warn!(error = message, "failed to configure the tunnel and relay to peer nodes");
                    state.send_modify(|state| state.tunnel = Some(Err(message)));
                    due = Some(tokio::time::Instant::now() + backoff.next_jittered());
                } else {
                    backoff.reset();
                    drop(loading.take());
                    state.send_if_modified(|state| state.tunnel.take_if(|tunnel| tunnel.is_err()).is_some());
                    if open.is_some() {
                        publish_status(&state, &network, &dialer);
                    }
                }
            }
        }
    }
}

/// Publishes the state of the paths to other nodes for the Node's condition, unless the condition holds an
/// error.
fn publish_status(state: &watch::Sender<NetworkStatus>, network: &PodNetwork, dialer: &ClusterDialer) {
    let mut text = describe(network);
    text.push_str(&describe_fallback(
        "UDP",
        "a server relays the packets",
        network.carried_peers(),
    ));
    text.push_str(&describe_fallback(
        "TCP",
        "connections take the tunnel",
        dialer.unreached(),
    ));
    let incompatible = dialer.incompatible().join(", ");
    if !incompatible.is_empty() {
        text.push_str(&format!(
            "; no common relay protocol version with {incompatible}: connections take the tunnel until the older skiff is upgraded"
        ));
    }
    state.send_if_modified(|state| {
        let new = Some(Ok(text));
        let changed = state.tunnel != new && !matches!(state.tunnel, Some(Err(_)));
        if changed {
            state.tunnel = new;
        }
        changed
    });
}

/// Describes the tunnel for the Node's condition. The text has no count of peers, or each join would make
/// every node write its status.
fn describe(network: &PodNetwork) -> String {
    let device = match network.tunnel_kind() {
        Some(TunnelKind::Tun) => "a TUN device".to_owned(),
        Some(TunnelKind::Veth(reason)) => format!("a veth pair and a packet socket ({reason})"),
        None => "nothing yet".to_owned(),
    };
    format!("WireGuard tunnel to other nodes by {device}")
}

/// Describes the fallback for the nodes that a protocol does not reach; empty if there are none.
fn describe_fallback(protocol: &str, fallback: &str, mut nodes: Vec<String>) -> String {
    if nodes.is_empty() {
        return String::new();
    }
    nodes.sort();
    let nodes = nodes.join(", ");
    format!("; {protocol} does not get through to {nodes}: {fallback}")
}

fn renew_dialer(context: &Context, dialer: &ClusterDialer) -> anyhow::Result<()> {
    let kubeconfig =
        kube::config::Kubeconfig::read_from(context.node.kubeconfig()).context("read the kubeconfig")?;
    dialer.renew(&kubeconfig)
}

async fn configure_peers(
    context: &Context,
    network: &Arc<PodNetwork>,
    dialer: &Arc<ClusterDialer>,
    roster: &Roster,
    open: &mut Option<Listeners>,
) -> anyhow::Result<()> {
    // The keys are set before the relay listens, because it refuses peers whose key it does not know.
    dialer.keys.set(roster.node_keys());
    let opened = match open {
        Some(opened) => opened,
        None => open.insert(open_listeners(context, network, dialer).await?),
    };
    let own = context.node.published_ip();
    let wanted = [
        // A restored Node may name an earlier key, for which peers would refuse this node.
        (NODE_KEY, context.node.key().to_owned()),
        (TUNNEL_KEY, opened.key.public_text()),
        (TUNNEL_ENDPOINT, SocketAddr::new(own, opened.key.port).to_string()),
        (
            RELAY_ENDPOINT,
            SocketAddr::new(own, opened.relay_port).to_string(),
        ),
    ];
    if !roster.has_own_annotations(&wanted) {
        let annotations: std::collections::BTreeMap<_, _> = wanted.into_iter().collect();
        let body = json!({ "metadata": { "annotations": annotations } });
        Api::<Node>::all(context.node.client.clone())
            .patch(&context.node.name, &PatchParams::default(), &Patch::Merge(body))
            .await
            .context("publish this node's tunnel endpoints")?;
    }
    network
        .set_host_addresses(HostAddresses::Nodes, roster.addresses())
        .await;
    let peers = roster.peers();
    network
        .set_peers(&peers)
        .await
        .context("configure the tunnel's peers")?;
    dialer
        .set_peers(&roster.relay_peers())
        .context("configure the relay's peers")
}

/// Returns the port that the tunnel and the relay try first.
pub(crate) fn port(data_dir: &Path) -> u16 {
    Key::port_in(&data_dir.join(KEY_FILE))
}

/// Opens the tunnel and the relay, on their previous ports if those are free.
async fn open_listeners(
    context: &Context,
    network: &Arc<PodNetwork>,
    dialer: &Arc<ClusterDialer>,
) -> anyhow::Result<Listeners> {
    let file: PathBuf = context.config.data_dir.join(KEY_FILE);
    let mut key = Key::load_or_generate(&file).with_context(|| format!("the tunnel's key {file:?}"))?;
    let port = key.port;
    let host = network.host();
    let bind = |port| sockets::udp_socket(&host, (Ipv4Addr::UNSPECIFIED, port).into(), Locality::Assigned);
    let socket = match bind(port).await {
        Ok(socket) => socket,
        Err(error) => {
            tracing::debug!(%error, port, "cannot bind the tunnel's port; choosing another");
            bind(0).await.context("a UDP socket for the tunnel")?
        }
    };
    socket.set_nonblocking(false).context("the tunnel's socket")?;
    let bound = socket.local_addr().context("the tunnel's port")?.port();
    if bound != key.port {
        key.port = bound;
        key.save(&file)
            .with_context(|| format!("the tunnel's key {file:?}"))?;
    }
    let towards = match context.node.server_address().await {
        Some(IpAddr::V4(address)) => address,
        _ => Ipv4Addr::LOCALHOST,
    };
    network
        .open_tunnel(socket, key.secret, towards)
        .await
        .context("the tunnel")?;
    let datagrams = dialer.serve_datagrams().await.context("the relay's UDP port")?;
    let in_tunnel = dialer
        .serve_in_tunnel()
        .await
        .context("the relay's port in the tunnel")?;
    let (relay_port, relay) = dialer.serve(key.port).await.context("the relay's port")?;
    info!(port = key.port, relay_port, kind = ?network.tunnel_kind(), "listening for peer nodes");
    Ok(Listeners {
        key,
        relay_port,
        _relay: [relay, in_tunnel, datagrams],
    })
}
