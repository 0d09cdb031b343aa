//! `skiff install` and `skiff uninstall`: systemd services that start at boot. User units for an ordinary
//! user, system units for root.
//!
//! Typed and remembered flags go into the units; the services read the configuration file themselves. Joining
//! happens here, once, so that no token is stored.

use std::{
    ffi::OsString,
    io::Write as _,
    net::SocketAddr,
    os::unix::fs::PermissionsExt as _,
    time::{Duration, Instant, SystemTime},
};

use anyhow::{Context as _, Result, bail, ensure};
use sha2::{Digest as _, Sha256};
use skiff_control::{members::identity::Identity, pki::Pki};
use skiff_support::remedy;

use super::{check, down, server};
use crate::{
    args::{InstallCommand, UninstallArgs},
    choice::Selectors,
    executor,
    health::{self, Announcement},
    host,
    join::{self, NodeCredentials},
    kubeconfig, members,
    node::{self, readiness},
    output::{self, say},
    paths::Paths,
    process, server_url,
    settings::{
        self, ConfigFile, FixedSettings, GivenSettings, JoinArgs, Key, NodeArgs, Part, ServerArgs, Start,
        Starter,
    },
    systemd::{
        self, systemctl,
        units::{self, AGENT, PODS, SERVER},
    },
};

/// The services to install, with their options.
struct Plan<'a> {
    joining: &'a JoinArgs,
    server: Option<&'a ServerArgs>,
    node: Option<&'a NodeArgs>,
}

/// Installs or updates the services. A service is restarted only if its unit, its configuration file or its
/// binary has changed.
pub fn install(
    paths: &Paths,
    command: &InstallCommand,
    selectors: &Selectors,
    file: &ConfigFile,
    given: &GivenSettings,
) -> Result<()> {
    given.mask_token();
    let (args, has_server, has_node) = match command {
        InstallCommand::Server { no_node, common, .. } => (common, true, !no_node),
        InstallCommand::Agent { common, .. } => (common, false, true),
    };
    let given = given
        .clone()
        .narrow(|key| has_node || key.is_for_server() || key.part == Part::Joining);
    let start = Start::resolve(paths, &given, Starter::Install, args.start.forget_flags)?;
    start.check_join(true)?;
    let plan = Plan {
        joining: &start.settings.joining,
        server: has_server.then_some(&start.settings.server),
        node: has_node.then_some(&start.settings.node),
    };
    if let Some(server) = plan.server {
        crate::settings::virtual_ip::check(server, plan.node.and_then(|node| node.node_ip))?;
        crate::backup::Schedule::new(paths, &server.backups)?.check()?;
    }
    if let Some(node) = plan.node {
        node::check_settings(node)?;
    }
    let units = unit_files(paths, &plan, &start, selectors, file)?;
    check_conflicts(paths, &plan, &units)?;
    let node = plan
        .node
        .map(|node| node::name(node.node_name.as_deref(), paths))
        .transpose()?;
    check::warn_about_label();
    check::warn_if_unoptimized();
    if args.dry_run {
        start.report_dropped();
        return describe(&plan, &units);
    }
    systemd::require()?;
    if node.is_some() {
        check::require_node(paths)?;
        check::require_network()?;
    }
    if systemd::is_user() {
        systemd::enable_lingering()?;
    }
    // The default run directory may have appeared with lingering.
    let run_dir = selectors.run_dir.clone().map(|given| given.value);
    let paths = &Paths::resolve(Some(paths.data.clone()), run_dir)?;
    let yes = matches!(command, InstallCommand::Server { yes: true, .. });
    let _announcement = confirm_restart(paths, &units, yes)?;
    paths.create()?;
    let has_joined = match plan.server {
        Some(server) => {
            prepare_server(paths, server, plan.joining)?;
            false
        }
        None => join_as_node(paths, &plan, node.as_deref().unwrap_or_default())?,
    };
    start.record(paths);
    let since = SystemTime::now();
    let deadline = Instant::now() + Duration::from_secs(args.timeout);
    let restarted = apply(paths, &units, has_joined)?;
    for (unit, _) in units.iter().filter(|(unit, _)| *unit != PODS) {
        systemd::wait_until_active(unit, deadline)?;
        if restarted.contains(unit) {
            say!("{unit} started");
        } else {
            say!("{unit} is up to date");
        }
    }
    if let Some(node) = &node {
        let since = restarted.contains(&AGENT).then_some(since);
        let left = deadline.saturating_duration_since(Instant::now());
        let ready = executor::runtime()?.block_on(async {
            readiness::wait_for_node(kubeconfig::node_client(paths).await?, node, since, left).await
        });
        ready.with_context(|| format!("node {node} is not ready (see `journalctl -t skiff-agent`)"))?;
        say!("node {node} is ready");
        check::warn_about_limits();
    }
    if plan.server.is_some() {
        say!(
            "\nNext steps:\n  {}\n  {}",
            remedy!("kubectl get nodes").line(),
            remedy!("token create --print-join-command").line()
        );
    }
    Ok(())
}

/// Stops the services and the pods, and removes the units. Lingering stays, because other services of the
/// user may rely on it.
pub fn uninstall(paths: &Paths, args: &UninstallArgs) -> Result<()> {
    systemd::check_readable()?;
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
        let verb = if args.down.purge {
            "delete the data in"
        } else {
            "keep"
        };
        say!("would {verb} {}", paths.data.display());
        return Ok(());
    }
    down::stop(paths, &args.down, down::Services::Remove)
}

fn unit_files(
    paths: &Paths,
    plan: &Plan<'_>,
    start: &Start,
    selectors: &Selectors,
    file: &ConfigFile,
) -> Result<Vec<(&'static str, String)>> {
    let mut flags = vec![units::flag("data-dir", &paths.data)];
    if selectors.run_dir.is_some() {
        flags.push(units::flag("run-dir", &paths.run));
    }
    if file.is_given
        && let Some(file) = &file.path
    {
        flags.push(units::flag("config", file));
    }
    let content = file.path.as_ref().map(std::fs::read).transpose()?;
    let common = units::UnitSettings {
        is_user: systemd::is_user(),
        program: process::own_program(),
        flags,
        environment_file: settings::config_dir().map(|dir| dir.join("environment")),
        config_hash: content.map_or("none".into(), |content| {
            hex::encode(&Sha256::digest(content)[..8])
        }),
    };
    let unit_settings = start.unit_settings();
    let flags_of = |is_wanted: fn(&Key) -> bool| -> Vec<OsString> {
        settings::arguments(&unit_settings, is_wanted)
            .into_iter()
            .map(OsString::from)
            .collect()
    };
    let mut units = Vec::new();
    if plan.server.is_some() {
        units.push((SERVER, common.server(&flags_of(Key::is_for_server))));
    }
    if plan.node.is_some() {
        let mut flags = flags_of(|key| key.part == Part::Node);
        if plan.server.is_some() {
            flags.push("--local-server".into());
        }
        units.extend([(AGENT, common.agent(&flags)), (PODS, common.pods())]);
    }
    Ok(units)
}

/// Refuses to replace or to compete with anything else.
fn check_conflicts(paths: &Paths, plan: &Plan<'_>, units: &[(&str, String)]) -> Result<()> {
    for unit in units::ALL {
        let Some(text) = systemd::read(unit)? else {
            continue;
        };
        ensure!(
            systemd::is_ours(&text, paths),
            "{:?} is hand-written, or belongs to another --data-dir: remove it or uninstall that first",
            systemd::unit_dir()?.join(unit)
        );
        ensure!(
            units.iter().any(|(wanted, _)| *wanted == unit),
            "{unit} is installed: to change this machine's role, run {} first, which keeps the data",
            remedy!("uninstall")
        );
    }
    let runs = |role| process::is_running(&paths.run, role);
    ensure!(
        !systemd::installed(paths).is_empty() || !process::ROLES.into_iter().any(runs),
        "skiff is running outside systemd: run {} first, which keeps the data",
        remedy!("down")
    );
    match (plan.server, &plan.joining.join) {
        (Some(server), _) if server.port == 0 => bail!("a service needs a fixed --port"),
        (Some(_), None) if paths.is_node_only() => {
            bail!(
                "this machine is a node of a cluster: give --join to make it a server too. Or leave that cluster with {}",
                output::purge_advice()
            )
        }
        (None, None) if NodeCredentials::load(paths)?.is_none() => {
            bail!(
                "give --join and a token: `skiff token create --print-join-command` on a server prints the command"
            )
        }
        (_, Some(url)) => server_url::authority(url).map(drop),
        (_, None) => Ok(()),
    }
}

fn describe(plan: &Plan<'_>, units: &[(&str, String)]) -> Result<()> {
    if let Some(url) = &plan.joining.join {
        say!("would join {url}, unless this machine has joined");
    }
    if systemd::is_user() {
        say!("would enable lingering for {}", host::login());
    }
    for (unit, text) in units {
        let path = systemd::unit_dir()?.join(unit);
        if systemd::read(unit)?.as_ref() == Some(text) {
            say!("{} is up to date", path.display())
        } else {
            say!("would write and start {}:\n{text}", path.display())
        }
    }
    Ok(())
}

/// Checks for errors that would otherwise show only in the server's log, and joins if requested.
fn prepare_server(paths: &Paths, server: &ServerArgs, joining: &JoinArgs) -> Result<()> {
    crate::server_state::check_finished(paths)?;
    if !process::is_running(&paths.run, "server") && !systemd::installed(paths).contains(&SERVER) {
        host::require_free_port(server.listen, server.port, "--port")?;
    }
    match &joining.join {
        Some(url) if !crate::paths::exists(&paths.ca_key())? => {
            let address = SocketAddr::new(server::advertised(server, Some(url), None)?, server.port);
            let token = joining.read_token()?;
            members::join(paths, server, url, &token, host::host_name()?, address)?;
        }
        Some(url) if !Identity::load(&paths.data)?.is_some_and(|known| known.joined) => {
            let token = joining.read_token()?;
            let pin = join::pin(&token, 'S')?;
            ensure!(
                Pki::open(&paths.pki())?.pins().iter().any(|known| known == pin),
                "{:?} holds a cluster of its own: to join {url}, give another --data-dir, or run {}",
                paths.data,
                remedy!("server reset")
            );
        }
        _ => {}
    }
    FixedSettings::check(server, &paths.data).map(drop)
}

/// Joins, unless this node has joined that server of that cluster. Returns whether it did.
fn join_as_node(paths: &Paths, plan: &Plan<'_>, name: &str) -> Result<bool> {
    let Some(url) = &plan.joining.join else {
        return Ok(false);
    };
    let known = NodeCredentials::load(paths)?.filter(|known| known.node == name && known.has_server(url));
    let token = match (plan.joining.read_token(), &known) {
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

/// Asks for confirmation if [`apply`] will restart a server that the quorum needs.
fn confirm_restart(
    paths: &Paths,
    units: &[(&'static str, String)],
    yes: bool,
) -> Result<Option<Announcement>> {
    for (unit, text) in units.iter().filter(|(unit, _)| *unit == SERVER) {
        if systemd::read(unit)?.as_ref() != Some(text) || !runs_our_program(paths, "server") {
            return health::confirm_stop(paths, &[paths], yes).map(Some);
        }
    }
    Ok(None)
}

fn runs_our_program(paths: &Paths, role: &'static str) -> bool {
    process::running(&paths.run, role).any(process::Process::has_our_program)
}

/// Writes and enables the units, and starts those that are changed or stopped. Returns their names.
fn apply(paths: &Paths, units: &[(&'static str, String)], has_joined: bool) -> Result<Vec<&'static str>> {
    let dir = systemd::unit_dir()?;
    std::fs::create_dir_all(&dir).with_context(|| format!("create {dir:?}"))?;
    let mut daemons = Vec::new();
    let mut restarted = Vec::new();
    for (unit, text) in units {
        let is_changed = systemd::read(unit)?.as_ref() != Some(text);
        if is_changed {
            output::save(&dir.join(unit), |file| {
                file.set_permissions(std::fs::Permissions::from_mode(0o644))?;
                Ok(file.write_all(text.as_bytes())?)
            })?;
        }
        // Restarting it would terminate the pods. The agent's unit starts it.
        if *unit == PODS {
            continue;
        }
        let role = if *unit == SERVER { "server" } else { "agent" };
        let is_current = runs_our_program(paths, role);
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
