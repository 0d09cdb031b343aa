//! The host ports of pods, which the Service proxy serves.

use std::{
    collections::{BTreeMap, BTreeSet},
    io,
    net::{IpAddr, Ipv4Addr, SocketAddr},
    sync::Arc,
    time::Duration,
};

use ipnet::IpNet;
use k8s_openapi::api::core::v1::Pod;
use skiff_netns_proxy::{Proxy, Service};
use skiff_objects::PodFacts as _;
use skiff_pod_network::PodAddress;
use skiff_pod_spec::pod::{self, uid};
use skiff_protocol::ports::MAX_HOST_IPS;
use skiff_support::Backoff;
use skiff_support::chain;
use tokio::task::AbortHandle;

use crate::{
    context::Context,
    events::{Finder, Problem},
    ports::{Claim, Ports, Role},
    services::convert,
};

/// The interval at which the host ports that pods held under the previous agent are checked against the
/// node's pods.
const REMEMBERED_INTERVAL: Duration = Duration::from_secs(2);

/// The limit on the events about a pod's spec, and on those about its failures to listen.
const MAX_PROBLEMS: usize = 10;

/// Listens on the host ports of a pod, if it has any. The task ends when it listens on all of them.
pub(crate) fn open(context: &Arc<Context>, pod: &Arc<Pod>, ip: PodAddress) -> Option<AbortHandle> {
    let invalid = invalid_host_ips(pod)
        .chain(excess_host_ips(pod))
        .take(MAX_PROBLEMS);
    let invalid = invalid.map(|message| Problem::for_object(&**pod, "FailedHostPort", message));
    context
        .problems
        .set::<Pod>(&spec_source(pod), Finder::Node, invalid);
    let services = host_ports(pod, ip.v4, context.config.loopback.published_at);
    if services.is_empty() {
        return None;
    }
    claim(&context.ports, &services);
    let context = Arc::clone(context);
    let pod = Arc::clone(pod);
    let task = tokio::spawn(async move {
        let Some(proxy) = context.proxy() else { return };
        listen(&context.ports, proxy, services, |failures| {
            report(&context, &pod, failures)
        })
        .await;
    });
    Some(task.abort_handle())
}

pub(crate) fn claim<'a>(ports: &Ports, services: impl IntoIterator<Item = &'a Service>) {
    for service in services {
        ports.claim(&service.name, Claim::for_host_ports(Role::HostPort, service));
    }
}

/// Returns the source under which the faults in a pod's spec are kept, apart from its failures to listen.
fn spec_source(pod: &Pod) -> String {
    format!("{} spec", uid(pod))
}

/// Describes the host ports that stay closed because their `hostIP` is not an address.
fn invalid_host_ips(pod: &Pod) -> impl Iterator<Item = String> {
    pod.pod_ports().filter_map(|port| {
        let number = port.host_port.filter(|number| *number != 0)?;
        let text = port.host_ip.as_deref().filter(|text| !text.is_empty() && text.parse::<IpAddr>().is_err())?;
        Some(format!("cannot listen on port {number}: the hostIP {text:?} is not an IP address; correct it, or leave it out"))
    })
}

/// Describes the host ports that stay closed at some addresses, because a pod that an earlier release has
/// admitted names too many.
fn excess_host_ips(pod: &Pod) -> impl Iterator<Item = String> {
    let mut addresses: BTreeMap<_, BTreeSet<_>> = BTreeMap::new();
    for port in pod.pod_ports() {
        if let Some(number @ 1..) = port.host_port {
            let protocol = port.protocol.as_deref().unwrap_or("TCP");
            addresses
                .entry((number, protocol))
                .or_default()
                .insert(&port.host_ip);
        }
    }
    let excess = addresses.into_iter().filter(|(_, all)| all.len() > MAX_HOST_IPS);
    excess.map(|((number, _), _)| {
        format!("port {number} listens only at its first {MAX_HOST_IPS} hostIPs; leave the hostIP out to listen at all addresses")
    })
}

/// Replaces the messages about the host ports that a pod lacks.
fn report(context: &Context, pod: &Pod, failures: Vec<String>) {
    let problems = failures
        .into_iter()
        .take(MAX_PROBLEMS)
        .map(|message| Problem::for_object(pod, "FailedHostPort", message));
    context.problems.set::<Pod>(uid(pod), Finder::Node, problems);
}

/// Adds the services to the proxy. Retries a port that is in use until it is free, and reports the failures
/// of each attempt.
async fn listen(ports: &Ports, proxy: &Proxy, mut services: Vec<Service>, report: impl Fn(Vec<String>)) {
    let mut backoff = Backoff::new(Duration::from_secs(1), Duration::from_secs(30));
    loop {
        ports.commit(proxy).await;
        let mut left = Vec::new();
        let mut failures = Vec::new();
        for service in services {
            if let Err(error) = proxy.set(service.clone()).await {
                let cause = host_port_cause(&error.source, error.address);
                failures.push(format!("cannot listen on {}: {cause}", error.address));
                left.push(service);
            }
        }
        report(failures);
        if left.is_empty() {
            return;
        }
        services = left;
        tokio::time::sleep(backoff.next_delay()).await;
        // The namespace may have got room for a claim meanwhile.
        claim(
            ports,
            services
                .iter()
                .filter(|service| ports.excess(&service.name).is_some()),
        );
    }
}

fn host_port_cause(error: &io::Error, address: SocketAddr) -> String {
    if error.kind() != io::ErrorKind::AddrNotAvailable {
        return listen_cause(error, address.port());
    }
    format!(
        "the node does not have this hostIP; choose one of its addresses, or run `sudo ip address add {} dev lo` there",
        IpNet::from(address.ip())
    )
}

/// Explains a failure to listen on a port of the host, with the remedy if it needs a privilege.
pub fn listen_cause(error: &io::Error, port: u16) -> String {
    if error.kind() == io::ErrorKind::PermissionDenied {
        low_port_advice(port)
    } else {
        chain(error)
    }
}

/// Explains that an ordinary user may not listen on a port.
pub(crate) fn low_port_advice(port: u16) -> String {
    format!(
        "a rootless node may not use this port; choose one from {}, or run `sudo sysctl net.ipv4.ip_unprivileged_port_start={port}` on the node",
        lowest_unprivileged_port()
    )
}

/// Returns the lowest port that an ordinary user may bind in this process's network namespace.
pub fn lowest_unprivileged_port() -> u16 {
    // Without the file, the default of the kernel applies. The kernel itself refuses a port that is too low.
    let text = std::fs::read_to_string("/proc/sys/net/ipv4/ip_unprivileged_port_start");
    text.ok()
        .and_then(|text| text.trim().parse().ok())
        .unwrap_or(1024)
}

/// Converts a pod's host ports to services with one backend and no cluster IP. `skiff services` shows the pod
/// and port from each service's name. The rest of the name tells it apart from the services of a terminating
/// pod of the same name. A port without a `hostIP` listens at `default_address`, or else on all addresses.
pub(crate) fn host_ports(pod: &Pod, ip: Ipv4Addr, default_address: Option<IpAddr>) -> Vec<Service> {
    // Validation lets a sidecar repeat the host port of another container. The first mention counts.
    let mut names = BTreeSet::new();
    let mut counts: BTreeMap<_, usize> = BTreeMap::new();
    pod.pod_ports()
        .filter_map(|port| {
            let number = u16::try_from(port.container_port).ok()?;
            let host_port = u16::try_from(port.host_port?).ok().filter(|port| *port != 0)?;
            let protocol = convert::protocol(port.protocol.as_deref())?;
            let address = match port.host_ip.as_deref() {
                None | Some("") => None,
                // The API does not validate the field. A port that is meant for one address must not listen
                // on all.
                Some(text) => Some(text.parse::<IpAddr>().ok()?),
            };
            let address = address.filter(|ip| !ip.is_unspecified());
            let at = address.unwrap_or(Ipv4Addr::UNSPECIFIED.into());
            let namespace = pod::namespace(pod);
            let pod_name = pod::name(pod);
            Some(Service {
                name: format!(
                    "{namespace}/{pod_name}:hostport:{host_port}:{protocol:?}:{at}:{}",
                    uid(pod)
                ),
                ports: vec![skiff_netns_proxy::Port {
                    name: String::new(),
                    protocol,
                    port: number,
                    node_port: Some(host_port),
                    backends: vec![skiff_netns_proxy::Backend {
                        address: (ip, number).into(),
                        terminating: false,
                    }],
                }],
                host_addresses: address.or(default_address).into_iter().collect(),
                ..Service::default()
            })
        })
        .filter(|service| names.insert(service.name.clone()))
        .filter(|service| {
            let port = &service.ports[0];
            let count = counts.entry((port.protocol, port.node_port)).or_default();
            *count += 1;
            *count <= MAX_HOST_IPS
        })
        .collect()
}

/// Stops listening on the host ports of a pod.
pub(crate) async fn close(context: &Context, pod: &Pod) {
    report(context, pod, Vec::new());
    context.problems.set::<Pod>(&spec_source(pod), Finder::Node, []);
    let services = host_ports(pod, Ipv4Addr::UNSPECIFIED, None);
    for service in &services {
        if let Some(proxy) = context.proxy() {
            proxy.remove(&service.name).await;
        }
        context.ports.claim(&service.name, Vec::new());
    }
    if !services.is_empty() {
        context.commit_ports().await;
    }
}

/// Releases the host ports of the pods that have gone since the previous agent held them. A pod that is still
/// to start keeps its own. Ends when no host port is only remembered.
pub(crate) async fn release_remembered(
    context: &Context,
    are_pods_listed: impl Fn() -> bool,
    local_pods: impl Fn() -> Vec<Arc<Pod>>,
) {
    while context.ports.remembers(Role::HostPort) {
        tokio::time::sleep(REMEMBERED_INTERVAL).await;
        if !are_pods_listed() {
            continue;
        }
        let mut pods = local_pods();
        pods.retain(|pod| !pod.has_ended());
        let services = pods
            .iter()
            .flat_map(|pod| host_ports(pod, Ipv4Addr::UNSPECIFIED, None));
        let wanted: BTreeSet<_> = services.map(|service| service.name).collect();
        context
            .ports
            .forget(|owner, role| role == Role::HostPort && !wanted.contains(owner));
        context.commit_ports().await;
    }
}

#[cfg(test)]
mod tests {
    use skiff_netns_proxy::{Dialer, netns::Namespace};

    use super::*;
    use crate::ports::Policy;

    #[test]
    fn host_ports_become_services_of_the_host() {
        let pod: Pod = serde_json::from_value(serde_json::json!({
            "metadata": {"namespace": "default", "name": "web", "uid": "u"},
            "spec": {"containers": [{"name": "a", "ports": [
                {"containerPort": 80, "hostPort": 8080, "hostIP": "127.0.0.1"}, {"containerPort": 81}]}]}
        }))
        .expect("pod");
        let services = host_ports(&pod, [10, 1, 0, 5].into(), None);
        assert_eq!(services.len(), 1);
        assert_eq!(services[0].name, "default/web:hostport:8080:Tcp:127.0.0.1:u");
        assert_eq!(services[0].ports[0].node_port, Some(8080));
        assert_eq!(services[0].host_addresses, [IpAddr::from([127, 0, 0, 1])]);
    }

    #[test]
    fn a_port_on_two_addresses_of_the_host_is_two_services() {
        let port = |ip: &str| serde_json::json!({"containerPort": 80, "hostPort": 8080, "hostIP": ip});
        let pod: Pod = serde_json::from_value(serde_json::json!({
            "metadata": {"uid": "u"},
            "spec": {"containers": [{"name": "a", "ports": [port("192.0.2.1"), port("192.0.2.2")]}]}
        }))
        .expect("pod");
        let services = host_ports(&pod, [10, 1, 0, 5].into(), None);
        assert_eq!(services.len(), 2);
        assert_ne!(services[0].name, services[1].name);
    }

    #[test]
    fn a_stored_pod_with_too_many_addresses_for_a_port_gets_the_first_ones() {
        let port = |last: u8| serde_json::json!({"containerPort": 80, "hostPort": 8080, "hostIP": format!("192.0.2.{last}")});
        let pod = serde_json::json!({"spec": {"containers": [{"name": "a", "ports": Vec::from_iter((1..100).map(port))}]}});
        let pod: Pod = serde_json::from_value(pod).expect("pod");
        assert_eq!(host_ports(&pod, Ipv4Addr::LOCALHOST, None).len(), MAX_HOST_IPS);
        assert_eq!(excess_host_ips(&pod).count(), 1);
    }

    #[test]
    fn only_main_containers_and_sidecars_have_host_ports() {
        let port =
            |inside: u16, outside: u16| serde_json::json!({"containerPort": inside, "hostPort": outside});
        let pod: Pod = serde_json::from_value(serde_json::json!({"spec": {
            "initContainers": [
                {"name": "once", "ports": [port(1, 8001)]},
                {"name": "sidecar", "restartPolicy": "Always", "ports": [port(2, 8002), port(3, 8004)]}],
            "containers": [{"name": "main", "ports": [port(4, 8004)]}]}
        }))
        .expect("pod");
        let services = host_ports(&pod, [10, 1, 0, 5].into(), None);
        let mapped = services
            .iter()
            .map(|service| (service.ports[0].node_port, service.ports[0].port));
        assert_eq!(Vec::from_iter(mapped), [(Some(8004), 4), (Some(8002), 2)]);
    }

    struct Here(Arc<Namespace>);

    impl Dialer for Here {
        fn namespace(&self, _backend: IpAddr) -> Arc<Namespace> {
            Arc::clone(&self.0)
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_host_port_that_somebody_has_is_listened_on_when_it_is_free() {
        let here = Namespace::current("here").expect("a thread");
        let proxy = Proxy::start(skiff_netns_proxy::Config {
            node: Arc::clone(&here),
            host: Arc::clone(&here),
            dialer: Arc::new(Here(here)),
            translator: None,
            handover: skiff_netns_proxy::Handover::default(),
        })
        .expect("threads");
        let taken = std::net::TcpListener::bind("127.0.0.1:0").expect("a port");
        let address = taken.local_addr().expect("its address");
        let pod: Pod = serde_json::from_value(serde_json::json!({
            "metadata": {"uid": "u"},
            "spec": {"containers": [{"name": "a", "ports": [
                {"containerPort": 80, "hostPort": address.port(), "hostIP": "127.0.0.1"}]}]}
        }))
        .expect("pod");
        let taken = parking_lot::Mutex::new(Some(taken));
        let failed = |_| drop(taken.lock().take());
        let dir = tempfile::tempdir().expect("a folder");
        let ports = Ports::open(dir.path().join("ports"), Policy::default(), Vec::new());
        listen(
            &ports,
            &proxy,
            host_ports(&pod, [127, 0, 0, 1].into(), None),
            failed,
        )
        .await;
        assert!(taken.lock().is_none(), "it was taken at first");
        std::net::TcpStream::connect(address).expect("somebody listens");
    }

    #[test]
    fn a_host_ip_that_does_not_parse_opens_no_port_and_is_reported() {
        let count = |host_ip: &str| {
            let port = serde_json::json!({"containerPort": 80, "hostPort": 8080, "hostIP": host_ip});
            let pod = serde_json::json!({"spec": {"containers": [{"name": "web", "ports": [port]}]}});
            let pod: Pod = serde_json::from_value(pod).unwrap();
            let faults = invalid_host_ips(&pod).count();
            (host_ports(&pod, Ipv4Addr::LOCALHOST, None).len(), faults)
        };
        assert_eq!(
            ["", "127.0.0.1", "localhost"].map(count),
            [(1, 0), (1, 0), (0, 1)]
        );
    }

    #[test]
    fn a_failure_to_listen_names_the_command_that_cures_it() {
        for (code, command) in [
            (libc::EADDRNOTAVAIL, "`sudo ip address add 192.0.2.1/32 dev lo`"),
            (
                libc::EACCES,
                "`sudo sysctl net.ipv4.ip_unprivileged_port_start=80`",
            ),
        ] {
            let cause = host_port_cause(&io::Error::from_raw_os_error(code), ([192, 0, 2, 1], 80).into());
            assert!(cause.contains(command), "{cause}");
        }
    }
}
