//! `skiff up`: a cluster for this user on this machine, in the background. [`run`] observes the cluster's
//! [`State`], derives a [`Plan`], and carries that out. Its caller holds the cluster's lock.

mod plan;

use std::{
    net::{Ipv4Addr, SocketAddr},
    time::{Duration, Instant, SystemTime},
};

use anyhow::{Context, Result, ensure};
use skiff_support::remedy;

use self::plan::{HostCheck, Plan, State, Step};
use super::check;
use crate::{
    args::UpArgs,
    host::require_free_port,
    local_nodes, manifests,
    monitor::{
        self,
        launch::{self, Launch},
    },
    node::{self, readiness, volumes},
    output::say,
    paths::Paths,
    process::{self, Process},
    server_state,
    settings::{FixedSettings, GivenSettings, Phase, Record, Settings, Start},
    topology,
};

/// Starts any process that is not running yet, waits until the node is ready, and prints the next steps.
pub fn run(paths: &Paths, args: &UpArgs, given: &GivenSettings, forget_flags: bool, yes: bool) -> Result<()> {
    let begin = Instant::now();
    let processes = process::ROLES.map(|role| process::surviving(&paths.run, role));
    let layout = topology::Layout::resolve(paths, &args.size)?;
    let state = State::observe(paths, processes)?;
    let plan = Plan::new(&state, forget_flags || given.unsets_any())?;

    if plan.host_check == HostCheck::BeforeSettings {
        check::require_node(paths)?;
    }
    let has_other_machines = || super::joined::has_other_machines(paths);
    let start = Start::for_up(paths, given, plan.phase, forget_flags, has_other_machines)?;
    let mut settings = start.settings.clone();
    // All checks precede the first write: a refused first start must not fix the cluster's settings.
    if let Some(layout) = &layout {
        local_nodes::options::check(&settings)?;
        if plan.phase == Phase::Stopped {
            local_nodes::options::check_profiles(&settings, layout)?;
        }
    }
    check_start(paths, &settings)?;
    let node = node::name(settings.node.node_name.as_deref(), paths)?;
    if plan.host_check != HostCheck::Never {
        ports_are_free(&settings)?;
    }
    if plan.host_check == HostCheck::AfterSettings {
        check::require_node(paths)?;
    }
    let _announcement = match plan.phase {
        Phase::Outdated => Some(crate::health::confirm_stop(paths, &[paths], yes)?),
        _ => None,
    };
    paths.create()?;
    let is_new = FixedSettings::read(&paths.data)?.is_none();
    let fixed = FixedSettings::check(&settings.server, &paths.data)?;
    report_ranges(&fixed, &settings, is_new);
    fixed.apply_to(&mut settings.server);
    // An existing or restored cluster must not begin to serve an Ingress that was dormant.
    if matches!(state, State::New) {
        settings.server.class_aliases.get_or_insert(true);
    }
    if plan.phase != Phase::Stopped {
        Record::preserve(paths);
    }
    let timeout = Duration::from_secs(args.timeout);
    let has_switch = layout.is_some();
    let started = if let Some(layout) = layout {
        let number = start.cluster_number();
        let start_nodes = || local_nodes::start::up(paths, layout, number, &fixed, &settings, timeout);
        let count = match topology::State::load(paths)? {
            Some(running) => {
                check_settings_apply(&running.settings()?, &settings)?;
                start.record_exposure(paths);
                start_nodes()?
            }
            None => start.attempt(paths, start_nodes)?,
        };
        format!("{count} nodes")
    } else {
        let mut effective = running_settings(&settings, processes)?;
        if plan.phase == Phase::Outdated {
            effective = start.close_if_due(effective)?;
        }
        check_settings_apply(&effective, &settings)?;
        let launched = run_steps(paths, &plan.steps, &effective, &start, &node, begin, timeout)?;
        // The earlier reports of an agent count only if it has kept running.
        let [.., agent] = processes;
        let is_new_agent = agent.is_none_or(|agent| monitor::retired::has_left(&paths.run, "agent", agent));
        let since = is_new_agent.then_some(launched);
        readiness::wait_for_local_node(paths, paths, &node, since, timeout)?;
        format!("node {node}")
    };
    say!("{started} ready after {:.2} s", begin.elapsed().as_secs_f64());
    if settings.server.manifests.is_some() {
        report_manifests(paths, timeout);
    }
    if paths.name().is_some() {
        report_addresses(&settings, has_switch);
    }
    if let Err(error) = crate::kubeconfig::refresh_merged(paths) {
        eprintln!("skiff: warning: cannot update the merged kubeconfig: {error:#}");
    }
    let kubeconfig = crate::output::shell_word(&paths.admin_kubeconfig().to_string_lossy());
    let kubectl = if crate::paths::find_programs("kubectl").is_empty() {
        remedy!("kubectl get nodes").line()
    } else {
        "kubectl get nodes".to_owned()
    };
    say!(
        "\nNext steps:\n  export KUBECONFIG={kubeconfig}\n  {kubectl}\nStop with\n  {}",
        remedy!("down").line()
    );
    Ok(())
}

/// Starts a cluster of one node. Returns the time at which the last step began, which starts any new process.
fn run_steps(
    paths: &Paths,
    steps: &[Step],
    settings: &Settings,
    start: &Start,
    node: &str,
    begin: Instant,
    timeout: Duration,
) -> Result<SystemTime> {
    let start_monitor = || Launch::node(paths, settings)?.wait(None);
    let report_ready = || say!("API server ready after {:.2} s", begin.elapsed().as_secs_f64());
    let mut launched = SystemTime::now();
    for step in steps {
        launched = SystemTime::now();
        match *step {
            Step::RecordExposure => start.record_exposure(paths),
            Step::UseVolumeDir => {
                if let Some(dir) = &settings.node.volume_dir {
                    volumes::store(paths).use_dir(dir)?;
                }
            }
            Step::OutwaitHeartbeat => readiness::outwait_last_heartbeat(paths),
            Step::JoinNode => monitor::prepare(paths, settings, node)?,
            Step::StartMonitor => {
                start.attempt(paths, start_monitor)?;
                report_ready();
            }
            Step::AdoptProcesses => {
                start_monitor()?;
                report_ready();
            }
            Step::AwaitMonitor(monitor) => {
                launch::wait_for_running(paths, timeout)?;
                report_running(monitor);
            }
            Step::ReplaceMonitor(monitor) => {
                monitor::end_outdated(&paths.run, monitor, "server");
                start_monitor().with_context(|| {
                    format!(
                        "the previous server has stopped and this version failed to start; the previous command was {}",
                        remedy!("up {}", settings.arguments().join(" "))
                    )
                })?;
                say!("restarted the server and agent with this binary; pods keep running");
            }
        }
    }
    Ok(launched)
}

fn report_running(monitor: Process) {
    say!("skiff is already running (process {})", monitor.pid());
    if !monitor.has_our_program()
        && let Some(program) = monitor.program()
    {
        say!(
            "It runs a different binary, {}: to switch, copy this binary to that path, or run {} first",
            program.display(),
            remedy!("down")
        );
    }
}

/// Returns the settings of the processes that run. A server or an agent that does not run gets those of
/// `asked`.
fn running_settings(asked: &Settings, [monitor, server, agent]: [Option<Process>; 3]) -> Result<Settings> {
    let read = |process: Process, role: &str| {
        let words = process.options(role);
        // Each of them has some flags, so an empty command line must not be taken for the defaults.
        ensure!(
            !words.is_empty(),
            "the {role} has just exited: run this command again"
        );
        Settings::from_running(&words)
    };
    if let Some(monitor) = monitor {
        return read(monitor, "monitor");
    }
    let mut settings = asked.clone();
    if let Some(server) = server {
        settings.server = read(server, "server")?.server;
    }
    if let Some(agent) = agent {
        settings.node = read(agent, "agent")?.node;
    }
    Ok(settings)
}

/// Finds the errors that would otherwise show only in a log.
fn check_start(paths: &Paths, settings: &Settings) -> Result<()> {
    server_state::check_finished(paths)?;
    check::require_settings(paths, settings)?;
    ensure!(
        !server_state::is_waiting(paths) || topology::Layout::exists(&paths.data),
        "this server was reset, or its joining was not finished: run {} or {}. Or start over with {}",
        remedy!("server --join URL --token-file FILE"),
        remedy!("restore BACKUP"),
        crate::output::purge_advice()
    );
    ensure!(
        !paths.is_node_only(),
        "this machine is a node of a cluster whose servers are elsewhere: {} starts its agent, and --name creates a separate cluster. Or leave that cluster with {}",
        remedy!("agent"),
        crate::output::purge_advice()
    );
    check::warn_of_single_id();
    node::image_cache::warn_if_unwritable();
    Ok(())
}

/// Waits for the manifests. Errors are only warnings, because an operator may still create the missing CRDs.
fn report_manifests(paths: &Paths, timeout: Duration) {
    let Some(report) = skiff_manifests::Report::wait(&manifests::state_files(paths).report, timeout) else {
        eprintln!("skiff: warning: the manifests are not applied yet");
        return;
    };
    say!("applied {} objects of {}", report.applied, report.dir.display());
    for error in &report.errors {
        eprintln!("skiff: warning: will retry {error}");
    }
}

/// Prints the addresses of a named cluster, since its user has not chosen them.
fn report_addresses(settings: &Settings, has_switch: bool) {
    let ingress = settings.node.ingress.config();
    if let (Some(ip), Some(http), Some(https)) = (ingress.address, ingress.http_port, ingress.https_port) {
        say!(
            "Ingresses will be at http://{} and https://{}",
            SocketAddr::new(ip, http),
            SocketAddr::new(ip, https)
        );
    }
    for address in &settings.node.node_port_address {
        say!("NodePorts will be at {address}");
    }
    let balancers = if has_switch {
        settings.node.loopback_address()
    } else {
        settings
            .node
            .loopback(settings.server.listen.is_loopback(), true)
            .published_at
    };
    if let Some(address) = balancers {
        say!("LoadBalancers will be at {address}, and at localhost if their port is free there");
    }
}

/// Reports when a new cluster got non-default ranges, and warns of ranges that hide a network of the host.
fn report_ranges(fixed: &FixedSettings, settings: &Settings, is_new: bool) {
    let usual = FixedSettings::default();
    let report = |option, usual, chosen| {
        if is_new && chosen != usual {
            say!("using {option} {chosen}, because this host uses addresses of {usual}");
        }
    };
    if settings.server.cluster_cidr.is_none() {
        report("--cluster-cidr", usual.cluster_cidr, fixed.cluster_cidr);
    }
    if settings.server.service_cidr.is_none() {
        report("--service-cidr", usual.service_cidr, fixed.service_cidr);
    }
    if let Some(overlap) = fixed.overlap() {
        eprintln!("skiff: warning: {overlap}");
    }
}

/// Fails if the settings differ from those of the running cluster: they would be ignored, and the user must
/// not think that they apply.
fn check_settings_apply(running: &Settings, asked: &Settings) -> Result<()> {
    let ignored = asked.missing_from(running);
    ensure!(
        ignored.is_empty(),
        "skiff is already running, started without {}: run {} first, objects and images are kept",
        ignored.join(" "),
        remedy!("down")
    );
    Ok(())
}

/// Checks that the ports are free before anything is written: server and agent would report a conflict only
/// in their logs.
fn ports_are_free(settings: &Settings) -> Result<()> {
    require_free_port(settings.server.listen, settings.server.port, "--port")?;
    settings.node.kubelet.require_available()?;
    match settings.node.forwarder_port {
        Some(port) => require_free_port(Ipv4Addr::LOCALHOST.into(), port, "--forwarder-port"),
        None => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use std::{
        io::Read as _,
        process::{Command, Stdio},
    };

    use super::*;

    fn parse(line: &str) -> Settings {
        Settings::from_arguments(line.split_whitespace()).unwrap()
    }

    /// Returns the settings that `skiff up` finds if a process with this command line runs at this place of
    /// the roles.
    fn beside(place: usize, words: &str, asked: &str) -> Result<Settings> {
        let mut shell = Command::new("sh");
        shell.args(["-c", "echo; read line"]).args(words.split(' '));
        let mut child = shell
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .spawn()
            .unwrap();
        // The child's arguments are readable once it has written.
        child.stdout.as_mut().unwrap().read_exact(&mut [0]).unwrap();
        let mut running = [None; 3];
        running[place] = Process::find(child.id().cast_signed());
        let found = running_settings(&parse(asked), running);
        child.wait().unwrap();
        found
    }

    #[test]
    fn a_monitor_with_options_that_are_not_known_any_more_is_refused_before_it_is_replaced() {
        let error = beside(0, "monitor --port=7443 --gone=1", "").err().unwrap();
        assert!(error.to_string().contains("--gone"), "{error:#}");
    }

    #[test]
    fn a_server_that_has_outlived_its_monitor_keeps_its_settings() {
        let found = beside(1, "server --listen=127.0.0.1", "--max-pods=7").unwrap();
        assert_eq!(
            found.arguments(),
            parse("--listen=127.0.0.1 --max-pods=7").arguments()
        );
    }

    #[test]
    fn only_what_was_asked_for_and_does_not_run_is_told() {
        // A running process may have a list in one flag.
        let running = parse("--port=7443 --tls-san=a,c --drain-timeout=60000ms");
        let told = |asked: &str| parse(asked).missing_from(&running);
        assert!(told("--port=6443 --max-pods=250").is_empty());
        assert_eq!(parse("").missing_from(&parse("--local-only")), ["--lan"]);
        assert!(told("--port=7443 --tls-san=a --drain-timeout=1m").is_empty());
        assert_eq!(
            told("--port=8443 --max-pods=250 --tls-san=b"),
            ["--port=8443", "--tls-san=b"]
        );
    }
}
