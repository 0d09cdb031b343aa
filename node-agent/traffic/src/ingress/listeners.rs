//! Opens the HTTP and HTTPS ports on the host, and publishes them in an annotation of the Node.

use std::{
    io,
    net::{Ipv4Addr, Ipv6Addr, SocketAddr, TcpListener},
    sync::Arc,
    time::Duration,
};

use k8s_openapi::api::core::v1::Node;
use kube::{
    Api, ResourceExt as _,
    api::{Patch, PatchParams},
};
use serde::Serialize;
use serde_json::json;
use skiff_backoff::jittered;
use skiff_ingress::{IngressPorts, Proxy, Server};
use skiff_names::ingress::LISTENERS;
use tokio::{sync::watch, time::Instant};
use tracing::{info, warn};

use crate::context::Context;

const RETRY_INTERVAL: Duration = Duration::from_secs(2);
/// How long requests may take to finish after the last Ingress is gone.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(30);

/// Where the node listens, and why it cannot.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize)]
pub(super) struct Status {
    pub http: Option<SocketAddr>,
    pub https: Option<SocketAddr>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub errors: Vec<String>,
}

struct Listener {
    socket: TcpListener,
    tls: bool,
}

/// The node's listeners. Dropping this leaves the sockets open in the process that holds them for the next agent.
#[derive(Default)]
pub(super) struct Listeners {
    servers: Vec<Server>,
    /// Duplicates of the servers' sockets.
    sockets: Vec<TcpListener>,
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
        let config = &context.config.ingress;
        let (mut opened, mut errors) = (Vec::new(), Vec::new());
        for (tls, known, configured, defaults) in [
            (false, self.status.http, config.http_port, [80, 8080]),
            (true, self.status.https, config.https_port, [443, 8443]),
        ] {
            if known.is_none() {
                match bind_allowed(context, configured, defaults, tls).await {
                    Ok(socket) => opened.push(Listener { socket, tls }),
                    Err(message) => errors.push(message),
                }
            }
        }
        if !opened.is_empty()
            && let Err(error) = self.serve(proxy, opened)
        {
            errors.push(format!("cannot start the HTTP proxy: {error}"));
        }
        for error in errors.iter().filter(|error| !self.status.errors.contains(error)) {
            warn!(error, "the Ingress proxy does not listen");
            if let Some(node) = context.node.object.borrow().as_ref() {
                context
                    .node
                    .events
                    .node(node, true, "FailedToListen", format!("Ingress: {error}"));
            }
        }
        self.retry = (!errors.is_empty()).then(|| Instant::now() + RETRY_INTERVAL);
        self.status.errors = errors;
    }

    fn serve(&mut self, proxy: &Proxy, listeners: Vec<Listener>) -> io::Result<()> {
        let describe = |listener: &Listener| {
            Ok((
                listener.tls,
                listener.socket.local_addr()?,
                listener.socket.try_clone()?,
            ))
        };
        let described = listeners.iter().map(describe).collect::<io::Result<Vec<_>>>()?;
        let port = |wanted, known: Option<SocketAddr>| {
            let new = described
                .iter()
                .find(|(tls, ..)| *tls == wanted)
                .map(|(_, address, _)| *address);
            new.or(known).map(|address| address.port())
        };
        proxy.set_ingress_ports(IngressPorts {
            address: None,
            http: port(false, self.status.http),
            https: port(true, self.status.https),
        });
        match proxy.serve(listeners.into_iter().map(|listener| listener.socket).collect()) {
            Ok(server) => self.servers.push(server),
            Err(error) => {
                described.iter().for_each(|(_, _, socket)| shut_down(socket));
                return Err(error);
            }
        }
        for (tls, address, socket) in described {
            info!(%address, tls, "the Ingress proxy listens");
            let known = if tls {
                &mut self.status.https
            } else {
                &mut self.status.http
            };
            *known = Some(address);
            self.sockets.push(socket);
        }
        Ok(())
    }

    /// Closes the ports at once, and lets requests finish in the background.
    pub fn close(&mut self) {
        let closed = std::mem::take(self);
        for server in closed.servers {
            tokio::spawn(server.stop(DRAIN_TIMEOUT));
        }
        closed.sockets.iter().for_each(shut_down);
    }
}

/// Ends listening for all holders of the socket, such as the monitor or systemd, which keep it across restarts of the agent.
fn shut_down(socket: &TcpListener) {
    let _ = rustix::net::shutdown(socket, rustix::net::Shutdown::Both);
}

/// Binds the configured port, or else the standard one if that is permitted, or else the unprivileged one.
async fn bind_allowed(
    context: &Context,
    configured: Option<u16>,
    [standard, unprivileged]: [u16; 2],
    tls: bool,
) -> Result<TcpListener, String> {
    let is_denied = |error: &io::Error| error.kind() == io::ErrorKind::PermissionDenied;
    let mut port = configured.unwrap_or(standard);
    let mut bound = bind(context, port).await;
    if configured.is_none() && bound.as_ref().is_err_and(is_denied) {
        port = unprivileged;
        bound = bind(context, port).await;
    }
    let flag = if tls {
        "--ingress-https-port"
    } else {
        "--ingress-http-port"
    };
    bound.map_err(|error| {
        let remedy = match error.kind() {
            io::ErrorKind::AddrInUse => format!("; free it, or choose another with {flag}"),
            io::ErrorKind::AddrNotAvailable => "; check --ingress-address".to_owned(),
            io::ErrorKind::PermissionDenied => {
                format!("; lower net.ipv4.ip_unprivileged_port_start, or choose another with {flag}")
            }
            _ => String::new(),
        };
        format!("cannot listen on port {port}: {error}{remedy}")
    })
}

async fn bind(context: &Context, port: u16) -> io::Result<TcpListener> {
    let proxy = context
        .proxy()
        .ok_or_else(|| io::Error::other("the Service proxy is not running"))?;
    if let Some(ip) = context.config.ingress.address {
        return proxy.host_listener((ip, port).into()).await;
    }
    match proxy.host_listener((Ipv6Addr::UNSPECIFIED, port).into()).await {
        Err(error)
            if matches!(
                error.raw_os_error(),
                Some(libc::EAFNOSUPPORT | libc::EADDRNOTAVAIL)
            ) =>
        {
            proxy.host_listener((Ipv4Addr::UNSPECIFIED, port).into()).await
        }
        bound => bound,
    }
}

/// Keeps the Node's annotation equal to the status. `None` leaves that of the previous agent in place.
pub(super) async fn publish(context: Arc<Context>, mut status: watch::Receiver<Option<Status>>) {
    let api: Api<Node> = Api::all(context.node.client.clone());
    let mut node = context.node.object.subscribe();
    loop {
        let current = node
            .borrow_and_update()
            .clone()
            .zip(status.borrow_and_update().clone());
        if let Some((node, status)) = current {
            let wanted = (status != Status::default()).then(|| json!(status).to_string());
            let patch = Patch::Merge(json!({"metadata": {"annotations": {LISTENERS: wanted}}}));
            if node.annotations().get(LISTENERS) != wanted.as_ref()
                && let Err(error) = api
                    .patch(&context.node.name, &PatchParams::default(), &patch)
                    .await
            {
                warn!(%error, "publishing the Ingress listeners failed");
                tokio::time::sleep(jittered(RETRY_INTERVAL)).await;
                continue;
            }
        }
        tokio::select! {
            Ok(()) = status.changed() => {}
            Ok(()) = node.changed() => {}
            else => return,
        }
    }
}
