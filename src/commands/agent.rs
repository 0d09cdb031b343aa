//! `skiff agent`: the node agent in the foreground.

use anyhow::{Context, Result};
use skiff_node_agent::{Handover, Stage};

use crate::{
    args::AgentArgs,
    cluster_lock::ClusterLock,
    join,
    local_server::LocalServer,
    logging,
    monitor::{notify, retired, service},
    node,
    paths::Paths,
    process,
    settings::{FixedSettings, GivenSettings, Start},
    systemd::{self, units},
    upgrade::{self, Daemon, Role},
};

/// How long to wait for the previous agent to exit, as when a script restarts it.
const PREDECESSOR_TIMEOUT: std::time::Duration = std::time::Duration::from_secs(20);

/// Joins if necessary, then runs the agent and returns its exit code. Gives up `lock` once the settings are
/// recorded.
pub fn run(
    paths: &Paths,
    args: &AgentArgs,
    given: &GivenSettings,
    server_port: Option<u16>,
    lock: Option<ClusterLock>,
) -> Result<i32> {
    super::census::start_if_asked();
    if service::is_main_process() {
        paths.create()?;
        drop(lock);
        return service::run(paths, || given.mask_token());
    }
    upgrade::trial::count_start(Role::Agent);
    if !process::has_monitor(&paths.run) {
        crate::monitor::scope::enter();
    }
    given.mask_token();
    let handover = Handover {
        found: skiff_sys::process::take_listen_fds(),
        // If the notify socket has no listener any more, no file descriptors are stored.
        keeper: notify::socket().ok().flatten(),
    };
    let start = Start::for_process(paths, given, args.start.forget_flags)?;
    let settings = &start.settings;
    let joining = &start.settings.joining;
    if !args.local_server {
        start.check_join(false)?;
    }
    let registries = node::check_settings(&settings.node)?;
    refuse_second_agent(paths)?;
    paths.create()?;
    let name = node::name(settings.node.node_name.as_deref(), paths)?;
    let local = LocalServer::load(paths);
    let node_ip = settings
        .node
        .node_ip
        .or(local.as_ref().and_then(|server| server.node_ip));
    if let Some(shared) = local.as_ref().and_then(|server| server.virtual_address) {
        anyhow::ensure!(
            node_ip != Some(shared.ip()),
            "--node-ip is the API's virtual IP; give an address that stays on this machine"
        );
    }
    let is_api_on_loopback = local
        .as_ref()
        .is_some_and(|server| server.advertise.ip().is_loopback());
    let last_port = local.as_ref().map(|server| server.advertise.port());
    if args.local_server && crate::server_state::is_waiting(paths) && paths.node_kubeconfig().exists() {
        eprintln!("skiff agent: the local server was reset; continuing with the other servers");
    } else if args.local_server {
        let server = local.context("no server has started with this data directory and run directory")?;
        join::join_local(paths, &server.url, &name)?;
    } else if !joining.has_token()
        && let Some(server) = &joining.join
    {
        join::without_token(paths, server)?;
    } else if let Some(server) = &joining.join {
        // Joining writes the file, so an unreadable one must be refused first.
        FixedSettings::read(&paths.data)?;
        // Joining needs threads, and the agent must start single-threaded.
        let asked = on_scoped_thread(|| join::join(paths, server, &joining.read_token()?, &name, node_ip));
        // A node that has already joined continues if that server is unreachable or the token is no longer
        // valid.
        match asked {
            Err(error) if join::NodeCredentials::load(paths).is_ok_and(|joined| joined.is_some()) => {
                eprintln!(
                    "skiff agent: failed to rejoin; continuing with the existing credentials: {error:#}"
                );
            }
            other => other?,
        }
    }
    let joined = join::NodeCredentials::load(paths)?.context(
        "this node has not joined a cluster: give --join https://SERVER:6443 --token-file FILE (`skiff token` on the \
         server prints the token)",
    )?;
    let fixed = FixedSettings::read(&paths.data)?.unwrap_or_default();
    fixed.check_agent_args(&settings.server)?;
    start.record(paths);
    drop(lock);
    let mut config = node::agent_config(paths, &settings.node, &fixed);
    // Only under `skiff up` may a tenant's Service have a port of 127.0.0.1. With several nodes, the switch
    // opens those.
    let balances_localhost = process::has_monitor(&paths.run) && config.lan.is_none();
    config.loopback = settings.node.loopback(is_api_on_loopback, balances_localhost);
    config.registries = registries;
    config.machine = crate::local_nodes::machine::config_of(paths, &name)?;
    if crate::topology::is_of_kind(paths)? {
        config.system_logs = Some(skiff_node_agent::SystemLogs {
            server: crate::monitor::log_file(paths, "server"),
            agent: crate::monitor::log_file(paths, "agent"),
        });
    }
    // An installed node has no other cluster to share with, and keeps its images anyway.
    if process::has_monitor(&paths.run) {
        config.image_cache = node::image_cache::from_environment()?;
        config.is_temporary = std::env::var_os(super::with::TEMPORARY_VARIABLE).is_some();
    }
    let daemon = Daemon::new(Role::Agent, paths, &start, given, gets_successor(paths));
    config.upgrades = Some(std::sync::Arc::new(daemon.clone()));
    config.key = joined.key;
    config.node_name = name;
    config.restart = retired::config(&paths.run, "agent", settings.node.drain_timeout);
    config.node_ip = node_ip;
    config
        .server_ports
        .extend(server_port.into_iter().chain(last_port));
    logging::start_to(|| skiff_node_agent::LogWriter);
    Ok(skiff_node_agent::main(config, handover, &|stage| match stage {
        Stage::Locked => process::register(&paths.run, "agent"),
        Stage::Retired => retired::record_current(&paths.run, "agent"),
        Stage::Alone => {
            retired::end_all(&paths.run, "agent");
            Ok(())
        }
        Stage::Running => {
            daemon.set_ready();
            tokio::spawn(super::heap::trim_after_bursts(None));
            super::census::serve(&paths.run, "agent");
            // The monitor waits for the server's readiness, not the agent's.
            if !process::has_monitor(&paths.run)
                && let Err(error) = notify::ready()
            {
                tracing::warn!(%error, "failed to send the readiness notification");
            }
            Ok(())
        }
    }))
}

/// Whether another agent is sure to start when this one ends. A rootless agent cannot start its successor
/// itself, because it cannot leave its user namespace.
fn gets_successor(paths: &Paths) -> bool {
    let is_service = std::env::var_os("NOTIFY_SOCKET").is_some();
    process::has_monitor(&paths.run) || (is_service && systemd::installed(paths).contains(&units::AGENT))
}

/// Fails if another agent keeps running with these directories. Call this before joining, which would replace
/// that agent's credentials.
fn refuse_second_agent(paths: &Paths) -> Result<()> {
    let is_free = || {
        !process::is_running(&paths.run, "monitor")
            && process::running(&paths.run, "agent").all(|agent| agent.wait(PREDECESSOR_TIMEOUT))
    };
    anyhow::ensure!(
        process::has_monitor(&paths.run) || is_free(),
        "a node already runs with {:?}: give a second one its own --data-dir and --node-name, and no --run-dir or its own",
        paths.data
    );
    Ok(())
}

/// Tells the agent to terminate its pods, and waits until it has. The service manager sets the timeout.
pub fn stop_pods(paths: &Paths) {
    for agent in process::running(&paths.run, "agent") {
        agent.signal(nix::sys::signal::Signal::SIGPWR);
        while !agent.wait(std::time::Duration::from_secs(60)) {}
    }
}

/// Runs `work` on a thread that has ended when this returns: the process is single-threaded again.
fn on_scoped_thread(work: impl FnOnce() -> Result<()> + Send) -> Result<()> {
    std::thread::scope(|scope| scope.spawn(work).join().ok().context("joining panicked")?)
}
