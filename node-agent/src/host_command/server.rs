//! The agent's side of `skiff exec`: creates one network namespace for each process that connects, and takes
//! over those of the previous agent.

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
use skiff_http::bulk::copy_both_ways;
use skiff_netns_proxy::netns::Namespace;
use skiff_node_client::NodeContext;
use skiff_support::chain;
use skiff_tasks::{Tasks, offload::blocking};
use skiff_traffic::Traffic;
use tokio::{
    io::{AsyncWriteExt as _, unix::AsyncFd},
    net::{TcpListener, TcpStream, UnixListener, UnixStream},
    sync::Semaphore,
    task::JoinSet,
};
use tracing::{debug, warn};

use super::{Answer, Grant, SOCKET};
use crate::{Config, command_record::CommandRecord};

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
    for record in CommandRecord::all(&config.run_dir) {
        tokio::spawn(Arc::clone(&server).adopt(record));
    }
    tasks.spawn_until_stop(async move {
        loop {
            let mut stream = match listener.accept().await {
                Ok((stream, _)) => stream,
                Err(error) => {
                    debug!(%error, "failed to accept a command of `skiff exec`");
                    tokio::time::sleep(ACCEPT_RETRY).await;
                    continue;
                }
            };
            let server = Arc::clone(&server);
            tokio::spawn(async move {
                if let Err(error) = server.serve(&mut stream).await {
                    // A client that has gone needs no answer.
                    let _ = answer(&mut stream, Err(chain(&*error))).await;
                }
            });
        }
    });
}

fn listen(path: &Path) -> io::Result<UnixListener> {
    // If an old socket stays, binding fails.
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
    /// Gives the client a new namespace, and keeps it attached until the client's process exits.
    #[tracing::instrument(name = "host_command", skip_all)]
    async fn serve(&self, stream: &mut UnixStream) -> Result<()> {
        let pid = peer_pid(stream)?;
        let process = watch_process(pid)?;
        let permit = self.commands.try_acquire().ok();
        let _permit = permit.with_context(|| format!("{MAX_COMMANDS} commands are running already"))?;
        tokio::select! {
            _ = self.traffic.network() => {}
            _ = process.readable() => return Ok(()),
        }
        let created = blocking(|| Namespace::create("exec")).await;
        let namespace = created.context("create a network namespace")?;
        let record = CommandRecord::new(pid, namespace.id()?)?;
        let served = async {
            record.save(&self.config.run_dir).context("record the command")?;
            let _forwarders = self.attach(record, &namespace).await?;
            let grant = Grant {
                namespace: namespace.as_fd().as_raw_fd(),
                dns: self.config.cluster_dns,
                domain: self.config.cluster_domain.clone(),
                resolv_conf: self.config.resolv_conf.clone(),
            };
            answer(stream, Ok(grant)).await?;
            Ok(process.readable().await.map(drop)?)
        };
        let served = served.await;
        self.detach(record).await;
        served
    }

    /// Keeps the namespace of a command that an earlier agent has served attached, until the command exits.
    #[tracing::instrument(name = "host_command", skip_all, fields(pid = record.pid))]
    async fn adopt(self: Arc<Self>, record: CommandRecord) {
        let _permit = self.commands.try_acquire();
        // The PID is watched first, so that the check of the record also vouches for the pidfd. A command
        // that cannot be identified has exited, or must not be attached.
        if let (Ok(process), Ok(network)) = (watch_process(record.pid), record.network()) {
            let attached = async {
                let namespace = blocking(|| Namespace::enter("exec", network.into())).await?;
                self.attach(record, &namespace).await
            };
            match attached.await {
                Ok(_forwarders) => {
                    // An error means that the runtime is shutting down.
                    let _ = process.readable().await;
                }
                Err(error) => warn!(
                    error = chain(&*error),
                    "a command of `skiff exec` has lost the pod network"
                ),
            }
        }
        self.detach(record).await;
    }

    /// Attaches a namespace to the pod network. Forwards the API's loopback ports until the result is
    /// dropped, so that the host's kubeconfig works inside.
    async fn attach(&self, record: CommandRecord, namespace: &Namespace) -> Result<JoinSet<()>> {
        let network = self.traffic.network().await;
        network
            .attach(&record.uid(), namespace.as_fd().try_clone_to_owned()?)
            .await?;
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
        Ok(forwarders)
    }

    async fn detach(&self, record: CommandRecord) {
        if let Err(error) = self.traffic.network().await.detach(&record.uid()).await {
            warn!(
                error = chain(&error),
                "failed to detach a command from the pod network"
            );
        }
        record.remove(&self.config.run_dir);
    }
}

/// Returns the PID of the client, which must run as the agent's user.
fn peer_pid(stream: &UnixStream) -> Result<u32> {
    let peer = stream.peer_cred()?;
    ensure!(
        peer.uid() == geteuid().as_raw(),
        "only the user who runs the node may use its network"
    );
    let pid = peer
        .pid()
        .and_then(|pid| u32::try_from(pid).ok())
        .filter(|pid| *pid != 0);
    pid.context("the agent runs in another PID namespace")
}

/// Returns a pidfd that becomes readable when the process exits.
fn watch_process(pid: u32) -> Result<AsyncFd<OwnedFd>> {
    let pid = Pid::from_raw(pid.cast_signed()).context("invalid PID")?;
    Ok(skiff_tasks::watch_readable(pidfd_open(
        pid,
        PidfdFlags::empty(),
    )?)?)
}

/// Passes connections on to `address` of the host. They end with this task.
async fn forward(listener: TcpListener, address: SocketAddr, permits: Arc<Semaphore>) {
    let mut connections = JoinSet::new();
    loop {
        let client = match listener.accept().await {
            Ok((client, _)) => client,
            Err(error) => {
                debug!(%error, "failed to accept a command's connection to the API");
                tokio::time::sleep(ACCEPT_RETRY).await;
                continue;
            }
        };
        while connections.try_join_next().is_some() {}
        let permit = Arc::clone(&permits).acquire_owned().await;
        connections.spawn(async move {
            let _permit = permit;
            let server = TcpStream::connect(address).await?;
            client.set_nodelay(true)?;
            server.set_nodelay(true)?;
            copy_both_ways(client, server).await
        });
    }
}
