//! Opens the ports of Gateways: TCP for the HTTP proxy, and UDP as services of the Service proxy.

use std::{
    collections::BTreeMap,
    io,
    net::{IpAddr, Ipv4Addr, Ipv6Addr},
    sync::Arc,
    time::Duration,
};

use skiff_netns_proxy::{self as proxy, Backend, Claimant, Reserved, WeightedGroup};
use skiff_protocol::gateway::{Listener, Protocol, Report, Socket};
use skiff_socket::budget::{DESCRIPTORS, Holder, Permit, Pool};
use tokio::time::Instant;
use tracing::{info, warn};

use super::{backends::Backends, tables::Tables};
use crate::{
    context::Context,
    http_ports::{Place, Port},
    ingress,
};

const RETRY_INTERVAL: Duration = Duration::from_secs(2);

/// Whether the Ingress has a listener's port for another protocol.
fn is_blocked(ingress: &ingress::Status, listener: &Listener) -> bool {
    let Socket { address, port, udp } = listener.socket;
    let [is_http, is_https] =
        [ingress.http, ingress.https].map(|open| open.is_some_and(|open| open.port() == port));
    let differs = is_http && listener.protocol != Protocol::Http || is_https && !listener.protocol.is_tls();
    address.is_none() && !udp && differs
}

/// The purpose that a socket is wanted for.
#[derive(PartialEq)]
pub(super) enum Demand {
    Tcp,
    /// The weight and the endpoints of each backend.
    Udp(Vec<(u32, Vec<Backend>)>),
    Blocked,
}

/// The wanted sockets, each with the `namespace/name` of a Gateway that listens on it.
type Demands<'a> = BTreeMap<Socket, (&'a str, Demand)>;

pub(super) fn wanted<'a>(tables: &'a Tables, backends: &Backends, ingress: &ingress::Status) -> Demands<'a> {
    let demands = tables.listeners().map(|(listener, route)| {
        let demand = if listener.socket.udp {
            let shares = route
                .iter()
                .flat_map(|route| route.rules.first())
                .flat_map(|rule| &rule.backends);
            let shares = shares.filter(|share| share.weight > 0).map(|share| {
                let endpoints = share
                    .target
                    .as_ref()
                    .map(|target| backends.udp(&target.service, target.port));
                (share.weight, endpoints.unwrap_or_default())
            });
            Demand::Udp(shares.collect())
        } else if is_blocked(ingress, listener) {
            Demand::Blocked
        } else {
            Demand::Tcp
        };
        (listener.socket, (&*listener.gateway, demand))
    });
    demands.collect()
}

/// The state of a wanted socket.
struct Entry {
    /// The socket's name in the Service proxy, which starts with the Gateway's namespace.
    name: String,
    demand: Demand,
    port: Option<(Arc<Port>, Permit)>,
    failure: Option<String>,
}

/// The sockets of all Gateways. Dropping this value leaves them open for the next agent.
#[derive(Default)]
pub(super) struct Sockets {
    entries: BTreeMap<Socket, Entry>,
    /// The time of the next attempt to open the sockets that failed.
    pub retry: Option<Instant>,
}

impl Sockets {
    pub async fn reconcile(
        &mut self,
        context: &Context,
        http: &skiff_ingress::Proxy,
        wanted: Demands<'_>,
    ) -> Report {
        let mut report = Report::default();
        let Some(binder) = context.proxy() else {
            return report;
        };
        let name = |gateway: &str, socket: &Socket| format!("{gateway}:gateway-{}", socket.port);
        let stays = |socket: &Socket, entry: &Entry| match wanted.get(socket) {
            Some((gateway, Demand::Udp(_))) => entry.name == name(gateway, socket),
            Some((_, demand)) => entry.demand == *demand,
            None => false,
        };
        let unwanted: Vec<_> = self
            .entries
            .extract_if(.., |socket, entry| !stays(socket, entry))
            .collect();
        for (socket, entry) in unwanted {
            if let Some((port, _)) = entry.port {
                port.close();
            } else if socket.udp {
                binder.remove(&entry.name).await;
            }
        }
        let is_retry = self.retry.take_if(|at| *at <= Instant::now()).is_some();
        for (socket, (gateway, demand)) in wanted {
            let entry = match self.entries.remove(&socket) {
                Some(known) if known.demand == demand && !(is_retry && known.failure.is_some()) => known,
                known => {
                    let mut entry = Entry {
                        name: name(gateway, &socket),
                        demand,
                        port: None,
                        failure: None,
                    };
                    if let Err(error) = entry.open(context, binder, http, socket).await {
                        entry.failure = Some(explain(&error, socket.port));
                    }
                    match &entry.failure {
                        _ if known.is_some_and(|known| known.failure == entry.failure) => {}
                        Some(error) => warn!(gateway, ?socket, error, "a Gateway does not listen"),
                        None => info!(gateway, ?socket, "a Gateway listens"),
                    }
                    entry
                }
            };
            report.address = context.config.ingress.address;
            match entry.failure.clone() {
                Some(failure) => report.failed.push((socket, failure)),
                None => report.open.push(socket),
            }
            self.entries.insert(socket, entry);
        }
        if !report.failed.is_empty() {
            self.retry.get_or_insert(Instant::now() + RETRY_INTERVAL);
        }
        report
    }
}

impl Entry {
    async fn open(
        &mut self,
        context: &Context,
        binder: &proxy::Proxy,
        http: &skiff_ingress::Proxy,
        socket: Socket,
    ) -> io::Result<()> {
        let own = context.config.ingress.address;
        let ip = socket.address.or(own).unwrap_or(Ipv6Addr::UNSPECIFIED.into());
        let address = (ip, socket.port).into();
        let check = |protocol| binder.check_port(Claimant::Gateway(&self.name), protocol, address);
        match &self.demand {
            Demand::Blocked => Err(Reserved {
                owner: "the built-in Ingress, with another protocol".to_owned(),
            }
            .into()),
            Demand::Tcp => {
                check(proxy::Protocol::Tcp)?;
                let permit = DESCRIPTORS.take(Pool::Listeners, Holder::namespace_of(&self.name), 2)?;
                let place = socket.address.map_or(Place::Node(own), Place::Pool);
                self.port = Some((context.open_http_port(http, place, socket.port).await?, permit));
                Ok(())
            }
            Demand::Udp(shares) => {
                if let Err(reserved) = check(proxy::Protocol::Udp) {
                    binder.remove(&self.name).await;
                    return Err(reserved.into());
                }
                let groups = shares.iter().map(|(weight, backends)| WeightedGroup {
                    weight: *weight,
                    members: backends.iter().map(|backend| backend.address).collect(),
                });
                let groups: Vec<_> = groups.collect();
                let backends = shares
                    .iter()
                    .flat_map(|(_, backends)| backends)
                    .cloned()
                    .collect();
                let service = udp_service(context, &self.name, socket, backends);
                let ip = socket.address.or(service.host_addresses.first().copied());
                binder
                    .set_weighted(service, &groups)
                    .await
                    .map_err(|error| error.source)?;
                // Without endpoints nothing is bound, so the port is tested. A port that another program has must not be reported, and so
                // reserved.
                match ip.filter(|_| groups.iter().all(|group| group.members.is_empty())) {
                    Some(ip) => {
                        binder
                            .can_listen(&[], proxy::Protocol::Udp, (ip, socket.port).into())
                            .await
                    }
                    None => Ok(()),
                }
            }
        }
    }
}

fn udp_service(context: &Context, name: &str, socket: Socket, backends: Vec<Backend>) -> proxy::Service {
    let all_of_family = |ip: IpAddr| -> IpAddr {
        if ip.is_ipv4() {
            Ipv4Addr::UNSPECIFIED.into()
        } else {
            Ipv6Addr::UNSPECIFIED.into()
        }
    };
    proxy::Service {
        name: name.to_owned(),
        addresses: Vec::new(),
        ports: vec![proxy::Port {
            name: String::new(),
            protocol: proxy::Protocol::Udp,
            port: socket.port,
            node_port: socket.address.is_none().then_some(socket.port),
            backends,
        }],
        affinity: None,
        host_addresses: match context.config.ingress.address {
            Some(only) => vec![only],
            None => context.node.host_ips().into_iter().map(all_of_family).collect(),
        },
        external: socket.address.into_iter().collect(),
        clients: None,
    }
}

fn explain(error: &io::Error, port: u16) -> String {
    match error.kind() {
        io::ErrorKind::PermissionDenied => {
            format!(
                "it is rootless; choose a higher port, or run `sysctl net.ipv4.ip_unprivileged_port_start={port}` as root"
            )
        }
        _ => error.to_string(),
    }
}
