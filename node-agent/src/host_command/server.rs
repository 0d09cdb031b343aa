//! The agent's side of `skiff exec`: creates one network namespace for each process that connects.

use std::{
    fs, io,
    net::SocketAddr,
    os::{
        fd::{AsFd as _, AsRawFd as _, OwnedFd},
        unix::fs::PermissionsExt as _,
    },
    path::Path,
    sync::Arc,
    time::Duration,
};

use anyhow::{Context as _, Result, ensure};
use rustix::process::{Pid, PidfdFlags, geteuid, pidfd_open};
use skiff_netns_proxy::netns::Namespace;
use skiff_node_client::NodeContext;
use skiff_support::chain;
use skiff_tasks::{Tasks, offload::blocking};
use skiff_traffic::Traffic;
use tokio::{
    io::{AsyncWriteExt as _, copy_bidirectional, unix::AsyncFd},
    net::{TcpListener, TcpStream, UnixListener, UnixStream},
    sync::Semaphore,
    task::JoinSet,
};
use tracing::warn;

use super::{Answer, Grant, SOCKET};
use crate::Config;

/// The limit of concurrent commands. Each takes an address of the node's pod range.
const MAX_COMMANDS: usize = 32;
/// The limit of API connections of all commands together. Further connections wait.
const MAX_API_CONNECTIONS: usize = 256;
const ACCEPT_RETRY: Duration = Duration::from_millis(100);

struct Server {
    config: Config,
    node: Arc<NodeContext>,
    traffic: Traffic,
    commands: Semaphore,
    api_connections: Arc<Semaphore>,
}

/// Listens in the background. A failure only disables `skiff exec`.
pub(crate) fn start(config: &Config, node: Arc<NodeContext>, traffic: Traffic, tasks: &Tasks) {
    let listener = match listen(&config.run_dir.join(SOCKET)) {
        Ok(listener) => listener,
        Err(error) => {
            warn!(%error, "cannot listen for `skiff exec`");
            return;
        }
    };
    let server = Arc::new(Server {
        config: config.clone(),
        node,
        traffic,
        commands: Semaphore::new(MAX_COMMANDS),
        api_connections: Arc::new(Semaphore::new(MAX_API_CONNECTIONS)),
    });
    tasks.spawn_until_stop(async move {
        for number in 0_u64.. {
            let Ok((mut stream, _)) = listener.accept().await else {
                tokio::time::sleep(ACCEPT_RETRY).await;
                continue;
            };
            let server = Arc::clone(&server);
            tokio::spawn(async move {
                // The next agent frees the address, because no pod has this UID.
                if let Err(error) = server.serve(&mut stream, &format!("exec-{number}")).await {
                    let _ = answer(&mut stream, Err(chain(&*error))).await;
                }
            });
        }
    });
}

fn listen(path: &Path) -> io::Result<UnixListener> {
    let _ = fs::remove_file(path);
    let listener = UnixListener::bind(path)?;
    fs::set_permissions(path, fs::Permissions::from_mode(0o600))?;
    Ok(listener)
}

async fn answer(stream: &mut UnixStream, answer: Answer) -> io::Result<()> {
    stream.write_all(&serde_json::to_vec(&answer)?).await?;
    stream.shutdown().await
}

impl Server {
    async fn serve(&self, stream: &mut UnixStream, uid: &str) -> Result<()> {
        let process = peer_process(stream)?;
        let permit = self.commands.try_acquire().ok();
        let _permit = permit.with_context(|| format!("{MAX_COMMANDS} commands are running already"))?;
        let network = tokio::select! {
            network = self.traffic.network() => network,
            _ = process.readable() => return Ok(()),
        };
        let served = async {
            let created = blocking(|| Namespace::create("exec")).await;
            let namespace = created.context("create a network namespace")?;
            network
                .attach(uid, namespace.as_fd().try_clone_to_owned()?)
                .await?;
            // The API's loopback ports are forwarded, so that the host's kubeconfig works inside.
            let mut forwarders = JoinSet::new();
            for address in self.node.local_server().into_iter().chain([self.node.forwarder]) {
                let listener = namespace
                    .tcp_listener(address)
                    .await
                    .context("forward the API's port")?;
                forwarders.spawn(forward(
                    TcpListener::from_std(listener)?,
                    address,
                    Arc::clone(&self.api_connections),
                ));
            }
            let grant = Grant {
                namespace: namespace.as_fd().as_raw_fd(),
                dns: self.config.cluster_dns,
                domain: self.config.cluster_domain.clone(),
            };
            answer(stream, Ok(grant)).await?;
            Ok(process.readable().await.map(drop)?)
        };
        let served = served.await;
        if let Err(error) = network.detach(uid).await {
            warn!(
                error = chain(&error),
                "failed to detach a command from the pod network"
            );
        }
        served
    }
}

/// Returns a pidfd of the client, which must run as the agent's user.
fn peer_process(stream: &UnixStream) -> Result<AsyncFd<OwnedFd>> {
    let peer = stream.peer_cred()?;
    ensure!(
        peer.uid() == geteuid().as_raw(),
        "only the user who runs the node may use its network"
    );
    let pid = peer.pid().and_then(Pid::from_raw);
    let pidfd = pidfd_open(
        pid.context("the agent runs in another PID namespace")?,
        PidfdFlags::empty(),
    )?;
    Ok(skiff_tasks::watch_readable(pidfd)?)
}

/// Passes connections on to `address` of the host. They end with this task.
async fn forward(listener: TcpListener, address: SocketAddr, permits: Arc<Semaphore>) {
    let mut connections = JoinSet::new();
    loop {
        let Ok((mut client, _)) = listener.accept().await else {
            tokio::time::sleep(ACCEPT_RETRY).await;
            continue;
        };
        while connections.try_join_next().is_some() {}
        let permit = Arc::clone(&permits).acquire_owned().await;
        connections.spawn(async move {
            let _permit = permit;
            let mut server = TcpStream::connect(address).await?;
            client.set_nodelay(true)?;
            server.set_nodelay(true)?;
            copy_bidirectional(&mut client, &mut server).await
        });
    }
}
