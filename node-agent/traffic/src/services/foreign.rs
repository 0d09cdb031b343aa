//! Serves the addresses that another controller, such as MetalLB, has given to load balancers, and that no
//! node has.
//!
//! ```text
//! any pod ─► its redirect (module `redirects`) ─► cluster IP
//! another machine ─► a root node's forward ─► node port
//! ```
//!
//! Unlike `externalIPs`, these addresses hold for every namespace, because tenants cannot write the status.

use std::{
    collections::{BTreeMap, BTreeSet},
    net::{IpAddr, Ipv4Addr, SocketAddr},
    ops::RangeInclusive,
    sync::Arc,
    time::Duration,
};

use k8s_openapi::api::core::v1::Service;
use skiff_netns_proxy::Protocol;
use skiff_objects::ServiceFacts as _;
use skiff_pod_network::{HostForward, PodAddress, Redirect};
use skiff_support::chain;
use tokio::time::{Instant, sleep_until};
use tracing::warn;

use super::{
    Table,
    convert::{self, NodeLocation},
    redirects,
};
use crate::{context::Context, outside::is_permitted_outside};

/// The most frontends that are served. Each is a rule in every pod, and a pod's rules must fit into the
/// 416 KiB that a rootless agent can send to the kernel at once.
const MAX_FRONTENDS: usize = 384;
/// How often the host's forwards are written again, because a firewall may flush them when it reloads.
const RENEW_INTERVAL: Duration = Duration::from_secs(30);

/// One port at one address of a load balancer.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Frontend {
    protocol: Protocol,
    pub address: SocketAddr,
    cluster_ip: IpAddr,
    /// The node port at an address of this machine that other machines can be led to.
    node_port: Option<SocketAddr>,
    /// The clients that it admits; `None`: all.
    clients: Option<Arc<[RangeInclusive<IpAddr>]>>,
}

impl Frontend {
    /// Returns the redirect of a pod, unless the source ranges exclude the pod.
    pub fn redirect(&self, pod: PodAddress) -> Option<Redirect> {
        let client = pod.all().find(|ip| ip.is_ipv4() == self.address.is_ipv4())?;
        if let Some(ranges) = &self.clients
            && !ranges.iter().any(|range| range.contains(&client))
        {
            return None;
        }
        Some(Redirect {
            protocol: self.protocol,
            from: self.address,
            to: self.cluster_ip,
        })
    }

    fn forward(&self) -> Option<HostForward> {
        Some(HostForward {
            protocol: self.protocol,
            from: self.address,
            to: self.node_port?,
            clients: self.clients.clone(),
        })
    }
}

/// Whether another controller has given a Service an address that stands for its endpoints. The address of a
/// Gateway leads to its listeners instead.
pub(super) fn has_addresses(service: &Service, location: &NodeLocation) -> bool {
    convert::balancer_addresses(service).next().is_some()
        && convert::is_foreign(service, location)
        && !convert::is_for_another_proxy(service)
        && !convert::is_for_gateway(service)
}

/// Returns the frontends of all Services. The namespaces take turns up to [`MAX_FRONTENDS`], so that many
/// ports of one displace none of another. Of two Services with the same frontend, the first has it.
pub(super) fn frontends<'a>(
    services: impl Iterator<Item = &'a Service>,
    location: &NodeLocation,
) -> Vec<Frontend> {
    let mut counts: BTreeMap<Option<&str>, usize> = BTreeMap::new();
    let mut seen = BTreeSet::new();
    let mut all = Vec::new();
    for service in services.filter(|service| has_addresses(service, location)) {
        let count = counts.entry(service.metadata.namespace.as_deref()).or_default();
        for frontend in service_frontends(service, location, MAX_FRONTENDS - *count) {
            if seen.insert((frontend.protocol, frontend.address)) {
                all.push((*count, all.len(), frontend));
                *count += 1;
            }
        }
    }
    all.sort_by_key(|(count, ..)| *count);
    all.truncate(MAX_FRONTENDS);
    all.sort_by_key(|(_, position, _)| *position);
    all.into_iter().map(|(.., frontend)| frontend).collect()
}

/// Returns up to `limit` frontends of a Service. The API accepts any address in a status, so those that
/// `externalIPs` may not name are left out here.
fn service_frontends(service: &Service, location: &NodeLocation, limit: usize) -> Vec<Frontend> {
    let cluster_ips = service.cluster_ips();
    let clients = convert::client_ranges(service).map(Arc::from);
    let listening = match &location.node_port_addresses[..] {
        [] => &location.host_ips[..],
        chosen => chosen,
    };
    let mut frontends = Vec::new();
    for ip in convert::without_repeats(convert::balancer_addresses(service).map(|ip| ip.to_canonical())) {
        if !is_permitted_outside(ip) || ip == Ipv4Addr::BROADCAST || location.machine.has(ip) {
            continue;
        }
        let is_of_family = |other: &&IpAddr| other.is_ipv4() == ip.is_ipv4();
        let Some(&cluster_ip) = cluster_ips.iter().find(is_of_family) else {
            continue;
        };
        let host = listening
            .iter()
            .filter(is_of_family)
            .find(|own| !own.is_loopback());
        let of_ports = convert::service_ports(service).filter_map(|port| {
            let node_port = port.node_port.and_then(|number| u16::try_from(number).ok());
            let node_port = host.copied().zip(node_port.filter(|number| *number != 0));
            Some(Frontend {
                protocol: convert::protocol(port.protocol.as_deref())?,
                address: SocketAddr::new(ip, u16::try_from(port.port).ok()?),
                cluster_ip,
                node_port: node_port.map(SocketAddr::from),
                clients: clients.clone(),
            })
        });
        frontends.extend(of_ports.take(limit - frontends.len()));
    }
    frontends
}

/// Keeps the host's forwards up to date. Until the Services and the nodes are known, those of the previous
/// agent stay.
#[tracing::instrument(name = "host forwards", skip_all)]
pub(super) async fn forward(context: Arc<Context>, table: Arc<Table>) {
    let network = context.network().await;
    let mut frontends = table.redirects.frontends.subscribe();
    let mut nodes = context.nodes.subscribe();
    let mut ranges = network.range_changes();
    let mut installed = None;
    let mut renewal = Instant::now() + RENEW_INTERVAL;
    loop {
        let known = frontends.borrow_and_update().clone();
        let wanted = known.and_then(|known| {
            if known.is_empty() {
                return Some(Vec::new());
            }
            let is_free = redirects::free_addresses(&context, &network)?;
            let free = known.iter().filter(|frontend| is_free(frontend.address.ip()));
            Some(free.filter_map(Frontend::forward).collect())
        });
        let mut must_renew = wanted.as_ref().is_some_and(|wanted| !wanted.is_empty());
        if let Some(wanted) = wanted.filter(|wanted| installed.as_ref() != Some(wanted)) {
            installed = Some(wanted.clone());
            renewal = Instant::now() + RENEW_INTERVAL;
            if let Err(error) = network.set_host_forwards(wanted).await {
                warn!(
                    error = chain(&error),
                    "other machines may not reach the addresses of load balancers at this node"
                );
                installed = None;
                must_renew = true;
            }
        }
        tokio::select! {
            Ok(()) = frontends.changed() => {}
            Ok(()) = nodes.changed() => {}
            Ok(()) = ranges.changed() => {}
            () = sleep_until(renewal), if must_renew => installed = None,
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    fn balancer(namespace: &str, ingress: &Value, ports: RangeInclusive<u16>) -> Service {
        let ports = Vec::from_iter(ports.map(|port| json!({"port": port, "nodePort": 30000 + port})));
        serde_json::from_value(json!({
            "metadata": {"namespace": namespace},
            "spec": {"type": "LoadBalancer", "loadBalancerClass": "other", "clusterIP": "10.43.0.5", "ports": ports},
            "status": {"loadBalancer": {"ingress": [ingress]}},
        }))
        .unwrap()
    }

    fn location() -> NodeLocation {
        let mut location = NodeLocation {
            host_ips: vec![[192, 0, 2, 1].into()],
            ..NodeLocation::default()
        };
        location.machine.ranges = vec!["192.0.2.1/32".parse().unwrap()];
        location
    }

    fn web() -> Service {
        balancer("a", &json!({"ip": "198.51.100.1"}), 80..=80)
    }

    #[test]
    fn a_status_captures_no_address_that_is_special_or_the_machines_own() {
        let count = |ingress| frontends([&balancer("a", &ingress, 80..=80)].into_iter(), &location()).len();
        assert_eq!(count(json!({"ip": "198.51.100.1"})), 1);
        assert_eq!(count(json!({"ip": "198.51.100.1", "ipMode": "Proxy"})), 0);
        for ip in [
            "127.0.0.1",
            "::ffff:127.0.0.1",
            "0.0.0.0",
            "169.254.1.1",
            "224.0.0.1",
            "255.255.255.255",
            "192.0.2.1",
            "2001:db8::1",
        ] {
            assert_eq!(count(json!({"ip": ip})), 0, "{ip}");
        }
    }

    #[test]
    fn a_service_without_a_class_is_served_only_if_the_built_in_balancer_is_disabled() {
        let mut service = web();
        service.spec.as_mut().unwrap().load_balancer_class = None;
        let mut location = location();
        assert_eq!(frontends([&service].into_iter(), &location), []);
        location.is_balancer_disabled = true;
        assert_eq!(frontends([&service].into_iter(), &location).len(), 1);
    }

    #[test]
    fn a_service_with_many_ports_displaces_no_other_namespace() {
        let wide = balancer("a", &json!({"ip": "198.51.100.1"}), 1..=1000);
        let narrow = balancer("b", &json!({"ip": "198.51.100.2"}), 80..=81);
        let all = frontends([&wide, &wide, &narrow].into_iter(), &location());
        assert_eq!(all.len(), MAX_FRONTENDS);
        assert!(all.ends_with(&frontends([&narrow].into_iter(), &location())));
    }

    #[test]
    fn only_the_pods_in_the_source_ranges_are_redirected() {
        let mut service = web();
        service.spec.as_mut().unwrap().load_balancer_source_ranges = Some(vec!["10.42.1.0/24".into()]);
        let frontend = &frontends([&service].into_iter(), &location())[0];
        let target = |pod: &str| {
            frontend
                .redirect(pod.parse().unwrap())
                .map(|redirect| redirect.to)
        };
        assert_eq!(target("10.42.1.7"), Some([10, 43, 0, 5].into()));
        assert_eq!(target("10.42.2.7"), None);
    }

    #[test]
    fn other_machines_are_never_led_to_a_node_port_on_loopback() {
        let target = |chosen: &[IpAddr]| {
            let location = NodeLocation {
                node_port_addresses: chosen.into(),
                ..location()
            };
            let forward = frontends([&web()].into_iter(), &location)[0].forward();
            forward.map(|forward| forward.to.to_string())
        };
        assert_eq!(target(&[]).unwrap(), "192.0.2.1:30080");
        assert_eq!(target(&[[192, 0, 2, 9].into()]).unwrap(), "192.0.2.9:30080");
        assert_eq!(target(&[Ipv4Addr::LOCALHOST.into()]), None);
    }
}
