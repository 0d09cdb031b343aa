//! Opens the HTTP and HTTPS ports on the host, and publishes them in an annotation of the Node.

use std::{io, net::SocketAddr, sync::Arc, time::Duration};

use serde::Serialize;
use skiff_ingress::{IngressPorts, Proxy};
use skiff_netns_proxy::Protocol;
use tokio::time::Instant;
use tracing::{info, warn};

use crate::{
    context::Context,
    http_ports::{Place, Port},
    listen_cause,
    ports::{Claim, Greeting, Role, ingress_owner, own},
};

const RETRY_INTERVAL: Duration = Duration::from_secs(2);

/// Claims the port `number` for HTTP or TLS, or withdraws the claim on a default port. A configured port
/// is always claimed.
async fn claim(context: &Context, greeting: Greeting, number: Option<u16>) -> io::Result<()> {
    let address = context.config.ingress.address;
    let mut claims = Vec::from_iter(own::for_ingress(&context.config, greeting));
    // The configured port 0 stands for any, so the port that was opened needs a claim of its own.
    let other = number.filter(|number| claims.iter().all(|claim| claim.address.port() != *number));
    claims.extend(other.map(|number| Claim::new(Role::Ingress(greeting), Protocol::Tcp, address, number)));
    let owner = ingress_owner(greeting);
    let last = claims.last().copied();
    context.ports.claim(owner, claims);
    context.commit_ports().await;
    Ok(last.map_or(Ok(()), |claim| context.ports.ask(owner, claim))?)
}

/// Whether the kernel lets this process listen on a TCP port, whoever has it now.
async fn is_permitted(context: &Context, port: u16) -> bool {
    let Some(binder) = context.proxy() else {
        return true;
    };
    let tried = binder
        .can_listen(&[], Protocol::Tcp, ([0_u8; 4], port).into())
        .await;
    !tried.is_err_and(|error| error.kind() == io::ErrorKind::PermissionDenied)
}

/// Where the node listens, and why it cannot.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize)]
pub(crate) struct Status {
    pub http: Option<SocketAddr>,
    pub https: Option<SocketAddr>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub errors: Vec<String>,
}

/// The node's listeners. Dropping this leaves the sockets open in the process that holds them for the next
/// agent.
#[derive(Default)]
pub(super) struct Listeners {
    ports: Vec<Arc<Port>>,
    /// The HTTP proxy, once it has been told of a port.
    proxy: Option<Proxy>,
    pub status: Status,
    /// When to try the failed ports again.
    pub retry: Option<Instant>,
}

impl Listeners {
    /// Opens the ports that are not open yet, unless their retry is still to come.
    pub async fn open(&mut self, context: &Context, proxy: &Proxy) {
        if self.retry.is_some_and(|at| at > Instant::now()) {
            return;
        }
        context.http_ports.gateways_loaded.cancelled().await;
        let mut errors = Vec::new();
        for (greeting, known) in [
            (Greeting::Http, self.status.http),
            (Greeting::Tls, self.status.https),
        ] {
            if known.is_none()
                && let Err(error) = self.open_allowed(context, proxy, greeting).await
            {
                errors.push(error);
            }
        }
        for error in errors.iter().filter(|error| !self.status.errors.contains(error)) {
            warn!(error, "the Ingress proxy does not listen");
            if let Some(node) = context.node.object.borrow().as_ref() {
                context
                    .node
                    .events
                    .warn_node(node, "FailedToListen", format!("Ingress: {error}"));
            }
        }
        self.retry = (!errors.is_empty()).then(|| Instant::now() + RETRY_INTERVAL);
        self.status.errors = errors;
    }

    /// Opens the configured port, or else the standard one if that is permitted, or else the unprivileged
    /// one.
    async fn open_allowed(
        &mut self,
        context: &Context,
        proxy: &Proxy,
        greeting: Greeting,
    ) -> Result<(), String> {
        let config = &context.config.ingress;
        let (configured, standard, unprivileged, flag) = if greeting == Greeting::Tls {
            (config.https_port, 443, 8443, "--ingress-https-port")
        } else {
            (config.http_port, 80, 8080, "--ingress-http-port")
        };
        let port = match configured {
            Some(port) => port,
            None if is_permitted(context, standard).await => standard,
            None => unprivileged,
        };
        let opened = self.open_port(context, proxy, greeting, port).await;
        opened.map_err(|error| {
            let remedy = match error.kind() {
                io::ErrorKind::AddrInUse => format!("; free it, or choose another with {flag}"),
                io::ErrorKind::AddrNotAvailable => "; check --ingress-address".to_owned(),
                io::ErrorKind::PermissionDenied => format!("; {flag} sets the port"),
                _ => String::new(),
            };
            format!(
                "cannot listen on port {port}: {}{remedy}",
                listen_cause(&error, port)
            )
        })
    }

    async fn open_port(
        &mut self,
        context: &Context,
        proxy: &Proxy,
        greeting: Greeting,
        number: u16,
    ) -> io::Result<()> {
        let tls = greeting == Greeting::Tls;
        if self.ports.iter().any(|port| port.address.port() == number) {
            return Err(io::Error::from_raw_os_error(libc::EADDRINUSE));
        }
        claim(context, greeting, Some(number)).await?;
        let owner = ingress_owner(greeting);
        let address = context.config.ingress.address;
        let [http, https] = [self.status.http, self.status.https].map(|known| Some(known?.port()));
        let announce = |number| {
            let (http, https) = if tls { (http, number) } else { (number, https) };
            proxy.set_ingress_ports(IngressPorts {
                address: address.filter(|ip| !ip.is_unspecified()),
                http,
                https,
            });
        };
        // The proxy is told before the port opens, because an inherited socket has clients waiting.
        announce(Some(number));
        let opened = context
            .open_http_port(owner, proxy, Place::Node(address), number)
            .await;
        announce(opened.as_ref().ok().map(|port| port.address.port()));
        let port = opened?;
        info!(address = %port.address, tls, "the Ingress proxy listens");
        if tls {
            self.status.https = Some(port.address);
        } else {
            self.status.http = Some(port.address);
        }
        let opened_number = port.address.port();
        self.ports.push(port);
        self.proxy = Some(proxy.clone());
        claim(context, greeting, Some(opened_number)).await
    }

    /// Closes the ports that no Gateway uses, and lets requests finish in the background.
    pub async fn close(&mut self, context: &Context) {
        let closed = std::mem::take(self);
        closed.ports.into_iter().for_each(Port::close);
        if let Some(proxy) = closed.proxy {
            proxy.set_ingress_ports(IngressPorts::default());
        }
        for greeting in [Greeting::Http, Greeting::Tls] {
            // The refusal of a configured port matters only when it is to be opened.
            let _ = claim(context, greeting, None).await;
        }
    }
}
