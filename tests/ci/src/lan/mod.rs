//! Several hosts on one machine: network namespaces around a bridge.
//!
//! ```text
//!   host 1 (eth0 192.168.50.11) ──┐
//!   host 2 (eth0 192.168.50.12) ──┼── bridge (lan0 192.168.50.1: default route, registry of the tests)
//!   host 3 …                    ──┘
//! ```

mod link;

use std::{
    collections::BTreeMap,
    fs,
    io::ErrorKind,
    net::Ipv4Addr,
    ops::Deref,
    os::unix::{fs::PermissionsExt, net::UnixDatagram},
    path::PathBuf,
    process::{Child, Stdio},
    sync::{
        Arc, Mutex, MutexGuard, OnceLock, PoisonError,
        atomic::{AtomicU8, Ordering},
    },
    time::{Duration, Instant},
};

use anyhow::{Context, Result, bail, ensure};
use k8s_openapi::api::core::v1::Node;
use kube::{Api, runtime::wait::await_condition};
use rustix::process::{Pid, Signal, kill_process};

pub use link::{Direction, Link};

use crate::{Cluster, Output, Registry, User, Words, deadline, netns::Netns};

/// The API server port of every host; each has its own network namespace.
pub const API_PORT: u16 = 6443;

/// Time for a program to exit after SIGTERM.
const STOP_TIMEOUT: Duration = Duration::from_secs(20);

/// An isolated network of hosts. It is removed with its last host.
#[derive(Debug)]
pub struct Lan {
    switch: Netns,
    registry: OnceLock<Arc<Registry>>,
    hosts: AtomicU8,
}

impl Lan {
    /// Address of the bridge, the hosts' default gateway. Its listeners stand for the world outside the
    /// cluster.
    pub const GATEWAY: Ipv4Addr = Ipv4Addr::new(192, 168, 50, 1);

    /// Idle timeout of a UDP flow in the routers, as short as that of the strictest real ones.
    pub const NAT_UDP_TIMEOUT: Duration = Duration::from_secs(30);

    /// Creates a bridge without hosts.
    ///
    /// # Errors
    /// [`UnmetNeed`](crate::UnmetNeed) for ordinary users, and without iproute2 and util-linux.
    pub fn new() -> Result<Self> {
        let switch = Netns::create()?;
        // A bridge without a MAC address of its own takes the lowest of its ports. Adding or removing a host
        // would then leave the other hosts with a stale ARP entry for the gateway.
        switch.ip("link add lan0 address 02:5f:c0:a8:32:01 type bridge")?;
        switch.ip(&format!("address add {}/24 dev lan0", Self::GATEWAY))?;
        switch.ip("link set lan0 up")?;
        Ok(Self {
            switch,
            registry: OnceLock::new(),
            hosts: AtomicU8::new(0),
        })
    }

    /// The namespace of the bridge.
    pub fn switch(&self) -> &Netns {
        &self.switch
    }

    /// Returns the registry of test images, which all hosts can reach.
    pub fn registry(&self) -> Result<&Arc<Registry>> {
        if self.registry.get().is_none() {
            let _ = self
                .registry
                .set(Arc::new(Registry::in_network(&self.switch, Self::GATEWAY)?));
        }
        self.registry.get().context("the registry")
    }

    /// Creates an idle network namespace with `eth0` on the bridge, an address and a default route.
    ///
    /// # Errors
    /// As [`Netns::create`].
    pub fn link(&self) -> Result<Link> {
        Link::plug(&self.switch, self.next())
    }

    fn next(&self) -> u8 {
        self.hosts.fetch_add(1, Ordering::Relaxed) + 1
    }

    /// Creates a host: a [`Link`] whose programs run as `user`, with their own data and run directories.
    ///
    /// # Errors
    /// As [`Cluster::new`].
    pub fn host(&self, user: User) -> Result<Host> {
        self.host_at(self.link()?, user)
    }

    /// Creates a host behind its own masquerading router (see [`Self::NAT_UDP_TIMEOUT`]), so that only peers
    /// that it has contacted can reach it. Its link has an MTU of `mtu` bytes.
    ///
    /// # Errors
    /// As [`Self::host`].
    pub fn host_behind_router(&self, user: User, mtu: u32) -> Result<Host> {
        let link = self.link()?.plug_behind(self.next(), mtu)?;
        self.host_at(link, user)
    }

    /// Creates a host with a private address, to which its provider maps [`Link::public_address`].
    ///
    /// # Errors
    /// As [`Self::host`].
    pub fn rented_host(&self, user: User) -> Result<Host> {
        let link = self.link()?.plug_mapped(self.next())?;
        self.host_at(link, user)
    }

    fn host_at(&self, link: Link, user: User) -> Result<Host> {
        Ok(Host {
            cluster: Cluster::in_network(user, link.netns().clone(), API_PORT, Arc::clone(self.registry()?))?,
            name: format!("host-{}", link.number()),
            link,
            programs: Mutex::default(),
        })
    }
}

/// A host of a [`Lan`]; also a [`Cluster`], for requests to its API server. Dropping it stops its
/// programs, then drops the cluster.
#[derive(Debug)]
pub struct Host {
    cluster: Cluster,
    link: Link,
    name: String,
    /// The started programs, by the first word of their command line.
    programs: Mutex<BTreeMap<String, Child>>,
}

impl Deref for Host {
    type Target = Cluster;

    fn deref(&self) -> &Cluster {
        &self.cluster
    }
}

impl Host {
    /// Returns the host's link.
    pub fn link(&self) -> &Link {
        &self.link
    }

    /// Its name, for `--node-name`: all hosts have the host name of the machine.
    pub fn name(&self) -> &str {
        &self.name
    }

    /// Returns the host's current address.
    pub fn address(&self) -> Ipv4Addr {
        self.link.address()
    }

    /// Returns the URL of the host's API server.
    pub fn url(&self) -> String {
        format!("https://{}:{API_PORT}", self.link.public_address())
    }

    /// Starts `skiff WORDS`, whose first word must be the command, and leaves it running. Its output goes to
    /// [`Cluster::last_words`].
    pub fn start(&self, words: impl Words) -> Result<()> {
        let words = words.words();
        let role = words.first().context("a command")?.clone();
        let log = fs::File::options()
            .create(true)
            .append(true)
            .open(self.home().join(format!("{role}.log")))?;
        // The directories go on the command line, not only in the environment, because that is how the
        // cluster's processes are found.
        let folder = |dir: PathBuf| dir.to_string_lossy().into_owned();
        let mut all = vec!["--data-dir".to_owned(), folder(self.data_dir())];
        all.extend(["--run-dir".to_owned(), folder(self.run_dir())]);
        all.extend(words);
        let mut command = self.skiff_command(all)?;
        let child = command
            .env("NOTIFY_SOCKET", self.notify_socket())
            .stdin(Stdio::null())
            .stdout(log.try_clone()?)
            .stderr(log)
            .spawn()
            .with_context(|| format!("start {command:?}"))?;
        locked(&self.programs).insert(role, child);
        Ok(())
    }

    /// Signals the program that was started with this command.
    pub fn signal(&self, role: &str, signal: Signal) -> Result<()> {
        let pid = locked(&self.programs).get(role).map(Pid::from_child);
        Ok(kill_process(
            pid.with_context(|| format!("{role} does not run"))?,
            signal,
        )?)
    }

    /// Signals the program that was started with this command, and waits for it to exit.
    pub fn end(&self, role: &str, signal: Signal) -> Result<()> {
        let child = locked(&self.programs).remove(role);
        let mut child = child.with_context(|| format!("{role} does not run"))?;
        let pid = Pid::from_raw(i32::try_from(child.id())?).context("process id")?;
        // The PID cannot be reused before we have waited: at worst it is a zombie.
        let _ = kill_process(pid, signal);
        let end = Instant::now() + STOP_TIMEOUT;
        while child.try_wait()?.is_none() {
            if Instant::now() > end {
                child.kill()?;
                child.wait()?;
                bail!("{role} did not end within {STOP_TIMEOUT:?} of {signal:?}");
            }
            std::thread::sleep(Duration::from_millis(10));
        }
        Ok(())
    }

    fn notify_socket(&self) -> PathBuf {
        self.home().join("notify.sock")
    }

    /// Starts `skiff server OPTIONS` and waits until it is ready.
    pub fn serve(&self, options: impl Words) -> Result<()> {
        let mut words = vec!["server".to_owned(), "--port".into(), API_PORT.to_string()];
        words.extend(options.words());
        self.start_ready(words)
    }

    /// Starts a program as [`Self::start`] does, and waits for its readiness notification, as systemd does
    /// (sd_notify(3)).
    fn start_ready(&self, words: Vec<String>) -> Result<()> {
        let socket = self.notify_socket();
        let _ = fs::remove_file(&socket);
        let notify = UnixDatagram::bind(&socket)?;
        fs::set_permissions(&socket, fs::Permissions::from_mode(0o666))?;
        notify.set_read_timeout(Some(deadline()))?;
        self.start(words)?;
        let mut message = [0; 256];
        // A call with a timeout is not restarted after SIGCHLD (signal(7)).
        let received = loop {
            match notify.recv(&mut message) {
                Err(error) if error.kind() == ErrorKind::Interrupted => {}
                received => break received,
            }
        };
        let length =
            received.with_context(|| format!("it did not say that it is ready\n{}", self.last_words()))?;
        ensure!(
            message[..length].starts_with(b"READY=1"),
            "an odd message instead of being ready"
        );
        Ok(())
    }

    /// Starts `skiff agent OPTIONS`, which joins `server` as [`Self::name`]. Does not wait for the Node.
    pub fn join(&self, server: &Self, options: impl Words) -> Result<()> {
        let token = server.skiff("token").succeeds()?;
        let mut words: Vec<String> = ["agent", "--join", &server.url(), "--token", token.trim()]
            .map(str::to_owned)
            .into();
        words.extend(self.node_options());
        words.extend(options.words());
        self.start_ready(words)
    }

    /// Joins `server`, and runs the agent under a monitor, which restarts it. Waits until its network is up
    /// and the Node is ready.
    pub fn join_monitored(&self, server: &Self, options: impl Words) -> Result<()> {
        self.join(server, "")?;
        self.end("agent", Signal::TERM)?;
        self.start([vec!["monitor".to_owned()], self.node_options(), options.words()].concat())?;
        crate::eventually("the agent's network", || {
            let log = fs::read_to_string(self.data_dir().join("logs/agent.log"))?;
            ensure!(log.contains("pod network is up"), "{log}");
            Ok(())
        })?;
        server.wait_nodes_ready(&[self])
    }

    /// Options of `skiff agent` and `skiff up` for this host: its name, and the registry of the tests.
    pub fn node_options(&self) -> Vec<String> {
        let registry = self.registry().map(Registry::address).unwrap_or_default();
        vec![
            format!("--node-name={}", self.name),
            format!("--insecure-registry={registry}"),
        ]
    }

    /// Watches a Node on this host's API server until `condition` is true of it.
    pub fn wait_node(&self, name: &str, what: &str, condition: impl Fn(&Node) -> bool) -> Result<Node> {
        let nodes: Api<Node> = Api::all(self.client());
        let is_met = |node: Option<&Node>| node.is_some_and(&condition);
        let waited = self
            .block_on(async { tokio::time::timeout(deadline(), await_condition(nodes, name, is_met)).await });
        match waited {
            Ok(node) => node?.context("the node"),
            Err(_) => bail!(
                "waited in vain for node {name} {what}\n{}",
                self.kubectl(["describe", "node", name])
            ),
        }
    }

    /// Waits until these hosts are ready nodes of this host's cluster.
    pub fn wait_nodes_ready(&self, hosts: &[&Self]) -> Result<()> {
        for host in hosts {
            let ready = self.wait_node(host.name(), "to be ready", node_is_ready);
            ready.with_context(|| format!("{}\n{}", host.name(), host.last_words()))?;
        }
        Ok(())
    }

    /// Runs a program to completion in the host's network namespace, as the test's user.
    pub fn run(&self, program: &str, words: impl Words) -> Result<Output> {
        crate::run(self.link.netns().command(program).args(words.words()))
    }
}

impl Drop for Host {
    fn drop(&mut self) {
        let roles: Vec<String> = locked(&self.programs).keys().cloned().collect();
        // The agent stops first, because it may still need the server.
        for role in roles {
            if let Err(error) = self.end(&role, Signal::TERM) {
                eprintln!("{}: {error:#}", self.name);
            }
        }
    }
}

/// Whether a Node reports Ready.
pub fn node_is_ready(node: &Node) -> bool {
    let conditions = node.status.as_ref().and_then(|status| status.conditions.as_ref());
    conditions
        .into_iter()
        .flatten()
        .any(|condition| condition.type_ == "Ready" && condition.status == "True")
}

fn locked<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
