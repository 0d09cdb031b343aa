//! `skiff install` and `skiff uninstall`: systemd services that start at boot. User units for an ordinary user, system units for root.
//!
//! Typed flags go into the units; the services read the configuration file themselves. Joining happens here, once, so that no token is
//! stored.

pub mod systemd;
pub mod units;

use std::{
    ffi::OsString,
    io::Write as _,
    net::SocketAddr,
    os::unix::fs::PermissionsExt as _,
    time::{Duration, Instant, SystemTime},
};

use anyhow::{Context as _, Result, bail, ensure};
use clap::Args;
use sha2::{Digest as _, Sha256};
use skiff_control::{members::identity::Identity, pki::Pki};

use super::{check, down, members, server, status, up};
use crate::{
    cli::{InstallArgs, InstallCommand, NodeArgs, ServerArgs, UninstallArgs},
    cluster::{self, FixedSettings},
    config::{self, Invocation},
    join::{self, NodeCredentials},
    kubeconfig,
    monitor::process,
    output::{self, say},
    paths::Paths,
};
use systemd::systemctl;
use units::{AGENT, PODS, SERVER};

/// The services to install, with their options.
struct Plan<'a> {
    args: &'a InstallArgs,
    server: Option<&'a ServerArgs>,
    node: Option<&'a NodeArgs>,
}

/// Installs or updates the services. A service is restarted only if its unit, its configuration file or its binary has changed.
pub fn install(paths: &Paths, command: &InstallCommand, invocation: &Invocation) -> Result<()> {
    let plan = match command {
        InstallCommand::Server {
            no_node,
            common,
            server,
            node,
        } => Plan {
            args: common,
            server: Some(server),
            node: (!no_node).then_some(node),
        },
        InstallCommand::Agent { common, node } => Plan {
            args: common,
            server: None,
            node: Some(node),
        },
    };
    plan.args.token.mask();
    if let Some(server) = plan.server {
        crate::virtual_ip::check(server, plan.node.and_then(|node| node.node_ip))?;
        super::backup::Schedule::new(paths, &server.backups)?.check()?;
    }
    if let Some(node) = plan.node {
        node.check_loopback()?;
        crate::private_registry::read(node.private_registry.as_deref())?;
    }
    if invocation.sets("local-only") {
        ensure!(
            plan.args.join.is_none(),
            "a machine that joins another needs the network: leave out --local-only"
        );
        plan.server.map(ServerArgs::check_local_only).transpose()?;
    }
    let units = unit_files(paths, &plan, invocation)?;
    check_conflicts(paths, &plan, &units)?;
    let node = plan
        .node
        .map(|node| cluster::node_name(node.node_name.as_deref(), paths))
        .transpose()?;
    let (InstallCommand::Server { node: node_args, .. } | InstallCommand::Agent { node: node_args, .. }) =
        command;
    if !node_args.local_only {
        up::warn_about_opened_ports(paths, invocation);
    }
    check::warn_about_label();
    check::warn_if_unoptimized();
    if plan.args.dry_run {
        return describe(&plan, &units);
    }
    systemd::require()?;
    if node.is_some() {
        check::essentials()
            .and_then(|()| check::require_nftables())
            .context("this machine can't run skiff yet (`skiff check` explains)")?;
        skiff_node_agent::check_overlay(&paths.data.join("agent"))?;
    }
    if systemd::is_user() {
        systemd::enable_lingering()?;
    }
    // The default run directory may have appeared with lingering.
    let paths = &Paths::resolve(Some(paths.data.clone()), invocation.cli.run_dir.clone())?;
    paths.create()?;
    let has_joined = match plan.server {
        Some(args) => {
            prepare_server(paths, args, plan.args)?;
            false
        }
        None => join_as_node(paths, &plan, node.as_deref().unwrap_or_default())?,
    };
    let since = SystemTime::now();
    let deadline = Instant::now() + Duration::from_secs(plan.args.timeout);
    let restarted = apply(paths, &units, has_joined)?;
    for (unit, _) in units.iter().filter(|(unit, _)| *unit != PODS) {
        systemd::wait_until_active(unit, deadline)?;
        say!(
            "{unit} {}",
            if restarted.contains(unit) {
                "started"
            } else {
                "is up to date"
            }
        );
    }
    if let Some(node) = &node {
        let since = restarted.contains(&AGENT).then_some(since);
        let ready = server::runtime()?.block_on(async {
            let client = kubeconfig::node_client(paths).await?;
            status::wait_for_node(
                client,
                node,
                since,
                deadline.saturating_duration_since(Instant::now()),
            )
            .await
        });
        ready.with_context(|| format!("node {node} is not ready (see `journalctl -t skiff-agent`)"))?;
        say!("node {node} is ready");
        check::warn_about_limits();
    }
    if plan.server.is_some() {
        let skiff = paths.command();
        say!("\nNext steps:\n  {skiff} kubectl get nodes\n  {skiff} token create --print-join-command");
    }
    Ok(())
}

/// Stops the services and the pods, and removes the units. Lingering stays, because other services of the user may rely on it.
pub fn uninstall(paths: &Paths, args: &UninstallArgs) -> Result<()> {
    let units = systemd::installed(paths);
    if units.is_empty() {
        say!("no services are installed for {}", paths.data.display());
        if !args.down.purge {
            return Ok(());
        }
    }
    if args.dry_run {
        for unit in units {
            say!(
                "would stop and remove {}",
                systemd::unit_dir()?.join(unit).display()
            );
        }
        say!(
            "would {} {}",
            if args.down.purge {
                "delete the data in"
            } else {
                "keep"
            },
            paths.data.display()
        );
        return Ok(());
    }
    down::stop(paths, &args.down, down::Services::Remove)
}

/// Stops the installed services. The agent goes first, so that stopping [`PODS`] is not taken for a host shutdown.
pub fn stop(paths: &Paths) -> Result<()> {
    let installed = systemd::installed(paths);
    for unit in [AGENT, PODS, SERVER]
        .into_iter()
        .filter(|unit| installed.contains(unit))
    {
        systemctl(&["stop", unit])?;
    }
    Ok(())
}

/// Removes the units of stopped services.
pub fn remove(paths: &Paths) -> Result<()> {
    let installed = systemd::installed(paths);
    for unit in &installed {
        systemctl(&["disable", unit])?;
        let path = systemd::unit_dir()?.join(unit);
        std::fs::remove_file(&path).with_context(|| format!("remove {path:?}"))?;
        say!("removed {}", path.display());
    }
    if !installed.is_empty() {
        systemctl(&["daemon-reload"])?;
    }
    Ok(())
}

/// Returns the command that starts the installed services, if there are any.
pub fn start_command(paths: &Paths) -> Option<String> {
    let mut units = systemd::installed(paths);
    units.retain(|unit| *unit != PODS);
    (!units.is_empty()).then(|| format!("{} start {}", systemd::command_line("systemctl"), units.join(" ")))
}

fn unit_files(
    paths: &Paths,
    plan: &Plan<'_>,
    invocation: &Invocation,
) -> Result<Vec<(&'static str, String)>> {
    let cli = &invocation.cli;
    let mut flags = vec![units::flag("data-dir", &paths.data)];
    if cli.run_dir.is_some() {
        flags.push(units::flag("run-dir", &paths.run));
    }
    let file = config::path(cli.config.as_deref())
        .map(std::path::absolute)
        .transpose()?;
    if let (Some(file), Some(_)) = (&file, &cli.config) {
        flags.push(units::flag("config", file));
    }
    let content = file.map(std::fs::read).transpose()?;
    let common = units::UnitSettings {
        is_user: systemd::is_user(),
        program: process::own_program(),
        flags,
        environment_file: config::directory().map(|dir| dir.join("environment")),
        config_hash: content.map_or("none".into(), |content| {
            hex::encode(&Sha256::digest(content)[..8])
        }),
    };
    let mut units = Vec::new();
    if plan.server.is_some() {
        let mut flags = typed::<ServerArgs>(invocation);
        if invocation.is_typed("local-only") {
            flags.push("--local-only".into());
        }
        units.push((SERVER, common.server(&flags)));
    }
    if plan.node.is_some() {
        let mut flags = typed::<NodeArgs>(invocation);
        if plan.server.is_some() {
            flags.push("--local-server".into());
        }
        units.extend([(AGENT, common.agent(&flags)), (PODS, common.pods())]);
    }
    Ok(units)
}

/// Returns the typed flags that belong to one group of options.
fn typed<T: Args>(invocation: &Invocation) -> Vec<OsString> {
    let group = T::augment_args(clap::Command::new(""));
    let belongs = |name: &str| group.get_arguments().any(|arg| arg.get_long() == Some(name));
    let word = |(name, value): &(String, Option<OsString>)| match value {
        Some(value) => units::flag(name, value),
        None => format!("--{name}").into(),
    };
    invocation
        .flags
        .iter()
        .filter(|(name, _)| belongs(name))
        .map(word)
        .collect()
}

/// Refuses to replace or to compete with anything else.
fn check_conflicts(paths: &Paths, plan: &Plan<'_>, units: &[(&str, String)]) -> Result<()> {
    let skiff = paths.command();
    for unit in units::ALL {
        let Some(text) = systemd::read(unit) else { continue };
        ensure!(
            systemd::is_ours(&text, paths),
            "{:?} is hand-written, or belongs to another --data-dir: remove it or uninstall that first",
            systemd::unit_dir()?.join(unit)
        );
        ensure!(
            units.iter().any(|(wanted, _)| *wanted == unit),
            "{unit} is installed: to change this machine's role, run `{skiff} uninstall` first, which keeps the data"
        );
    }
    let runs = |role| process::is_running(&paths.run, role);
    ensure!(
        !systemd::installed(paths).is_empty() || !process::ROLES.into_iter().any(runs),
        "skiff is running outside systemd: run `{skiff} down` first, which keeps the data"
    );
    match (plan.server, &plan.args.join) {
        (Some(server), _) if server.port == 0 => bail!("a service needs a fixed --port"),
        (Some(_), None) if paths.is_node_only() => {
            bail!(
                "this machine is a node of a cluster: give --join to make it a server too, or run `{skiff} down --purge`"
            )
        }
        (None, None) if NodeCredentials::load(paths)?.is_none() => {
            bail!(
                "give --join and a token: `skiff token create --print-join-command` on a server prints the command"
            )
        }
        (_, Some(url)) => join::authority(url).map(drop),
        (_, None) => Ok(()),
    }
}

fn describe(plan: &Plan<'_>, units: &[(&str, String)]) -> Result<()> {
    if let Some(url) = &plan.args.join {
        say!("would join {url}, unless this machine has joined");
    }
    if systemd::is_user() {
        say!("would enable lingering for {}", check::login());
    }
    for (unit, text) in units {
        let path = systemd::unit_dir()?.join(unit);
        match systemd::read(unit).as_ref() == Some(text) {
            true => say!("{} is up to date", path.display()),
            false => say!("would write and start {}:\n{text}", path.display()),
        }
    }
    Ok(())
}

/// Checks for errors that would otherwise show only in the server's log, and joins if requested.
fn prepare_server(paths: &Paths, server: &ServerArgs, args: &InstallArgs) -> Result<()> {
    super::reset::check_finished(paths)?;
    if !process::is_running(&paths.run, "server") && !systemd::installed(paths).contains(&SERVER) {
        up::require_free_port(server.listen, server.port, "--port")?;
    }
    match &args.join {
        Some(url) if !paths.ca_key().exists() => {
            let address = SocketAddr::new(server::advertised(server, Some(url), None)?, server.port);
            members::join(
                paths,
                server,
                url,
                &args.token.read()?,
                crate::cluster::host_name()?,
                address,
            )?;
        }
        Some(url) if !Identity::load(&paths.data)?.is_some_and(|known| known.joined) => {
            let token = args.token.read()?;
            let pin = join::pin(&token, 'S')?;
            ensure!(
                Pki::open(&paths.pki())?.pins().iter().any(|known| known == pin),
                "{:?} holds a cluster of its own: to join {url}, give another --data-dir, or run `{} server reset`",
                paths.data,
                paths.command()
            );
        }
        _ => {}
    }
    FixedSettings::check(server, &paths.data).map(drop)
}

/// Joins, unless this node has joined that server of that cluster. Returns whether it did.
fn join_as_node(paths: &Paths, plan: &Plan<'_>, name: &str) -> Result<bool> {
    let Some(url) = &plan.args.join else {
        return Ok(false);
    };
    let known = NodeCredentials::load(paths)?.filter(|known| known.node == name && known.has_server(url));
    let token = match (plan.args.token.read(), &known) {
        // The token file may be deleted after the join.
        (Err(_), Some(_)) => return Ok(false),
        (token, _) => token?,
    };
    if known.is_some_and(|known| known.is_valid_for(&token)) {
        return Ok(false);
    }
    join::join(paths, url, &token, name, plan.node.and_then(|node| node.node_ip))?;
    Ok(true)
}

/// Writes and enables the units, and starts those that are changed or stopped. Returns their names.
fn apply(paths: &Paths, units: &[(&'static str, String)], has_joined: bool) -> Result<Vec<&'static str>> {
    let dir = systemd::unit_dir()?;
    std::fs::create_dir_all(&dir).with_context(|| format!("create {dir:?}"))?;
    let (mut daemons, mut restarted) = (Vec::new(), Vec::new());
    for (unit, text) in units {
        let is_changed = systemd::read(unit).as_ref() != Some(text);
        if is_changed {
            output::save(&dir.join(unit), |file| {
                file.as_file()
                    .set_permissions(std::fs::Permissions::from_mode(0o644))?;
                Ok(file.write_all(text.as_bytes())?)
            })?;
        }
        // Restarting it would terminate the pods. The agent's unit starts it.
        if *unit == PODS {
            continue;
        }
        let role = if *unit == SERVER { "server" } else { "agent" };
        let is_current = process::running(&paths.run, role).any(process::Process::has_our_program);
        daemons.push(*unit);
        restarted.extend((is_changed || has_joined || !is_current).then_some(*unit));
    }
    systemctl(&["daemon-reload"])?;
    systemctl(&[&["enable"], &daemons[..]].concat())?;
    if !restarted.is_empty() {
        systemctl(&[&["restart", "--no-block"], &restarted[..]].concat())?;
    }
    Ok(restarted)
}
