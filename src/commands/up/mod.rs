//! `skiff up`: a cluster for this user on this machine, in the background.

mod flags;
mod slot;

use std::{
    net::{IpAddr, Ipv4Addr, SocketAddr},
    time::{Duration, Instant, SystemTime},
};

use anyhow::{Context, Result, bail, ensure};

pub use self::flags::{FILE as FLAGS_FILE, given_options, warn_about_opened_ports};
use self::flags::{Flags, Start};
use crate::{
    cli::UpArgs,
    cluster,
    commands::{check, server, status},
    config::Invocation,
    local_nodes, manifests,
    monitor::{
        self,
        process::{self, Process},
    },
    output::say,
    paths::Paths,
};

/// Starts any process that is not running yet, waits until the node is ready, and prints the next steps.
pub fn run(paths: &Paths, given: &UpArgs, invocation: &Invocation, forget_flags: bool) -> Result<()> {
    let begin = Instant::now();
    let [monitor, server, agent] = process::ROLES.map(|role| process::surviving(&paths.run, role));
    let layout = local_nodes::Layout::resolve(paths, given.size)?;
    let has_running_nodes = local_nodes::is_running(paths);
    let is_running = has_running_nodes || monitor.or(server).or(agent).is_some();
    let start = match (is_running, forget_flags) {
        (true, true) => bail!(
            "skiff is already running: run `{} down` before --forget-flags",
            paths.command()
        ),
        (true, false) => Start::Running,
        (false, true) => Start::ForgetFlags,
        (false, false) => Start::Stopped,
    };
    let flags = Flags::resolve(paths, given, invocation, start)?;
    let args = &flags.args;
    // All checks precede the first write: a refused first start must not fix the cluster's settings.
    if layout.is_some() {
        local_nodes::options::check(args)?;
    }
    check_start(paths, args)?;
    let node = cluster::node_name(args.node.node_name.as_deref(), paths)?;
    if monitor.is_none() && server.is_none() && !has_running_nodes {
        ports_are_free(args)?;
        skiff_node_agent::check_overlay(&paths.data.join("agent"))?;
    }
    paths.create()?;
    let is_new = cluster::FixedSettings::read(&paths.data)?.is_none();
    let fixed = cluster::FixedSettings::check(&args.server, &paths.data)?;
    let nodes_lock = match layout {
        Some(_) => Some(local_nodes::lock(paths)?),
        None => None,
    };
    if nodes_lock.is_some() && local_nodes::is_running(paths) != has_running_nodes {
        // Another command got the lock first, so the flags and ports were chosen for an outdated state.
        drop((nodes_lock, flags));
        return run(paths, given, invocation, forget_flags);
    }
    report_ranges(&fixed, args, is_new);
    let args = &{
        let mut args = args.clone();
        fixed.apply_to(&mut args.server);
        // An existing or restored cluster must not begin to serve an Ingress that was dormant.
        if !is_running && !paths.data.join("store").exists() {
            args.server.class_aliases.get_or_insert(true);
        }
        args
    };
    let (timeout, has_switch) = (Duration::from_secs(args.timeout), layout.is_some());
    let started = if let Some(layout) = layout {
        let start = || local_nodes::start::up(paths, layout, &fixed, args);
        let count = match local_nodes::running_options(paths)? {
            Some(running) => {
                check_options_apply(paths, &running, args)?;
                start()?
            }
            None => flags.remember(paths, start)?,
        };
        format!("{count} nodes")
    } else {
        start_single(paths, args, &flags, &node, [monitor, server, agent], begin)?;
        format!("node {node}")
    };
    say!("{started} ready after {:.2} s", begin.elapsed().as_secs_f64());
    if args.server.manifests.is_some() {
        report_manifests(paths, timeout);
    }
    if invocation.cli.cluster.is_some() {
        report_addresses(args, has_switch);
    }
    if let Err(error) = crate::kubeconfig::refresh_merged(paths) {
        eprintln!("skiff: warning: cannot update the merged kubeconfig: {error:#}");
    }
    say!(
        "\nNext steps:\n  export KUBECONFIG={}",
        paths.admin_kubeconfig().display()
    );
    let wrapper = if crate::paths::find_programs("kubectl").is_empty() {
        paths.command() + " "
    } else {
        String::new()
    };
    say!(
        "  {wrapper}kubectl get nodes\nStop with\n  {} down",
        paths.command()
    );
    Ok(())
}

/// Starts a cluster of one node, given the processes that already run, and waits until it is ready.
fn start_single(
    paths: &Paths,
    args: &UpArgs,
    flags: &Flags,
    node: &str,
    [monitor, server, agent]: [Option<Process>; 3],
    begin: Instant,
) -> Result<()> {
    // If the monitor was killed, its options are recovered from the server and the agent that it left.
    let known = match (monitor, server, agent) {
        (Some(monitor), ..) => Some(monitor.options("monitor")),
        (None, Some(server), Some(agent)) => Some(monitor::combined_arguments(
            server.options("server"),
            agent.options("agent"),
        )),
        _ => None,
    };
    if let Some(known) = &known {
        check_options_apply(paths, known, args)?;
    }
    if let Some(dir) = args.node.volume_dir.as_ref().filter(|_| known.is_none()) {
        // The agent does this too, but its failure would only show in its log.
        crate::commands::volume::store(paths).use_dir(dir)?;
    }
    let options = known.unwrap_or_else(|| monitor::arguments(args));
    if monitor.or(server).or(agent).is_none() {
        outwait_last_heartbeat(paths);
    }
    let begun = SystemTime::now();
    match monitor {
        Some(monitor) if monitor.is_outdated() => {
            replace(paths, monitor, &options)?;
            say!("restarted the server and agent with this binary; pods keep running");
        }
        Some(monitor) => {
            say!("skiff is already running (process {})", monitor.pid());
            if !monitor.has_our_program()
                && let Some(program) = monitor.program()
            {
                say!(
                    "It runs a different binary, {}: to switch, copy this binary to that path, or run `{} down` first",
                    program.display(),
                    paths.command()
                );
            }
        }
        None => {
            if server.is_none() {
                monitor::prepare(paths, args, node)?;
            }
            match server.and(agent) {
                Some(_) => start_monitor(paths, &options)?,
                None => flags.remember(paths, || start_monitor(paths, &options))?,
            }
            say!("API server ready after {:.2} s", begin.elapsed().as_secs_f64());
        }
    }
    let goes_on = agent.is_some_and(|agent| !monitor::retired::has_left(&paths.run, "agent", agent));
    let since = (!goes_on).then_some(begun);
    wait_for_node(paths, paths, node, since, Duration::from_secs(args.timeout))
}

/// Waits until the node with the directories `own` is ready, as [`status::wait_for_node`] does. The error quotes its log.
pub fn wait_for_node(
    cluster: &Paths,
    own: &Paths,
    node: &str,
    since: Option<SystemTime>,
    timeout: Duration,
) -> Result<()> {
    let waited = server::local_runtime()?.block_on(async {
        status::wait_for_node(crate::kubeconfig::client(cluster).await?, node, since, timeout).await
    });
    if let Err(error) = waited {
        bail!(
            "node {node} is not ready: {}\nEnd of the agent's log: {}\nLogs: {}",
            crate::output::error_chain(&error),
            monitor::last_line(own, "agent"),
            own.logs().display()
        );
    }
    Ok(())
}

/// Waits for the next second if the previous agent was still logging in the current one. API timestamps have whole seconds, so that agent's
/// last heartbeat would pass for the new agent's.
pub fn outwait_last_heartbeat(paths: &Paths) {
    let since_epoch = |time: SystemTime| time.duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default();
    let logged = monitor::log_file(paths, "agent")
        .metadata()
        .and_then(|log| log.modified());
    let now = since_epoch(SystemTime::now());
    if logged.is_ok_and(|logged| since_epoch(logged).as_secs() == now.as_secs()) {
        std::thread::sleep(Duration::from_secs(now.as_secs() + 1) - now);
    }
}

/// Finds the errors that would otherwise show only in a log.
fn check_start(paths: &Paths, args: &UpArgs) -> Result<()> {
    if let Some(start) = super::install::start_command(paths) {
        bail!(
            "skiff is installed as a service here: start it with `{start}`, or run `{} uninstall`",
            paths.command()
        );
    }
    check::essentials().context("this machine can't run skiff yet (`skiff check` explains)")?;
    super::reset::check_finished(paths)?;
    args.node.check_loopback()?;
    if args.node.local_only {
        args.server.check_local_only()?;
    }
    crate::private_registry::read(args.node.private_registry.as_deref())?;
    crate::virtual_ip::check(&args.server, args.node.node_ip)?;
    match super::backup::Schedule::new(paths, &args.server.backups)?.check() {
        // A missing backup disk must not keep an existing cluster down.
        Err(error) if paths.ca_key().exists() => {
            eprintln!("skiff: warning: scheduled backups will fail: {error:#}")
        }
        checked => checked?,
    }
    ensure!(
        !super::reset::is_waiting(paths),
        "this server was reset, or its joining was not finished: run `{0} server --join URL --token-file FILE` or `{0} restore BACKUP`, \
         or start over after `{0} down --purge`",
        paths.command()
    );
    ensure!(
        !paths.is_node_only(),
        "this machine is a node of a cluster whose servers are elsewhere: `{0} agent` starts its agent, and `{0} down --purge` makes it \
         forget that cluster",
        paths.command()
    );
    // Labels and manifests are checked only for a new cluster. An existing Node may have the label already, and a server reports on the
    // folder itself.
    if !paths.ca_key().exists() {
        for (key, _) in &args.node.node_label {
            ensure!(
                !skiff_control::is_restricted_node_label(key),
                "a node may not give itself the label {key}: set it with `kubectl label node`"
            );
        }
        if let Some(dir) = &args.server.manifests {
            manifests::read_whole(dir).context("--manifests")?;
        }
    }
    check::warn_of_single_id();
    Ok(())
}

/// Waits for the manifests. Errors are only warnings, because an operator may still create the missing CRDs.
fn report_manifests(paths: &Paths, timeout: Duration) {
    let Some(report) = manifests::Report::wait(paths, timeout) else {
        eprintln!("skiff: warning: the manifests are not applied yet");
        return;
    };
    say!("applied {} objects of {}", report.applied, report.dir.display());
    for error in &report.errors {
        eprintln!("skiff: warning: will retry {error}");
    }
}

/// Prints the addresses of a named cluster, since its user has not chosen them.
fn report_addresses(args: &UpArgs, has_switch: bool) {
    let ingress = args.node.ingress.config();
    if let (Some(ip), Some(http), Some(https)) = (ingress.address, ingress.http_port, ingress.https_port) {
        say!(
            "Ingresses will be at http://{} and https://{}",
            SocketAddr::new(ip, http),
            SocketAddr::new(ip, https)
        );
    }
    for address in &args.node.node_port_address {
        say!("NodePorts will be at {address}");
    }
    let balancers = match has_switch {
        true => args.node.loopback_address(),
        false => {
            args.node
                .loopback(args.server.listen.is_loopback(), true)
                .published_at
        }
    };
    if let Some(address) = balancers {
        say!("LoadBalancers will be at {address}, and at localhost if their port is free there");
    }
}

/// Reports when a new cluster got non-default ranges, and warns of ranges that hide a network of the host.
fn report_ranges(fixed: &cluster::FixedSettings, args: &UpArgs, is_new: bool) {
    let usual = cluster::FixedSettings::default();
    let report = |option, usual, chosen| {
        if is_new && chosen != usual {
            say!("using {option} {chosen}, because this host uses addresses of {usual}");
        }
    };
    if args.server.cluster_cidr.is_none() {
        report("--cluster-cidr", usual.cluster_cidr, fixed.cluster_cidr);
    }
    if args.server.service_cidr.is_none() {
        report("--service-cidr", usual.service_cidr, fixed.service_cidr);
    }
    if let Some(overlap) = fixed.overlap() {
        eprintln!("skiff: warning: {overlap}");
    }
}

/// Fails if the options differ from those of the running cluster: they would be ignored, and the user
/// must not think that they apply.
fn check_options_apply(paths: &Paths, running: &[String], args: &UpArgs) -> Result<()> {
    // An earlier release may have written the options in another form, such as `--tls-san=a,b`.
    let running = &UpArgs::of(running).map_or_else(|_| running.to_vec(), |args| monitor::arguments(&args));
    let ignored_options = ignored_options(
        &monitor::arguments(args),
        &monitor::arguments(&UpArgs::of(&[])?),
        running,
    );
    ensure!(
        ignored_options.is_empty(),
        "skiff is already running, started without {}: run `{} down` first, objects and images are kept",
        ignored_options.join(" "),
        paths.command()
    );
    Ok(())
}

/// Returns the requested options that are neither defaults nor in effect.
fn ignored_options(asked: &[String], defaults: &[String], running: &[String]) -> Vec<String> {
    let is_new = |option: &&String| !defaults.contains(option) && !running.contains(option);
    asked.iter().filter(is_new).cloned().collect()
}

/// Checks that the ports are free before anything is written: server and agent would report a conflict only in their logs.
fn ports_are_free(args: &UpArgs) -> Result<()> {
    require_free_port(args.server.listen, args.server.port, "--port")?;
    args.node.kubelet.require_available()?;
    match args.node.forwarder_port {
        Some(port) => require_free_port(Ipv4Addr::LOCALHOST.into(), port, "--forwarder-port"),
        None => Ok(()),
    }
}

/// Fails if a TCP port is taken. `option` is the flag that chooses another.
pub fn require_free_port(address: IpAddr, port: u16, option: &str) -> Result<()> {
    match std::net::TcpListener::bind((address, port)) {
        Err(error) if error.kind() == std::io::ErrorKind::AddrNotAvailable => bail!(
            "this machine does not have the address {address}: choose another, or drop a remembered one with --forget-flags"
        ),
        bound => bound.map(drop).with_context(|| {
            format!("port {port} is in use on {address}: stop the process that listens on it, or choose another with {option}")
        }),
    }
}

/// Replaces a running earlier version with this program, keeping its options. Stops nothing if this version does not know them.
fn replace(paths: &Paths, monitor: Process, options: &[String]) -> Result<()> {
    UpArgs::of(options)
        .context("the running cluster has options that this version does not support; it was left running")?;
    monitor::make_way(&paths.run, monitor, "server");
    start_monitor(paths, options).with_context(|| {
        format!(
            "the previous server has stopped and this version failed to start; the previous command was `{} up {}`",
            paths.command(),
            options.join(" ")
        )
    })
}

fn start_monitor(paths: &Paths, options: &[String]) -> Result<()> {
    monitor::launch::Launch::node(paths, options)?.wait(None)
}

#[cfg(test)]
mod tests {
    use std::process::Command;

    use super::*;

    fn options(list: &[&str]) -> Vec<String> {
        list.iter().map(|option| (*option).to_owned()).collect()
    }

    #[test]
    fn what_runs_goes_on_when_its_options_are_not_known_any_more() {
        let dir = tempfile::tempdir().unwrap();
        let paths = Paths::new(dir.path().into(), dir.path().into());
        let mut child = Command::new("sleep").arg("1000").spawn().unwrap();
        let monitor = Process::of(child.id() as i32).unwrap();
        let error = replace(&paths, monitor, &options(&["--port=7443", "--gone=1"])).unwrap_err();
        assert!(format!("{error:#}").contains("--gone"), "{error:#}");
        assert!(monitor.is_alive());
        child.kill().unwrap();
        child.wait().unwrap();
    }

    #[test]
    fn a_list_that_an_earlier_release_did_not_split_is_in_effect() {
        let (paths, running) = (Paths::resolve(None, None).unwrap(), options(&["--tls-san=a,b"]));
        check_options_apply(&paths, &running, &UpArgs::of(&running).unwrap()).unwrap();
    }

    #[test]
    fn only_what_was_asked_for_and_does_not_run_is_told() {
        let defaults = options(&["--port=6443", "--max-pods=250"]);
        let running = options(&["--port=7443", "--max-pods=250", "--tls-san=a"]);
        let told = |asked: &[&str]| ignored_options(&options(asked), &defaults, &running);
        assert!(told(&["--port=6443", "--max-pods=250"]).is_empty());
        assert!(told(&["--port=7443", "--tls-san=a"]).is_empty());
        assert_eq!(
            told(&["--port=8443", "--max-pods=250", "--tls-san=b"]),
            ["--port=8443", "--tls-san=b"]
        );
    }
}
