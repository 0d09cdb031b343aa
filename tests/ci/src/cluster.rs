//! A cluster of `skiff up` for tests.

use std::{
    collections::BTreeSet,
    fs,
    net::TcpListener,
    os::unix::fs::PermissionsExt,
    path::{Path, PathBuf},
    process::Command,
    sync::{
        Arc, Mutex, MutexGuard, OnceLock, PoisonError,
        atomic::{AtomicU16, AtomicU32, Ordering},
    },
};

use anyhow::{Context, Result};
use futures::TryStreamExt;
use k8s_openapi::api::core::v1::Pod;
use kube::{
    Api, Client, Config,
    config::{KubeConfigOptions, Kubeconfig},
    runtime::{WatchStreamExt, watcher},
};
use tempfile::TempDir;
use tokio::runtime::Runtime;

use crate::{
    Background, Clock, Namespace, Output, Process, Registry, Role, User, Words, deadline,
    kept::Kept,
    leftovers::{self, Traces},
    need, need_disk,
    netns::Netns,
    process,
    user::Program,
};

/// File name of the binary that [`Cluster::install`] puts into a cluster's folder.
const INSTALLED: &str = "skiff";

static SHARED_ROOT: Kept<Cluster> = Kept::new();
static SHARED_ORDINARY: Kept<Cluster> = Kept::new();

/// A cluster with its own directories and port. Dropping it runs `skiff down --purge`, and panics if anything
/// is left.
pub struct Cluster {
    user: User,
    /// The file that skiff sees as `/etc/subuid` and `/etc/subgid`, if not the machine's.
    id_ranges: OnceLock<PathBuf>,
    /// The directory with `state/{data,run}` for skiff, which must be empty in the end, and `home` for
    /// kubectl.
    dir: TempDir,
    /// The cluster's fake clock, if it has one.
    clock: OnceLock<Clock>,
    /// The cluster's network namespace on a [`Lan`](crate::Lan); `None` for the host's.
    netns: Option<Netns>,
    port: u16,
    program: Program,
    kubectl: PathBuf,
    runtime: Option<Runtime>,
    client: OnceLock<Client>,
    registry: OnceLock<Arc<Registry>>,
    pods: Arc<Mutex<BTreeSet<String>>>,
    namespaces: AtomicU32,
}

impl std::fmt::Debug for Cluster {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Cluster")
            .field("user", &self.user)
            .field("dir", &self.dir)
            .finish_non_exhaustive()
    }
}

impl Cluster {
    /// Starts a cluster and waits until its node is ready.
    ///
    /// # Errors
    /// [`UnmetNeed`](crate::UnmetNeed) if the machine lacks a requirement; the output of `skiff up` if that
    /// fails.
    pub fn start(user: User) -> Result<Self> {
        Self::start_with(user, "")
    }

    /// As [`Self::start`], with further options of `skiff up`.
    pub fn start_with(user: User, options: impl Words) -> Result<Self> {
        let cluster = Self::new(user)?;
        cluster.up(options).succeeds()?;
        Ok(cluster)
    }

    /// Returns this user's cluster that all tests share. It starts on first use, and stops after the last
    /// test.
    pub fn shared(user: User) -> Result<Arc<Self>> {
        let shared = match user {
            User::Root => &SHARED_ROOT,
            User::Ordinary => &SHARED_ORDINARY,
        };
        shared.get_or_start(|| Self::start(user))
    }

    /// Removes the shared clusters, for the caller to drop.
    pub(crate) fn take_shared() -> [Option<Arc<Self>>; 2] {
        [SHARED_ROOT.take(), SHARED_ORDINARY.take()]
    }

    /// Allocates directories and a port, and starts nothing: see [`Self::up`].
    pub fn new(user: User) -> Result<Self> {
        Self::prepare(user, None, free_port()?)
    }

    /// Allocates a cluster as [`Self::new`] does, but in a network namespace and with that network's
    /// registry.
    pub(crate) fn in_network(user: User, netns: Netns, port: u16, registry: Arc<Registry>) -> Result<Self> {
        let cluster = Self::prepare(user, Some(netns), port)?;
        let _ = cluster.registry.set(registry);
        Ok(cluster)
    }

    fn prepare(user: User, netns: Option<Netns>, port: u16) -> Result<Self> {
        user.available()?;
        need_disk(Path::new("/tmp"))?;
        let kubectl = need("kubectl")?;
        let _ = skiff_socket::tls::ring_provider().install_default();
        let dir = loop {
            let dir = TempDir::with_prefix_in("skiff-", "/tmp").context("make a folder")?;
            if leftovers::claim_name(dir.path()) {
                break dir;
            }
        };
        fs::set_permissions(dir.path(), fs::Permissions::from_mode(0o755))?;
        for name in ["state", "home"] {
            fs::create_dir(dir.path().join(name))?;
            user.own(&dir.path().join(name))?;
        }
        let mut runtime = tokio::runtime::Builder::new_multi_thread();
        runtime.worker_threads(2).enable_all();
        if let Some(netns) = netns.clone() {
            runtime.on_thread_start(move || netns.enter());
        }
        let runtime = runtime.build()?;
        Ok(Self {
            user,
            id_ranges: OnceLock::new(),
            clock: OnceLock::new(),
            program: Program::find(user)?,
            dir,
            netns,
            port,
            kubectl,
            runtime: Some(runtime),
            client: OnceLock::new(),
            registry: OnceLock::new(),
            pods: Arc::default(),
            namespaces: AtomicU32::new(0),
        })
    }

    /// Hides `/etc/subuid` and `/etc/subgid` from skiff, as on a machine whose administrator gave this user
    /// no range.
    ///
    /// # Errors
    /// [`UnmetNeed`](crate::UnmetNeed) unless root runs the tests.
    pub fn without_id_range(self) -> Result<Self> {
        self.replace_id_ranges("").map(|()| self)
    }

    /// Shows skiff this text as `/etc/subuid` and `/etc/subgid`. Fails as [`Self::without_id_range`] does.
    pub fn replace_id_ranges(&self, text: &str) -> Result<()> {
        crate::need_root()?;
        need("unshare")?;
        let file = self.id_ranges.get_or_init(|| self.dir.path().join("subid"));
        fs::write(file, text)?;
        Ok(fs::set_permissions(file, fs::Permissions::from_mode(0o644))?)
    }

    /// Installs a binary as this cluster's `skiff`. It replaces the previous one at the same path, as a
    /// package upgrade does.
    pub fn install(&self, binary: &Path) -> Result<()> {
        let staged = self.dir.path().join("skiff.new");
        let installed = self.dir.path().join(INSTALLED);
        fs::hard_link(binary, &staged).with_context(|| format!("link {binary:?} to {staged:?}"))?;
        Ok(fs::rename(staged, installed)?)
    }

    /// Installs a new copy of the binary under test.
    pub fn install_current(&self) -> Result<()> {
        let staged = self.dir.path().join("skiff.new");
        // A child makes the copy: a program cannot be executed while another thread's fork still has it open
        // for writing.
        crate::run(Command::new("cp").arg(self.program.path()).arg(&staged))?.succeeds()?;
        Ok(fs::rename(staged, self.dir.path().join(INSTALLED))?)
    }

    /// Makes the programs that are started from here on use this clock.
    pub fn live_by(&self, clock: &Clock) {
        let _ = self.clock.set(clock.clone());
    }

    /// Runs `skiff up` with further options; also restarts the cluster. Unless the options or an earlier
    /// start have decided otherwise, the cluster is opened with `--lan`, because tests use the node's
    /// address.
    pub fn up(&self, options: impl Words) -> Output {
        let mut words = vec!["up".to_owned(), "--port".into(), self.port.to_string()];
        words.extend(options.words());
        if !words.iter().any(|word| word == "--local-only" || word == "--lan") && self.needs_lan_flag() {
            words.push("--lan".into());
        }
        let words: Vec<&str> = words.iter().map(String::as_str).collect();
        let output = self.skiff(words.as_slice());
        // On a `Lan` the watch would also see the pods of other hosts, which outlive this one.
        if output.code == 0 && self.netns.is_none() {
            self.note_pods();
        }
        output
    }

    /// Whether no start has said if the cluster is open, and its binary would close it. Releases up to 0.5.0
    /// are open without a flag.
    fn needs_lan_flag(&self) -> bool {
        let record = fs::read_to_string(self.data_dir().join("up.json"));
        let may_be_old = self.dir.path().join(INSTALLED).exists();
        !record.is_ok_and(|record| record.contains("local-only"))
            && (!may_be_old || self.skiff("up --help").stdout.contains("--lan"))
    }

    /// Runs `skiff down`.
    pub fn down(&self) -> Output {
        self.skiff("down")
    }

    /// Runs `skiff` with these arguments, as the cluster's user and for its directories.
    pub fn skiff(&self, words: impl Words) -> Output {
        finished(
            self.skiff_command(words)
                .and_then(|mut command| crate::run(&mut command)),
        )
    }

    /// [`Self::skiff`] as a command that is not started yet.
    pub fn skiff_command(&self, words: impl Words) -> Result<Command> {
        let installed = self.dir.path().join(INSTALLED);
        let binary = if installed.exists() {
            &installed
        } else {
            self.program.path()
        };
        self.users_command(binary, words)
    }

    /// Returns a command that runs any program as skiff runs: with its user, network and environment.
    pub fn users_command(&self, program: &Path, words: impl Words) -> Result<Command> {
        let mut command = self.user.command(program)?;
        if let Some(ranges) = self.id_ranges.get() {
            let script =
                "for file in /etc/subuid /etc/subgid; do mount --bind $0 $file || exit 1; done; exec \"$@\"";
            let mut outer = Command::new(need("unshare")?);
            outer
                .args(["--mount", "sh", "-c", script])
                .arg(ranges)
                .arg(command.get_program())
                .args(command.get_args())
                .current_dir("/");
            command = outer;
        }
        let mut command = self.in_its_network(command);
        command
            .args(words.words())
            .env("SKIFF_DATA_DIR", self.data_dir())
            .env("SKIFF_RUN_DIR", self.run_dir())
            .env("HOME", self.home())
            // The link `docker` passes commands on, and none may reach an engine of this machine.
            .env("DOCKER_HOST", format!("unix://{}/none", self.home().display()))
            // TMPDIR is in the state directory, so that the leftover check finds temporary files.
            .env("TMPDIR", self.dir.path().join("state"))
            .env_remove("XDG_RUNTIME_DIR")
            .env_remove("XDG_DATA_HOME")
            .env_remove("XDG_CACHE_HOME")
            .env_remove("SKIFF_IMAGE_CACHE_DIR")
            // Tests count downloads and free space, so only the test of the image cache turns it on.
            .env("SKIFF_IMAGE_CACHE_SIZE", "0")
            .env_remove("SKIFF_CLUSTER")
            .env_remove("KUBECONFIG");
        if let Some(clock) = self.clock.get() {
            clock.apply_to(&mut command);
        }
        Ok(command)
    }

    /// Wraps a command to run in the cluster's network namespace.
    pub(crate) fn in_its_network(&self, command: Command) -> Command {
        match &self.netns {
            Some(netns) => netns.wrap(&command),
            None => command,
        }
    }

    /// Runs `work` on this thread in the cluster's network namespace, to which new sockets then belong.
    pub fn inside<T>(&self, work: impl FnOnce() -> T) -> T {
        match &self.netns {
            Some(netns) => netns.inside(work),
            None => work(),
        }
    }

    /// Runs kubectl as the administrator.
    pub fn kubectl(&self, words: impl Words) -> Output {
        finished(crate::run(&mut self.kubectl_command(words)))
    }

    /// As [`Self::kubectl`], with standard input.
    pub fn kubectl_with_input(&self, words: impl Words, input: impl AsRef<[u8]>) -> Output {
        finished(crate::run_with_input(
            &mut self.kubectl_command(words),
            input.as_ref(),
        ))
    }

    /// [`Self::kubectl`] as a command that is not started yet.
    pub fn kubectl_command(&self, words: impl Words) -> Command {
        self.command_of_kubectl(&self.kubectl, words)
    }

    /// Returns a command as [`Self::kubectl_command`] does, but for the given kubectl binary.
    pub(crate) fn command_of_kubectl(&self, program: &Path, words: impl Words) -> Command {
        let mut command = self.in_its_network(Command::new(program));
        command
            .args(words.words())
            // A short-lived kubectl spends much of its CPU time on collecting garbage.
            .env("GOGC", "800")
            .env("KUBECONFIG", self.kubeconfig())
            .env("HOME", self.home())
            .current_dir(self.home());
        command
    }

    /// Starts kubectl in the background.
    pub fn kubectl_in_background(&self, words: impl Words) -> Result<Background> {
        Background::start(&mut self.kubectl_command(words))
    }

    /// The kubectl in `PATH`.
    pub(crate) fn kubectl_path(&self) -> &Path {
        &self.kubectl
    }

    /// Returns a client with the administrator's rights; use it inside [`Self::block_on`].
    pub fn client(&self) -> Client {
        let client = self.client.get_or_init(|| {
            self.block_on(self.connect())
                .expect("connect with the kubeconfig")
        });
        client.clone()
    }

    /// Returns a new client that does not retry; [`Self::client`] retries for minutes.
    pub fn client_that_asks_once(&self) -> Result<Client> {
        self.block_on(async {
            let mut config = self.config().await?;
            config.default_retry = false;
            Ok(Client::try_from(config)?)
        })
    }

    /// Returns the body of a path of the API, as `kubectl get --raw` does without starting a process.
    pub fn get_raw(&self, path: &str) -> Result<String> {
        let client = self.client_that_asks_once()?;
        let request = http::Request::get(path).body(Vec::new())?;
        let answer =
            self.block_on(async { tokio::time::timeout(deadline(), client.request_text(request)).await });
        answer?.with_context(|| format!("get {path}"))
    }

    async fn connect(&self) -> Result<Client> {
        Ok(Client::try_from(self.config().await?)?)
    }

    async fn config(&self) -> Result<Config> {
        let kubeconfig = Kubeconfig::read_from(self.kubeconfig()).context("read the kubeconfig")?;
        Ok(Config::from_custom_kubeconfig(kubeconfig, &KubeConfigOptions::default()).await?)
    }

    /// Runs a future to completion on the cluster's runtime.
    pub fn block_on<T>(&self, future: impl Future<Output = T>) -> T {
        self.inside(|| self.runtime().block_on(future))
    }

    /// The runtime of the cluster's clients.
    pub fn runtime(&self) -> &Runtime {
        self.runtime
            .as_ref()
            .expect("the runtime is there until the cluster is dropped")
    }

    /// Creates a namespace for a test, and waits for its ServiceAccount.
    pub fn namespace(&self) -> Result<Namespace<'_>> {
        let number = self.namespaces.fetch_add(1, Ordering::Relaxed);
        Namespace::create(self, format!("test-{number}"))
    }

    /// Returns the registry of test images, which starts on first use.
    pub fn registry(&self) -> Result<&Registry> {
        if self.registry.get().is_none() {
            let _ = self.registry.set(Registry::shared()?);
        }
        Ok(self.registry.get().context("the registry")?)
    }

    /// Returns the name of the image with this tag: `v1` serves "Hello from POD" and `v2` "Bye from POD", on
    /// port 8080.
    pub fn image(&self, tag: &str) -> Result<String> {
        Ok(self.registry()?.reference(tag))
    }

    /// Returns the cluster's running processes, including containers.
    pub fn processes(&self) -> Vec<Process> {
        process::in_cluster(self.dir.path())
    }

    /// The processes with this role.
    pub fn processes_with(&self, role: Role) -> Vec<Process> {
        self.processes()
            .into_iter()
            .filter(|process| process.role == role)
            .collect()
    }

    /// The user that owns the cluster.
    pub fn user(&self) -> User {
        self.user
    }

    /// Port of the API server.
    pub fn port(&self) -> u16 {
        self.port
    }

    /// The administrator's kubeconfig.
    pub fn kubeconfig(&self) -> PathBuf {
        self.data_dir().join("kubeconfig")
    }

    /// `--data-dir`.
    pub fn data_dir(&self) -> PathBuf {
        self.dir.path().join("state/data")
    }

    /// `--run-dir`.
    pub fn run_dir(&self) -> PathBuf {
        self.dir.path().join("state/run")
    }

    /// A directory for the test's files; also the home of kubectl and skiff.
    pub fn home(&self) -> PathBuf {
        self.dir.path().join("home")
    }

    /// Returns the tail of each log.
    pub fn last_words(&self) -> String {
        let mut text = String::new();
        for role in ["monitor", "server", "agent"] {
            // On a `Lan` host the test starts the programs, whose logs are in the home directory.
            for folder in [self.data_dir().join("logs"), self.home()] {
                let Ok(log) = fs::read(folder.join(format!("{role}.log"))) else {
                    continue;
                };
                let log = String::from_utf8_lossy(&log).into_owned();
                let lines: Vec<&str> = log.lines().collect();
                text.push_str(&format!(
                    "--- {role}\n{}\n",
                    lines[lines.len().saturating_sub(15)..].join("\n")
                ));
            }
        }
        text
    }

    /// Collects the cluster's resources on the machine, to check for leftovers after it has stopped.
    pub(crate) fn traces(&self) -> Traces {
        let mut pods = locked(&self.pods).clone();
        for dir in [
            self.run_dir().join("agent/pods"),
            self.data_dir().join("agent/pods"),
        ] {
            let entries = fs::read_dir(dir).into_iter().flatten().flatten();
            pods.extend(entries.map(|entry| entry.file_name().to_string_lossy().into_owned()));
        }
        Traces {
            pods,
            processes: self.processes(),
        }
    }

    /// Runs `skiff down --purge` and returns the leftovers, one line each. The traces are collected first.
    pub fn left_after_down(&self) -> Vec<String> {
        let traces = self.traces();
        let down = self.skiff("down --purge --yes");
        let mut left = traces.left(self.dir.path());
        if let Some(netns) = &self.netns {
            left.extend(leftovers::in_network(netns));
        }
        if down.code != 0 {
            left.push(down.to_string());
        }
        left
    }

    /// Records the UIDs of all pods from here on: only they identify a leftover cgroup.
    fn note_pods(&self) {
        let client = self.client();
        let pods = self.pods.clone();
        self.runtime().spawn(async move {
            let events = watcher(Api::<Pod>::all(client), watcher::Config::default()).default_backoff();
            let mut events = std::pin::pin!(events.applied_objects());
            loop {
                if let Ok(Some(pod)) = events.try_next().await {
                    locked(&pods).extend(pod.metadata.uid);
                }
            }
        });
    }
}

impl Drop for Cluster {
    fn drop(&mut self) {
        if std::env::var_os("SKIFF_TEST_KEEP").is_some() {
            eprintln!("the cluster stays: KUBECONFIG={}", self.kubeconfig().display());
            self.dir.disable_cleanup(true);
            return;
        }
        if std::thread::panicking() {
            eprintln!("{}", self.last_words());
        }
        let last_words = self.last_words();
        // A test that fails may leave an earlier release installed, whose `down` lacks `--yes`. The binary
        // under test therefore purges the cluster.
        let _ = fs::remove_file(self.dir.path().join(INSTALLED));
        let left = self.left_after_down();
        if let Some(runtime) = self.runtime.take() {
            runtime.shutdown_background();
        }
        if left.is_empty() {
            return;
        }
        let text = format!(
            "left after `skiff down --purge`:\n{}\n{last_words}",
            left.join("\n")
        );
        // Kill leftovers, so that they disturb neither later tests nor the machine.
        for process in process::in_cluster(self.dir.path()) {
            process.kill();
        }
        crate::drop_failure::report(text);
    }
}

fn locked<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Treats a program that cannot be run as a failed one.
pub(crate) fn finished(output: Result<Output>) -> Output {
    output.unwrap_or_else(|error| Output {
        command: String::new(),
        code: -1,
        stdout: String::new(),
        stderr: format!("{error:#}"),
    })
}

/// Returns an unused port outside the ranges that the kernel and the API allocate from.
pub(crate) fn free_port() -> Result<u16> {
    const FIRST: u16 = 20000;
    const COUNT: u16 = 9000;
    static NEXT: AtomicU16 = AtomicU16::new(0);
    // Other test runs on this machine start at another offset.
    let start = u16::try_from(std::process::id() * 37 % u32::from(COUNT))?;
    let port =
        std::iter::repeat_with(|| (NEXT.fetch_add(1, Ordering::Relaxed).wrapping_add(start)) % COUNT + FIRST)
            .take(usize::from(COUNT))
            .find(|port| TcpListener::bind(("0.0.0.0", *port)).is_ok());
    port.context("no free port")
}
