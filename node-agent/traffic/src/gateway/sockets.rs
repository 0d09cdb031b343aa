//! Opens the ports of Gateways: TCP for the HTTP proxy, and UDP as services of the Service proxy.

use std::{
    collections::{BTreeMap, BTreeSet},
    io,
    sync::Arc,
    time::Duration,
};

use skiff_netns_proxy::{self as proxy, Backend, Reserved, WeightedGroup};
use skiff_protocol::gateway::{Listener, Protocol, Report, Socket};
use skiff_socket::budget::{DESCRIPTORS, Holder, Permit, Pool};
use tokio::time::Instant;
use tracing::{info, warn};

use super::{backends::Backends, tables::Tables, udp};
use crate::{
    context::Context,
    http_ports::{Place, Port},
    listen_cause,
    ports::{Claim, Greeting, Role},
};

const RETRY_INTERVAL: Duration = Duration::from_secs(2);

/// Returns the name under which a Gateway has a port in the table of ports and in the Service proxy.
fn owner(gateway: &str, socket: &Socket) -> String {
    format!("{gateway}:gateway-{}", socket.port)
}

fn claim(context: &Context, listener: &Listener) -> Claim {
    let Socket { address, port, udp } = listener.socket;
    let role = match listener.protocol {
        _ if address.is_some() => Role::PoolGateway,
        Protocol::Http => Role::Gateway(Greeting::Http),
        protocol if protocol.is_tls() => Role::Gateway(Greeting::Tls),
        _ => Role::Gateway(Greeting::Opaque),
    };
    let protocol = if udp {
        proxy::Protocol::Udp
    } else {
        proxy::Protocol::Tcp
    };
    Claim::new(role, protocol, address.or(context.config.ingress.address), port)
}

/// The purpose that a socket is wanted for.
#[derive(PartialEq)]
enum Demand {
    Tcp,
    Udp(udp::Groups),
    /// The table of ports has refused the socket.
    Refused(Reserved),
}

/// The wanted sockets, each with the `namespace/name` of a Gateway that listens on it.
type Demands<'a> = BTreeMap<Socket, (&'a str, Demand)>;

fn wanted<'a>(context: &Context, tables: &'a Tables, backends: &Backends) -> Demands<'a> {
    let mut groups = udp::groups(tables, |service, port| backends.udp(service, port));
    let demands = tables.listeners().map(|(listener, _)| {
        let result = context.ports.ask(
            &owner(&listener.gateway, &listener.socket),
            claim(context, listener),
        );
        let demand = if let Err(reserved) = result {
            Demand::Refused(reserved)
        } else if listener.socket.udp {
            Demand::Udp(groups.remove(&listener.socket).unwrap_or_default())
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
    /// The owners that have claims in the table of ports.
    owners: BTreeSet<String>,
    /// The time of the next attempt to open the sockets that failed.
    pub retry: Option<Instant>,
}

impl Sockets {
    /// Makes the claims of all Gateways equal to their listeners.
    async fn claim(&mut self, context: &Context, tables: &Tables) {
        let mut claims: BTreeMap<_, Vec<_>> = BTreeMap::new();
        for (listener, _) in tables.listeners() {
            let own = claims
                .entry(owner(&listener.gateway, &listener.socket))
                .or_default();
            let new = claim(context, listener);
            if !own.contains(&new) {
                own.push(new);
            }
        }
        let earlier = std::mem::replace(&mut self.owners, claims.keys().cloned().collect());
        // New claims come first, so that a port which passes from one Gateway to another is never free.
        for (owner, claims) in claims {
            context.ports.claim(&owner, claims);
        }
        for owner in earlier.difference(&self.owners) {
            context.ports.claim(owner, Vec::new());
        }
        release_remembered(context).await;
    }

    pub async fn reconcile(
        &mut self,
        context: &Context,
        http: &skiff_ingress::Proxy,
        tables: &Tables,
        backends: &Backends,
    ) -> Report {
        let mut report = Report::default();
        let Some(binder) = context.proxy() else {
            return report;
        };
        self.claim(context, tables).await;
        let wanted = wanted(context, tables, backends);
        let stays = |socket: &Socket, entry: &Entry| match wanted.get(socket) {
            Some((gateway, Demand::Udp(_))) => entry.name == owner(gateway, socket),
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
                        name: owner(gateway, &socket),
                        demand,
                        port: None,
                        failure: None,
                    };
                    if let Err(error) = entry.open(context, binder, http, socket).await {
                        entry.failure = Some(listen_cause(&error, socket.port));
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

/// Releases the ports that Gateways held under the previous agent and have not claimed again, and commits all
/// claims.
pub(super) async fn release_remembered(context: &Context) {
    context.ports.forget(|_, role| role.is_of_gateway());
    context.commit_ports().await;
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
        match &self.demand {
            Demand::Refused(reserved) => Err(reserved.clone().into()),
            Demand::Tcp => {
                let permit = DESCRIPTORS.take(Pool::Listeners, Holder::namespace_of(&self.name), 2)?;
                let place = socket.address.map_or(Place::Node(own), Place::Pool);
                self.port = Some((
                    context
                        .open_http_port(&self.name, http, place, socket.port)
                        .await?,
                    permit,
                ));
                Ok(())
            }
            Demand::Udp(shares) => {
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
                // Without endpoints nothing is bound, so the port is tested. A port that another program has
                // must not be reported as open.
                if let Some(ip) = ip
                    && groups.iter().all(|group| group.members.is_empty())
                {
                    let address = (ip, socket.port).into();
                    binder.can_listen(&[], proxy::Protocol::Udp, address).await?;
                }
                Ok(())
            }
        }
    }
}

fn udp_service(context: &Context, name: &str, socket: Socket, backends: Vec<Backend>) -> proxy::Service {
    proxy::Service {
        name: name.to_owned(),
        ports: vec![proxy::Port {
            name: String::new(),
            protocol: proxy::Protocol::Udp,
            port: socket.port,
            node_port: socket.address.is_none().then_some(socket.port),
            backends,
        }],
        host_addresses: match context.config.ingress.address {
            Some(only) => vec![only],
            None => context
                .node
                .host_ips()
                .into_iter()
                .map(proxy::netns::unspecified)
                .collect(),
        },
        external: socket.address.into_iter().collect(),
        ..proxy::Service::default()
    }
}
