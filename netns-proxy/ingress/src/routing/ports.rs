//! Finds what serves a connection: a listener of a site, or the Ingress table.

use std::{
    io,
    net::{IpAddr, SocketAddr},
    sync::{Arc, OnceLock},
};

use arc_swap::ArcSwap;
use http::request::Parts;
use rustls::ServerConfig;

use super::{
    RouteMatch, Table, Target, canonical_name,
    host_map::{HostMap, Map},
    paths::Paths,
};
use crate::{
    Certificate, ClientValidation, Host, IngressPorts, Mode, RouteTable, Site, SiteListener,
    refusal::Refusal, tls,
};

/// The ALPN protocols of an HTTPS listener, in order of preference.
const HTTP_ALPN: &[&str] = &["h2", "http/1.1", "http/1.0"];

/// The protocol that a client speaks first.
#[derive(Clone, Copy, PartialEq)]
pub(crate) enum Transport {
    Http,
    Tls,
    Tcp,
}

/// The server name and client validation of a completed TLS handshake.
pub(crate) struct Session {
    server_name: String,
    clients: Option<ClientValidation>,
}

/// The way in which a connection continues once its SNI is known.
pub(crate) enum Handshake {
    Https(Arc<ServerConfig>, Session),
    Terminate(Arc<ServerConfig>, Arc<Target>),
    Forward(Arc<Target>),
}

/// TLS settings that are built at the first handshake.
#[derive(Default)]
struct LazyConfig(OnceLock<Arc<ServerConfig>>);

impl LazyConfig {
    fn get(&self, build: impl FnOnce() -> io::Result<Arc<ServerConfig>>) -> io::Result<Arc<ServerConfig>> {
        if let Some(config) = self.0.get() {
            return Ok(Arc::clone(config));
        }
        let config = build()?;
        Ok(Arc::clone(self.0.get_or_init(|| config)))
    }
}

struct Listener {
    spec: SiteListener,
    config: Arc<LazyConfig>,
}

#[derive(Default)]
struct Sites {
    by_address: Map<(Option<IpAddr>, u16), (Transport, HostMap<Listener>)>,
    tables: Vec<Table>,
}

/// The listeners and the Ingress table that serve one local address.
struct Port<'a> {
    transport: Transport,
    listeners: Option<&'a HostMap<Listener>>,
    ingress: Option<&'a Table>,
}

impl<'a> Port<'a> {
    /// Returns the listener for a name; `None` leaves it to the Ingress table. On a shared port, routes for a
    /// name win over an Ingress if they or their listener have a host, unless they yield to it because it had
    /// the name first.
    fn listener(&self, name: &str) -> Option<&'a Listener> {
        let listener = self.listeners?.covering(name).next()?;
        let Some(ingress) = self.ingress else {
            return Some(listener);
        };
        let ingress = ingress.router.load();
        let router = listener.spec.table.router.load();
        let owner = ingress.owner(name);
        let yields = |position: &usize| owner.is_some_and(|owner| router.ordered[*position].yield_to(owner));
        let nearest = router
            .hosts
            .covering(name)
            .copied()
            .find(|position| !yields(position));
        let is_free = owner.is_none();
        let wins = match listener.spec.host {
            Host::Any => nearest.is_some() && (is_free || nearest != router.hosts.any),
            _ => nearest.is_some() || is_free,
        };
        wins.then_some(listener)
    }
}

pub(crate) struct Ports {
    ingress: Table,
    pub ingress_ports: ArcSwap<IngressPorts>,
    certificates: Arc<ArcSwap<HostMap<Certificate>>>,
    ingress_config: LazyConfig,
    sites: ArcSwap<Sites>,
}

impl Ports {
    pub fn new(ingress: Table) -> Self {
        Self {
            ingress,
            ingress_ports: ArcSwap::default(),
            certificates: Arc::default(),
            ingress_config: LazyConfig::default(),
            sites: ArcSwap::default(),
        }
    }

    pub fn set_ingress(&self, table: RouteTable) {
        let mut certificates = HostMap::default();
        for (host, certificate) in table.certificates {
            certificates.get_or_insert(&host, certificate);
        }
        self.certificates.store(Arc::new(certificates));
        self.ingress.set(table.routes);
    }

    pub fn set_sites(&self, sites: Vec<Site>) {
        let old = self.sites.load();
        let mut new = Sites::default();
        for site in sites {
            let key = (site.address.map(|address| address.to_canonical()), site.port);
            for spec in site.listeners {
                let transport = match spec.mode {
                    Mode::Http => Transport::Http,
                    Mode::Tcp => Transport::Tcp,
                    Mode::Https(_) | Mode::Terminate(_) | Mode::Passthrough => Transport::Tls,
                };
                // Unchanged listeners keep their ticket keys.
                let known = old
                    .by_address
                    .get(&key)
                    .and_then(|(_, listeners)| listeners.get(&spec.host));
                let config = known
                    .filter(|known| known.spec.mode == spec.mode)
                    .map_or_default(|known| Arc::clone(&known.config));
                let (first, listeners) = new
                    .by_address
                    .entry(key)
                    .or_insert((transport, HostMap::default()));
                if *first == transport {
                    new.tables.push(spec.table.clone());
                    listeners.get_or_insert(&spec.host.clone(), Listener { spec, config });
                }
            }
        }
        self.sites.store(Arc::new(new));
    }

    /// Returns the routes of all tables that can get requests.
    pub fn targets(&self) -> Vec<Arc<Target>> {
        let mut targets = Vec::new();
        for table in [&self.ingress].into_iter().chain(&self.sites.load().tables) {
            for host in &table.router.load().ordered {
                let reachable = host.all().flat_map(Paths::reachable);
                let reachable: std::collections::HashSet<_> = reachable.map(Arc::as_ptr).collect();
                targets.extend(
                    host.targets
                        .iter()
                        .filter(|target| reachable.contains(&Arc::as_ptr(target)))
                        .cloned(),
                );
            }
        }
        targets
    }

    /// Returns the IP address of `local` if a site has it for itself.
    pub fn site_address(&self, local: SocketAddr) -> Option<IpAddr> {
        let key = (Some(local.ip()), local.port());
        self.sites
            .load()
            .by_address
            .contains_key(&key)
            .then_some(local.ip())
    }

    fn port<'a>(&'a self, sites: &'a Sites, local: SocketAddr) -> Option<Port<'a>> {
        let own = sites.by_address.get(&(Some(local.ip()), local.port()));
        let site = own.or_else(|| sites.by_address.get(&(None, local.port())));
        let IngressPorts { address, http, https } = **self.ingress_ports.load();
        let is_shared =
            own.is_none() && address.is_none_or(|address| address.is_unspecified() || address == local.ip());
        let mut ingress = [(http, Transport::Http), (https, Transport::Tls)].into_iter();
        let ingress = ingress
            .find_map(|(port, transport)| (is_shared && port == Some(local.port())).then_some(transport));
        let transport = ingress.or(site.map(|(transport, _)| *transport))?;
        Some(Port {
            transport,
            listeners: site
                .filter(|(other, _)| *other == transport)
                .map(|(_, listeners)| listeners),
            ingress: ingress.map(|_| &self.ingress),
        })
    }

    pub fn transport(&self, local: SocketAddr) -> Option<Transport> {
        self.port(&self.sites.load(), local).map(|port| port.transport)
    }

    /// Decides how to serve a connection that does not start with HTTP. `server_name` is empty without SNI.
    pub fn handshake(&self, local: SocketAddr, server_name: &str) -> io::Result<Handshake> {
        let no_route = || io::Error::other(Refusal::NoRoute);
        let sites = self.sites.load();
        let name = canonical_name(server_name);
        let port = self.port(&sites, local).ok_or_else(no_route)?;
        let session = |clients| Session {
            server_name: name.to_string(),
            clients,
        };
        let Some(Listener { spec, config }) = port.listener(&name) else {
            let router = port.ingress.ok_or_else(no_route)?.router.load();
            return Ok(match router.passthrough(&name).cloned() {
                Some(target) => Handshake::Forward(target),
                None => Handshake::Https(
                    self.ingress_config.get(|| self.build_ingress_config())?,
                    session(None),
                ),
            });
        };
        let router = spec.table.router.load();
        let target = || {
            router
                .covering(&name)
                .find_map(|paths| paths.default_route().cloned())
                .ok_or_else(no_route)
        };
        let (termination, alpn) = match &spec.mode {
            Mode::Https(termination) => (termination, HTTP_ALPN),
            Mode::Terminate(termination) => (termination, &[][..]),
            Mode::Passthrough | Mode::Tcp => return target().map(Handshake::Forward),
            Mode::Http => return Err(no_route()),
        };
        let config = config.get(|| {
            let certificates = termination.certificates.clone();
            tls::server::config(
                move |hello| tls::server::choose(&certificates, hello),
                termination.clients.as_ref(),
                alpn,
            )
        })?;
        Ok(match spec.mode {
            Mode::Https(_) => Handshake::Https(config, session(termination.clients.clone())),
            _ => Handshake::Terminate(config, target()?),
        })
    }

    fn build_ingress_config(&self) -> io::Result<Arc<ServerConfig>> {
        let certificates = Arc::clone(&self.certificates);
        let fallback = Certificate::self_signed()?;
        let resolve = move |hello: &rustls::server::ClientHello<'_>| {
            let name = canonical_name(hello.server_name().unwrap_or_default());
            let certificates = certificates.load();
            Some(certificates.nested(&name).next().unwrap_or(&fallback).clone())
        };
        tls::server::config(resolve, None, HTTP_ALPN)
    }

    /// Routes a request for the canonical `name`. Its connection must meet the listener's present TLS
    /// settings.
    pub fn route(
        &self,
        local: SocketAddr,
        session: Option<&Session>,
        name: &str,
        head: &Parts,
    ) -> Result<RouteMatch, Refusal> {
        let sites = self.sites.load();
        let port = self.port(&sites, local).ok_or(Refusal::NoRoute)?;
        let listener = port.listener(name);
        let table = listener
            .map(|listener| &listener.spec.table)
            .or(port.ingress)
            .ok_or(Refusal::NoRoute)?;
        let is_meant = match session {
            None => port.transport == Transport::Http,
            Some(session) => {
                let is_checked = listener.is_none_or(|listener| match &listener.spec.mode {
                    Mode::Https(tls) => {
                        tls.clients.as_ref().is_none_or(|clients| clients.is_optional)
                            || tls.clients == session.clients
                    }
                    _ => false,
                });
                is_checked
                    && port.listener(&session.server_name).map(std::ptr::from_ref)
                        == listener.map(std::ptr::from_ref)
            }
        };
        if !is_meant {
            return Err(Refusal::Misdirected);
        }
        table.router.load().route(name, head)
    }
}
