//! The pod network with real namespaces: pods are network namespaces without processes.

mod denials;
mod dual;
mod egress;
mod firewall;
mod harness;
mod hold;
mod host;
mod names;
mod ownership;
mod pods;
mod services;
mod sleep;
mod translated;
mod wide_rules;

use std::{
    io::{self, Read as _, Write as _},
    net::{IpAddr, Ipv4Addr, SocketAddr},
    os::fd::AsFd,
    path::Path,
    process::ExitCode,
    sync::Arc,
    time::{Duration, Instant},
};

use anyhow::{Context, Result, ensure};
use harness::{Need, Test};
use skiff_netns_proxy::{
    self as proxy, Backend, Port, Protocol, Proxy, Service,
    dns::{Dns, ServiceRecord},
    netns::Namespace,
};
use skiff_pod_network::{Config, EgressMode, PodNetwork};
use tempfile::TempDir;
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::{TcpListener, TcpStream, UdpSocket},
    task::JoinHandle,
    time::timeout,
};

/// The timeout, on a busy machine, for something that is immediate on an idle one.
const SOON: Duration = Duration::from_secs(10);

macro_rules! tests {
    ($($module:ident: $($name:ident $(needs $need:ident)?),*;)*) => {
        &[$($(Test {
            name: stringify!($name),
            need: tests!(@need $($need)?),
            body: || Box::pin($module::$name()),
        }),*),*]
    };
    (@need) => { Need::Nothing };
    (@need $need:ident) => { Need::$need };
}

fn main() -> ExitCode {
    harness::run(tests! {
        wide_rules: wide_rules_are_staged_once_and_outlast_the_changes_of_others;
        pods:
            segments_are_large_while_all_they_reach_is_this_node,
            packets_fit_the_way_to_where_another_node_was_heard_of,
            a_pod_cannot_send_from_an_address_that_is_not_its_own,
            attaching_is_quick_and_detaching_leaves_no_interface,
            a_restarted_agent_finds_pods_and_node_namespace_again,
            a_restarted_agent_begins_with_the_rules_there_were,
            a_policy_may_have_hundreds_of_rules,
            destroying_leaves_nothing_behind,
            an_idle_node_uses_no_cpu_time;
        ownership:
            a_sidecars_redirect_gets_every_client_with_its_address needs Nft,
            a_pod_with_a_vpn_as_its_default_route_answers_node_ports,
            a_pods_own_changes_outlast_a_restart_and_a_new_mtu;
        services:
            pods_reach_each_other_and_a_service_of_theirs,
            a_node_port_is_served_in_the_host_namespace,
            a_pod_behind_a_service_sees_its_clients_address,
            udp_services_answer_from_the_service_address,
            a_service_without_backends_is_refused_at_once;
        translated:
            the_kernel_carries_what_pods_of_the_node_have_between_them needs Nft,
            a_connection_the_kernel_gave_to_the_wrong_backend_gets_another_one,
            services_go_on_until_the_next_agent_knows_them_all,
            backends_that_keep_silent_or_reset_lose_their_slots,
            who_has_fewer_connections_gets_more_of_the_new_ones,
            datagrams_the_kernel_carries_go_on_elsewhere_when_nobody_listens,
            datagrams_for_a_service_come_to_another_node_from_their_own_pod,
            a_client_that_does_not_wait_for_its_answer_is_no_failure,
            what_a_policy_forbids_is_refused_at_once_by_services_too;
        egress:
            outbound_tcp_and_udp_leave_through_sockets_of_the_host,
            outbound_datagrams_of_one_socket_keep_one_port,
            echo_requests_are_answered_by_the_far_side_and_nobody_else,
            a_flood_of_outbound_datagrams_from_one_pod_leaves_room_for_others,
            connections_of_one_pod_that_nobody_takes_leave_room_for_others,
            pods_are_kept_from_the_hosts_loopback_and_that_of_others,
            as_root_the_kernel_masquerades_and_leaves_the_host_as_it_was needs RootAndNft,
            pasta_carries_what_leaves_and_is_started_again needs Pasta;
        firewall:
            as_root_a_firewall_of_any_family_is_found_at_the_start needs RootAndNft,
            as_root_egress_moves_to_sockets_when_a_firewall_starts needs RootAndNft,
            as_root_egress_moves_to_sockets_when_iptables_legacy_is_used needs Root,
            as_root_demanded_masquerading_outlives_a_flush_and_reports_a_firewall needs RootAndNft;
        hold:
            connect_fails_when_a_policy_or_every_backend_refuses,
            connect_is_retried_on_other_backends_before_it_succeeds,
            outbound_connect_fails_as_the_hosts_does,
            host_listeners_refuse_pods_with_egress_by_sockets,
            as_root_host_listeners_refuse_pods_with_masquerading needs Root,
            host_listeners_refuse_pods_with_pasta needs Pasta,
            a_burst_of_connects_needs_no_retransmission,
            a_connection_that_its_client_never_completes_is_closed,
            an_inherited_listener_accepts_no_pod_before_its_service_is_known;
        denials:
            policies_apply_to_cluster_dns_once_it_is_among_the_rules,
            a_denied_connection_counts_as_failed_on_every_path,
            a_flow_that_another_node_denies_counts_as_failed,
            an_outside_client_is_not_the_pod_or_node_whose_address_it_has,
            as_root_an_outside_client_is_not_the_pod_or_node_whose_address_it_has needs Root,
            as_root_the_host_forwards_no_ipv6_packet_that_has_its_own_address needs RootAndNft;
        sleep:
            a_syn_is_held_until_a_backend_listens,
            a_draining_agent_can_pass_a_request_on,
            translated_connections_count_unless_excluded_or_denied needs Nft;
        host:
            as_root_processes_of_the_host_reach_pods_and_services needs Root,
            as_root_processes_of_the_host_reach_pods_of_other_nodes needs Root,
            as_root_an_added_range_is_routed_until_it_is_removed needs Root,
            as_root_a_route_that_the_host_has_is_left_alone needs Root,
            as_root_nobody_else_comes_in_or_out_by_the_way_of_the_host needs Root;
        names:
            cluster_names_resolve_from_a_pod,
            names_of_the_world_are_asked_of_the_hosts_name_servers,
            a_link_local_name_server_is_asked_by_its_interface;
        dual:
            a_pods_sysctls_for_interfaces_apply_to_its_own,
            pods_reach_each_other_and_a_service_in_both_families,
            a_pod_has_no_other_ipv6_address_than_its_own,
            outbound_ipv6_is_carried_by_sockets_as_soon_as_the_host_has_a_way,
            as_root_outbound_ipv6_is_carried_by_sockets_too needs Root,
            as_root_processes_of_the_host_reach_pods_in_both_families needs Root;
    })
}

fn config(dir: &Path) -> Config {
    Config {
        dir: dir.to_owned(),
        cluster_cidr: "10.42.0.0/16".parse().unwrap(),
        pod_cidr: "10.42.3.0/24".parse().unwrap(),
        service_cidr: "10.43.0.0/16".parse().unwrap(),
        rootless: true,
        egress: None,
        machine: skiff_pod_network::MachineAccess::default(),
    }
}

/// A network in a directory of its own.
async fn start() -> Result<(TempDir, Arc<PodNetwork>)> {
    let dir = tempfile::tempdir()?;
    let network = PodNetwork::start(config(dir.path())).await?;
    Ok((dir, network))
}

struct Pod {
    namespace: Arc<Namespace>,
    address: Ipv4Addr,
}

async fn pod(network: &PodNetwork, uid: &str) -> Result<Pod> {
    let namespace = Namespace::create(uid)?;
    let address = network
        .attach(uid, namespace.as_fd().try_clone_to_owned()?)
        .await?
        .v4;
    Ok(Pod { namespace, address })
}

async fn pods<const COUNT: usize>(network: &PodNetwork, uids: [&str; COUNT]) -> Result<[Pod; COUNT]> {
    let mut pods = Vec::new();
    for uid in uids {
        pods.push(pod(network, uid).await?);
    }
    pods.try_into()
        .map_err(|_| anyhow::anyhow!("as many pods as names"))
}

impl Pod {
    /// Answers each connection with the name given and the caller's address, then echoes.
    async fn serve_tcp(&self, port: u16, name: &'static str) -> Result<JoinHandle<()>> {
        let listener = self
            .namespace
            .tcp_listener(SocketAddr::from((self.address, port)))
            .await?;
        Ok(greet(TcpListener::from_std(listener)?, name))
    }

    async fn connect(&self, to: SocketAddr) -> io::Result<TcpStream> {
        timeout(Duration::from_secs(5), self.namespace.tcp_connect(to, None)).await?
    }

    /// Returns how many SYNs the pod has retransmitted, which happens after a second and after two more.
    /// Shows whether connects were answered at once, however busy the machine is.
    async fn asked_again(&self) -> Result<u64> {
        let text = self
            .namespace
            .run(|| std::fs::read_to_string("/proc/thread-self/net/netstat"))
            .await??;
        let mut lines = text.lines().filter_map(|line| line.strip_prefix("TcpExt: "));
        let (names, values) = lines.next().zip(lines.next()).context("TcpExt")?;
        let mut counters = names.split(' ').zip(values.split(' '));
        let (_, count) = counters
            .find(|(name, _)| *name == "TCPSynRetrans")
            .context("TCPSynRetrans")?;
        Ok(count.parse()?)
    }

    async fn udp(&self, port: u16) -> Result<UdpSocket> {
        let socket = self
            .namespace
            .udp_socket(SocketAddr::from((self.address, port)))
            .await?;
        Ok(UdpSocket::from_std(socket)?)
    }
}

fn greet(listener: TcpListener, name: &'static str) -> JoinHandle<()> {
    tokio::spawn(async move {
        while let Ok((mut stream, client)) = listener.accept().await {
            tokio::spawn(async move {
                stream
                    .write_all(format!("{name} {}\n", client.ip()).as_bytes())
                    .await?;
                let (mut read, mut write) = stream.split();
                tokio::io::copy(&mut read, &mut write).await
            });
        }
    })
}

/// Reads the greeting of a [`greet`] server.
async fn greeting(stream: &mut TcpStream) -> Result<String> {
    let mut text = Vec::new();
    loop {
        match timeout(Duration::from_secs(5), stream.read_u8()).await?? {
            b'\n' => return Ok(String::from_utf8(text)?),
            byte => text.push(byte),
        }
    }
}

fn echo_udp(socket: UdpSocket, name: &'static str) -> JoinHandle<()> {
    tokio::spawn(async move {
        let mut buffer = vec![0; 2048];
        while let Ok((length, client)) = socket.recv_from(&mut buffer).await {
            let answer = [name.as_bytes(), b" ", &buffer[..length]].concat();
            let _ = socket.send_to(&answer, client).await;
        }
    })
}

async fn ask_udp(socket: &UdpSocket, to: SocketAddr, text: &str) -> Result<String> {
    socket.send_to(text.as_bytes(), to).await?;
    let mut buffer = vec![0; 2048];
    let (length, from) = timeout(Duration::from_secs(5), socket.recv_from(&mut buffer)).await??;
    ensure!(from == to, "answer from {from} instead of {to}");
    Ok(String::from_utf8(buffer[..length].to_vec())?)
}

fn service(name: &str, address: &str, protocol: Protocol, port: u16, backends: &[SocketAddr]) -> Service {
    let backends = backends
        .iter()
        .map(|&address| Backend {
            address,
            terminating: false,
        })
        .collect();
    Service {
        name: name.into(),
        addresses: vec![address.parse().unwrap()],
        ports: vec![Port {
            name: String::new(),
            protocol,
            port,
            node_port: None,
            backends,
        }],
        affinity: None,
        host_addresses: Vec::new(),
        external: Vec::new(),
        clients: None,
    }
}

/// The service that most tests have.
fn web(backends: &[SocketAddr]) -> Service {
    service("default/web", "10.43.0.10", Protocol::Tcp, 8080, backends)
}

/// The address of the test Service `web`.
const WEB: SocketAddr = SocketAddr::new(IpAddr::V4(Ipv4Addr::new(10, 43, 0, 10)), 8080);

fn proxy_of(network: &Arc<PodNetwork>) -> Proxy {
    let proxy = unlinked_proxy(network, proxy::Handover::default());
    network.set_predialer(proxy.predialer());
    proxy
}

/// A proxy that the network does not ask about held SYNs yet.
fn unlinked_proxy(network: &Arc<PodNetwork>, handover: proxy::Handover) -> Proxy {
    Proxy::start(proxy::Config {
        node: network.node(),
        host: network.host(),
        dialer: Arc::clone(network) as Arc<dyn proxy::Dialer>,
        translator: network
            .translation()
            .map(|translation| translation as Arc<dyn proxy::Translator>),
        handover,
    })
    .expect("threads for the proxy")
}

/// The world outside: a namespace of its own, behind a veth pair of the host. The test's "host" namespace has
/// no other interface.
const HOST: Ipv4Addr = Ipv4Addr::new(192, 0, 2, 1);

/// A host with an address that is not a loopback one; pods take it for the world.
async fn give_host_an_address(network: &PodNetwork) -> Result<()> {
    loopback_up(&network.host()).await?;
    let status = network
        .host()
        .run(|| {
            std::process::Command::new("ip")
                .args(["address", "add", "192.0.2.1/32", "dev", "lo"])
                .status()
        })
        .await??;
    ensure!(status.success(), "ip address add");
    Ok(())
}

async fn loopback_up(namespace: &Namespace) -> Result<()> {
    let status = namespace
        .run(|| {
            std::process::Command::new("ip")
                .args(["link", "set", "lo", "up"])
                .status()
        })
        .await??;
    ensure!(status.success(), "ip link set lo up");
    Ok(())
}
