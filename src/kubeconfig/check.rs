//! Tells the user why a kubeconfig for a chosen URL will not work.
//!
//! The URL is neither resolved nor contacted, because the file is meant for another machine, which sees other
//! names and routes. Only the cluster's own servers are asked, for their certificates. The findings are
//! warnings, because a tunnel or a load balancer may cure them.

use std::{
    net::{IpAddr, Ipv4Addr, SocketAddr, TcpStream},
    sync::Arc,
    time::{Duration, Instant},
};

use anyhow::{Context as _, Result};
use rustls::{
    ClientConfig, ClientConnection,
    pki_types::{CertificateDer, ServerName, pem::PemObject as _},
    server::ParsedCertificate,
};
use skiff_node_agent::{FORWARDER_PORTS, local_addresses};
use skiff_socket::tls::Authorities;
use skiff_support::remedy;

use super::{AdminKubeconfig, CLUSTER, forwarder, read};
use crate::{host, local_server::LocalServer, paths::Paths, server_url, topology};

/// The port that kubectl uses for a URL without one.
const HTTPS_PORT: u16 = 443;
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(3);
/// How long a server may take to put a new address into its certificate. It looks every 5 s.
const RENEWAL_TIMEOUT: Duration = Duration::from_secs(7);
const RENEWAL_POLL_INTERVAL: Duration = Duration::from_millis(250);

/// The host and the port to which a client connects.
#[derive(Debug)]
struct Target {
    /// A name in lower case, or an address without brackets.
    host: String,
    port: Option<u16>,
}

/// The server whose certificate covers a target's host.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Coverage {
    ThisServer,
    /// Another server, which listens on this port.
    OtherServer(u16),
    NoServer,
    /// This machine's server did not answer.
    Unknown,
}

/// The known facts about this machine and its server.
struct Facts {
    /// `None` if the server has not recorded it.
    listening: Option<SocketAddr>,
    /// The port of this machine's API forwarder, if one runs.
    forwarder: Option<u16>,
    /// Whether the target's host is an address or the name of this machine.
    is_local: bool,
    coverage: Coverage,
}

/// A reason why a kubeconfig may not work.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum Problem {
    #[error(
        "the server listens only on {listening}, so clients cannot reach it at {host}: use an SSH tunnel and \
         --server https://127.0.0.1:PORT, or restart the server with --lan, and with --unset listen if \
         you chose its address"
    )]
    OnlyLoopback { listening: IpAddr, host: String },
    #[error(
        "the server listens on {listening}, so clients cannot reach it at {host}: give --server an address that it \
         listens on, or restart it with --listen ::, which covers all addresses"
    )]
    OtherAddress { listening: IpAddr, host: String },
    #[error(
        "the URL has no port, so kubectl will use {HTTPS_PORT}, but the server listens on {listening}: add :{listening} \
         to the URL, unless a load balancer forwards port {HTTPS_PORT}"
    )]
    NoPort { listening: u16 },
    #[error(
        "the server listens on port {listening}, not {port}: correct the URL, unless a tunnel, a router or a load \
         balancer forwards port {port}"
    )]
    OtherPort { listening: u16, port: u16 },
    #[error(
        "the server's certificate does not cover {host}, so clients will refuse it: restart the server with \
         --tls-san {host}, or with that name under `tls-san` in its configuration file; the kubeconfig stays valid"
    )]
    NotInCertificate { host: String },
    #[error(
        "this machine's server does not answer, so it is unknown whether its certificate covers {host}: see {}",
        remedy!("status")
    )]
    Unchecked { host: String },
}

/// Returns the reasons why the administrator's kubeconfig may not work with `url` as its server.
pub fn problems(paths: &Paths, url: &str) -> Result<Vec<Problem>> {
    let target = Target::parse(url)?;
    let admin = AdminKubeconfig::parse(&read(paths)?)?;
    let listening = LocalServer::load(paths).and_then(|server| server.listening);
    // The server of one of several local nodes is in a network of its own, and does not see the machine's
    // addresses.
    let is_due = match listening {
        Some(listening) if topology::attachment(paths).is_none() => host::names_at(listening.ip(), |_| false)
            .context("list this machine's names")?
            .contains(&target.host),
        _ => false,
    };
    let is_local = match target.address() {
        Some(ip) => local_addresses::has(ip).context("list this machine's addresses")?,
        None => host::host_name()?.eq_ignore_ascii_case(&target.host),
    };
    let facts = Facts {
        listening,
        forwarder: forwarder(paths),
        is_local,
        coverage: find_coverage(&admin, &target.host, is_due)?,
    };
    Ok(judge(&target, &facts))
}

impl Target {
    fn parse(url: &str) -> Result<Self> {
        let (host, port) = server_url::host_and_port(url)?;
        let host = match host.trim_matches(['[', ']']).parse::<IpAddr>() {
            Ok(address) => address.to_canonical().to_string(),
            Err(_) => host.trim_end_matches('.').to_ascii_lowercase(),
        };
        Ok(Self { host, port })
    }

    /// Returns the host's address, if that is known without a lookup.
    fn address(&self) -> Option<IpAddr> {
        match self.host.as_str() {
            "localhost" => Some(Ipv4Addr::LOCALHOST.into()),
            host => host.parse().ok(),
        }
    }
}

fn judge(target: &Target, facts: &Facts) -> Vec<Problem> {
    let host = target.host.clone();
    let port = target.port.unwrap_or(HTTPS_PORT);
    let is_loopback = target.address().is_some_and(|ip| ip.is_loopback());
    let is_forwarder = is_loopback && (FORWARDER_PORTS.contains(&port) || Some(port) == facts.forwarder);
    let mut problems = Vec::new();
    let server_port = match (facts.coverage, facts.listening) {
        (Coverage::OtherServer(port), _) => Some(port),
        (_, Some(listening)) if !is_forwarder => {
            let ip = listening.ip();
            let is_missed = target.address().is_some_and(|named| !host::accepts_at(ip, named));
            if ip.is_loopback() && !is_loopback {
                problems.push(Problem::OnlyLoopback {
                    listening: ip,
                    host: host.clone(),
                });
            } else if facts.is_local && is_missed && port == listening.port() {
                problems.push(Problem::OtherAddress {
                    listening: ip,
                    host: host.clone(),
                });
            }
            Some(listening.port())
        }
        _ => None,
    };
    // A certificate has only the local names at which its server listens, so the remedy for the listener
    // cures it too.
    let follows_listener = !problems.is_empty() && facts.is_local;
    if let Some(listening) = server_port.filter(|listening| *listening != port) {
        problems.push(match target.port {
            Some(port) => Problem::OtherPort { listening, port },
            None => Problem::NoPort { listening },
        });
    }
    match facts.coverage {
        Coverage::NoServer if !follows_listener => problems.push(Problem::NotInCertificate { host }),
        Coverage::Unknown => problems.push(Problem::Unchecked { host }),
        _ => {}
    }
    problems
}

/// Asks the servers for their certificates, this machine's first. If `is_due`, this machine's server is about
/// to add `host`, as when a VPN has just come up, and gets the time to do so.
fn find_coverage(admin: &AdminKubeconfig, host: &str, is_due: bool) -> Result<Coverage> {
    let Ok(name) = ServerName::try_from(host) else {
        return Ok(Coverage::NoServer);
    };
    let tls = client_config(&admin.ca_pem)?;
    let (own, others) = admin
        .servers
        .split_first()
        .context("the kubeconfig has no server")?;
    let deadline = Instant::now() + RENEWAL_TIMEOUT;
    let coverage = loop {
        match covers(&tls, &own.url, &name) {
            Ok(true) => return Ok(Coverage::ThisServer),
            Ok(false) if is_due && Instant::now() < deadline => std::thread::sleep(RENEWAL_POLL_INTERVAL),
            Ok(false) => break Coverage::NoServer,
            Err(_) => break Coverage::Unknown,
        }
    };
    // The entry with the cluster's name is the forwarder, which leads to one of the other entries.
    for server in others.iter().filter(|server| server.name != CLUSTER) {
        // A server that is down still has its advertised address in its certificate.
        let advertised = Target::parse(&server.url)?;
        if advertised.host == host || matches!(covers(&tls, &server.url, &name), Ok(true)) {
            return Ok(Coverage::OtherServer(advertised.port.unwrap_or(HTTPS_PORT)));
        }
    }
    Ok(coverage)
}

fn client_config(ca_pem: &str) -> Result<Arc<ClientConfig>> {
    let roots: Result<_, _> = CertificateDer::pem_slice_iter(ca_pem.as_bytes()).collect();
    let mut config = Authorities::only(roots?).client().with_no_client_auth();
    // A resumed session would show the certificate of the first handshake again.
    config.resumption = rustls::client::Resumption::disabled();
    Ok(Arc::new(config))
}

/// Whether the server at `url`, which names an address, presents a certificate for `name`.
fn covers(tls: &Arc<ClientConfig>, url: &str, name: &ServerName<'_>) -> Result<bool> {
    let address: SocketAddr = server_url::authority(url)?.parse()?;
    let mut socket = TcpStream::connect_timeout(&address, HANDSHAKE_TIMEOUT)?;
    socket.set_read_timeout(Some(HANDSHAKE_TIMEOUT))?;
    let mut connection = ClientConnection::new(Arc::clone(tls), ServerName::try_from("kubernetes")?)?;
    connection.complete_io(&mut socket)?;
    let chain = connection.peer_certificates().unwrap_or_default();
    let certificate = ParsedCertificate::try_from(chain.first().context("the server sent no certificate")?)?;
    Ok(rustls::client::verify_server_name(&certificate, name).is_ok())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_way_to_miss_the_server_is_named_and_a_url_that_works_is_not() {
        use Coverage::{NoServer, OtherServer, ThisServer, Unknown};
        let local = ["127.0.0.1", "::1", "10.0.0.5", "10.8.0.2", "fd00::5"].map(|ip| ip.parse().ok());
        for (url, listening, coverage, expected) in [
            ("BOX.:6443/", "0.0.0.0:6443", ThisServer, ""),
            ("10.8.0.2:6443", "0.0.0.0:6443", ThisServer, ""),
            ("[fd00::5]:6443", "[::]:6443", ThisServer, ""),
            ("203.0.113.9:6443", "10.0.0.5:6443", ThisServer, ""),
            ("localhost:6443", "127.0.0.1:6443", ThisServer, ""),
            ("127.0.0.1:6440", "10.0.0.5:6443", ThisServer, ""),
            ("127.0.0.1:7000", "0.0.0.0:6443", ThisServer, ""),
            ("box", "0.0.0.0:443", ThisServer, ""),
            ("other:7443", "0.0.0.0:6443", OtherServer(7443), ""),
            ("other:6443", "0.0.0.0:6443", OtherServer(7443), "OtherPort"),
            ("box", "0.0.0.0:6443", ThisServer, "NoPort"),
            ("127.0.0.1:9443", "10.0.0.5:6443", ThisServer, "OtherPort"),
            ("k8s.test:6443", "0.0.0.0:6443", NoServer, "NotInCertificate"),
            (
                "k8s.test:1",
                "0.0.0.0:6443",
                NoServer,
                "OtherPort NotInCertificate",
            ),
            ("10.0.0.5:6443", "127.0.0.1:6443", NoServer, "OnlyLoopback"),
            (
                "k8s.test:6443",
                "127.0.0.1:6443",
                NoServer,
                "OnlyLoopback NotInCertificate",
            ),
            ("10.8.0.2:6443", "10.0.0.5:6443", NoServer, "OtherAddress"),
            ("localhost:6443", "10.0.0.5:6443", ThisServer, "OtherAddress"),
            ("[fd00::5]:6443", "0.0.0.0:6443", NoServer, "OtherAddress"),
            ("box:6443", "0.0.0.0:6443", Unknown, "Unchecked"),
        ] {
            let target = Target::parse(&format!("https://{url}")).unwrap();
            let facts = Facts {
                listening: Some(listening.parse().unwrap()),
                forwarder: Some(7000),
                is_local: local.contains(&target.address()),
                coverage,
            };
            let kind = |problem: &Problem| format!("{problem:?}").split(' ').next().unwrap().to_owned();
            let kinds: Vec<String> = judge(&target, &facts).iter().map(kind).collect();
            assert_eq!(kinds.join(" "), expected, "{url} for a server on {listening}");
        }
    }
}
