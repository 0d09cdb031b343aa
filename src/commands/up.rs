//! `skiff up`: a cluster for this user on this machine, in the background.

use std::{
    io::{BufRead, BufReader},
    net::{IpAddr, Ipv4Addr},
    process::{Command, Stdio},
    time::{Duration, Instant, SystemTime},
};

use anyhow::{Context, Result, bail, ensure};

use crate::{
    cli::UpArgs,
    cluster,
    commands::{check, server, status},
    monitor::{
        self,
        process::{self, Process},
    },
    paths::Paths,
};

/// Starts any process that is not running yet, waits until the node is ready, and prints the next steps.
pub fn run(paths: &Paths, args: &UpArgs) -> Result<()> {
    let (begin, begun) = (Instant::now(), SystemTime::now());
    ensure!(
        args.server.port != 0,
        "`skiff up` needs a fixed --port: the cluster must be found again after a restart"
    );
    if let Some(start) = super::install::start_command(paths) {
        bail!(
            "skiff is installed as a service here: start it with `{start}`, or run `{} uninstall`",
            paths.command()
        );
    }
    check::essentials().context("this machine can't run skiff yet (`skiff check` explains)")?;
    // All checks precede the first write: a refused first start must not fix the cluster's settings.
    super::reset::check_finished(paths)?;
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
    let node = cluster::node_name(args.node.node_name.as_deref(), paths)?;
    // A process that was just killed does not count as running, but it must have exited before its replacement can start.
    let running = |role| {
        Process::load(&process::file(&paths.run, role))
            .filter(|process| !process.is_dying() || !process.wait(Duration::from_secs(30)))
    };
    let [monitor, server, agent] = process::ROLES.map(running);
    if monitor.is_none() && server.is_none() {
        ports_are_free(args)?;
        skiff_node_agent::check_overlay(&paths.data.join("agent"))?;
    }
    paths.create()?;
    let is_new = cluster::FixedSettings::read(&paths.data)?.is_none();
    let fixed = cluster::FixedSettings::check(&args.server, &paths.data)?;
    report_ranges(&fixed, args, is_new);
    let args = &{
        let mut args = args.clone();
        fixed.apply_to(&mut args.server);
        args
    };
    let timeout = Duration::from_secs(args.timeout);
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
        check_options_apply(known, args)?;
    }
    if let Some(dir) = args.node.volume_dir.as_ref().filter(|_| known.is_none()) {
        // The agent does this too, but its failure would only show in its log.
        crate::commands::volume::store(paths).use_dir(dir)?;
    }
    let options = known.unwrap_or_else(|| monitor::arguments(args));
    match monitor {
        Some(monitor) if monitor.is_outdated() => {
            replace(paths, monitor, &options)?;
            crate::output::say!("restarted the server and agent with this binary; pods keep running");
        }
        Some(monitor) => {
            crate::output::say!("skiff is already running (process {})", monitor.pid());
            if !monitor.has_our_program()
                && let Some(program) = monitor.program()
            {
                crate::output::say!(
                    "It runs a different binary, {}: to switch, copy this binary to that path, or run `skiff down` first",
                    program.display()
                );
            }
        }
        None => {
            if server.is_none() {
                monitor::prepare(paths, args, &node)?;
            }
            start_monitor(paths, &options)?;
            crate::output::say!("API server ready after {:.2} s", begin.elapsed().as_secs_f64());
        }
    }
    let goes_on = agent.is_some_and(Process::is_alive);
    let since = (!goes_on).then_some(begun);
    let waited = server::runtime()?.block_on(async {
        status::wait_for_node(crate::kubeconfig::client(paths).await?, &node, since, timeout).await
    });
    if let Err(error) = waited {
        bail!(
            "node {node} is not ready: {error:#}\nEnd of the agent's log: {}\nLogs: {}",
            monitor::last_line(paths, "agent"),
            paths.logs().display()
        );
    }
    crate::output::say!("node {node} ready after {:.2} s", begin.elapsed().as_secs_f64());
    crate::output::say!(
        "\nNext steps:\n  export KUBECONFIG={}",
        paths.admin_kubeconfig().display()
    );
    let wrapper = if crate::paths::find_programs("kubectl").is_empty() {
        paths.command() + " "
    } else {
        String::new()
    };
    crate::output::say!(
        "  {wrapper}kubectl get nodes\nStop with\n  {} down",
        paths.command()
    );
    Ok(())
}

/// Reports when a new cluster got non-default ranges, and warns of ranges that hide a network of the host.
fn report_ranges(fixed: &cluster::FixedSettings, args: &UpArgs, is_new: bool) {
    let usual = cluster::FixedSettings::default();
    for (option, given, usual, chosen) in [
        (
            "--cluster-cidr",
            args.server.cluster_cidr,
            usual.cluster_cidr,
            fixed.cluster_cidr,
        ),
        (
            "--service-cidr",
            args.server.service_cidr,
            usual.service_cidr,
            fixed.service_cidr,
        ),
    ] {
        if is_new && given.is_none() && chosen != usual {
            crate::output::say!("using {option} {chosen}, because this host uses addresses of {usual}");
        }
    }
    if let Some(overlap) = fixed.overlap() {
        eprintln!("skiff: warning: {overlap}");
    }
}

/// Fails if the options differ from those of the running cluster: they would be ignored, and the user
/// must not think that they apply.
fn check_options_apply(running: &[String], args: &UpArgs) -> Result<()> {
    let ignored_options = ignored_options(
        &monitor::arguments(args),
        &monitor::arguments(&UpArgs::of(&[])?),
        running,
    );
    ensure!(
        ignored_options.is_empty(),
        "skiff is already running, started without {}: run `skiff down` first, objects and images are kept",
        ignored_options.join(" ")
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
    std::net::TcpListener::bind((address, port))
        .map(drop)
        .with_context(|| {
            format!(
                "port {port} is in use on {address}: stop the process that listens on it, or choose another with {option}"
            )
        })
}

/// Replaces a running earlier version with this program, keeping its options. Stops nothing if this version does not know them.
fn replace(paths: &Paths, monitor: Process, options: &[String]) -> Result<()> {
    UpArgs::of(options)
        .context("the running cluster has options that this version does not support; it was left running")?;
    monitor.end(monitor::STOP_TIMEOUT);
    start_monitor(paths, options).with_context(|| {
        format!(
            "the previous version has stopped and this version failed to start; the previous command was `{} up {}`",
            paths.command(),
            options.join(" ")
        )
    })
}

/// Starts the monitor in a new session and waits until the server is ready.
fn start_monitor(paths: &Paths, options: &[String]) -> Result<()> {
    let log_path = monitor::log_file(paths, "monitor");
    let log = std::fs::OpenOptions::new()
        .create(true)
        .append(true)
        .open(&log_path)
        .with_context(|| format!("open {log_path:?}"))?;
    let mut child = Command::new(process::own_program())
        .args([
            "--data-dir".as_ref(),
            paths.data.as_os_str(),
            "--run-dir".as_ref(),
            paths.run.as_os_str(),
        ])
        .arg("monitor")
        // The options include those of the configuration file. Server and agent inherit this.
        .env(crate::config::VARIABLE, "/dev/null")
        .args(options)
        .stdin(Stdio::null())
        .stdout(Stdio::piped())
        .stderr(log)
        .current_dir("/")
        .spawn()
        .context("start the monitor")?;
    let output = child.stdout.take().context("read the monitor's output")?;
    for line in BufReader::new(output).lines() {
        let line = line?;
        if line == "server ready" {
            return Ok(());
        }
        if let Some(reason) = line.strip_prefix("failed ") {
            bail!("the server did not start: {reason}");
        }
    }
    bail!("the monitor exited: {}", monitor::last_line(paths, "monitor"))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn options(list: &[&str]) -> Vec<String> {
        list.iter().map(|option| (*option).to_owned()).collect()
    }

    #[test]
    fn what_runs_goes_on_when_its_options_are_not_known_any_more() {
        let dir = tempfile::tempdir().unwrap();
        let paths = Paths {
            data: dir.path().into(),
            run: dir.path().into(),
        };
        let mut child = Command::new("sleep").arg("1000").spawn().unwrap();
        let monitor = Process::of(child.id() as i32).unwrap();
        let error = replace(&paths, monitor, &options(&["--port=7443", "--gone=1"])).unwrap_err();
        assert!(format!("{error:#}").contains("--gone"), "{error:#}");
        assert!(monitor.is_alive());
        child.kill().unwrap();
        child.wait().unwrap();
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
