//! `skiff down`: stops everything as a reboot would, and with `--purge` leaves nothing behind.

use anyhow::{Context, Result, ensure};
use skiff_node_agent::Stopping;
use skiff_support::remedy;

use crate::{
    health, local_nodes, monitor, node,
    output::say,
    paths::{IN_DATA, IN_RUN, Paths, check_own, exists, is_marked, named, remove},
    process,
    settings::{FixedSettings, Record},
    systemd::{self, services},
    teardown::{Consent, Policies, PurgeArgs, lock_stopped, purge},
    topology,
};

/// Stops the processes, then the pods, and removes their mounts, namespaces and cgroups.
pub fn run(paths: &Paths, args: &PurgeArgs) -> Result<()> {
    // The messages of a local node advise this command with that node's directories.
    if let Some((id, cluster)) = topology::owner_of(paths)?
        && id != topology::NodeId::FIRST
        && !args.purge
    {
        return super::node::down(&cluster, id, args.yes);
    }
    // Services without their data would start a new cluster at the next boot.
    if args.purge {
        stop(paths, args, Services::Remove)
    } else {
        stop(paths, args, Services::Keep)
    }
}

/// Whether the systemd units of `skiff install` stay installed.
#[derive(PartialEq)]
pub enum Services {
    Keep,
    Remove,
}

/// Stops everything as [`run`] does, and keeps or removes the services.
pub fn stop(paths: &Paths, args: &PurgeArgs, units: Services) -> Result<()> {
    check_own(&paths.run, IN_RUN)?;
    check_own(&paths.data, IN_DATA)?;
    let volumes = paths.data.join("agent/volumes");
    ensure!(
        !paths.is_data_in_run_dir() || !exists(&volumes)?,
        "{volumes:?} would be deleted with the run directory: move it away, and back after `down`. Then use a separate --run-dir"
    );
    let has_layout = topology::Layout::exists(&paths.data);
    let has_data = is_marked(&paths.data) || !topology::Node::others(paths).is_empty();
    // A cluster of local nodes stops as a whole.
    let announcement = health::confirm_stop(paths, &[paths], has_layout || args.yes);
    // The usual advice, to add --yes, would cost a script the volumes that it keeps.
    ensure!(
        announcement.is_ok() || !args.purge || args.yes,
        "nothing was changed; to go on, first run {}",
        remedy!("down --yes")
    );
    let _announcement = announcement?;
    let consent = Consent::obtain(paths, args)?;
    let other_nodes = local_nodes::remove::Purge::prepare(paths, args)?;
    paths.secure_run_dir()?;
    // A service, a process or a node that is overlooked would run on without its data.
    if args.purge {
        systemd::check_readable()?;
        process::check_readable(&paths.run)?;
        if has_layout {
            topology::Node::check_readable(paths)?;
        }
    }
    Record::preserve(paths);
    let stopping = if args.purge {
        Stopping::Final
    } else {
        Stopping::Graceful
    };
    if has_layout {
        local_nodes::stop::down(paths, stopping)?;
    }
    services::stop(paths)?;
    // The monitor stops first, or it would restart the others. Each process in turn gets time to drain.
    for role in ["monitor", "agent", "server"] {
        for process in process::running(&paths.run, role) {
            process.end(monitor::STOP_TIMEOUT);
        }
    }
    monitor::retired::end_all(&paths.run, "agent");
    let _locks = lock_stopped(paths)?;
    // Before `clean`, after which a rootless process is UID 0 and would look for root's units and
    // directories.
    if units == Services::Remove {
        services::remove(paths)?;
    }
    // The purge goes on after a failure, because it may free the space that a retry needs.
    let mut unmerged = Ok(());
    if args.purge {
        match crate::kubeconfig::remove_merged(paths) {
            Err(error) if !error.has_entries => eprintln!("skiff: warning: {error}"),
            outcome => unmerged = outcome,
        }
    }
    let start = services::start_command(paths);
    // A corrupt `cluster.json` must not prevent stopping pods; nothing here writes it.
    let fixed = FixedSettings::read(&paths.data)
        .ok()
        .flatten()
        .unwrap_or_default();
    let config = node::agent_config(paths, &Default::default(), &fixed);
    // The process must still be single-threaded: `clean` enters the agent's namespaces, where files of other
    // UIDs can be removed.
    skiff_node_agent::clean(&config, stopping).context("clean up after the pods")?;
    remove(&paths.run, IN_RUN)?;
    let mut keeps_data = false;
    if let Some(consent) = &consent {
        // With `--yes` the policies decide nothing, so no store is opened.
        let policies = if args.yes {
            Policies::Elsewhere
        } else {
            Policies::load(paths)?
        };
        keeps_data |= other_nodes.finish(paths, &policies)?;
        keeps_data |= purge(paths, consent, &policies, remedy::program())?;
    }
    if !has_data {
        report_absence(paths);
    } else if !args.purge {
        say!("skiff is down; its data stays in {}", paths.data.display());
    } else {
        let exception = if keeps_data {
            " except for what is listed above"
        } else {
            ""
        };
        say!("skiff is down, its data is removed{exception}");
    }
    // The cache also outlives the clusters of `skiff with`, which leave no other data.
    if args.purge {
        node::image_cache::mention();
    }
    if let Some(start) = start {
        say!("The services start again at boot, or with `{start}`.");
    }
    Ok(unmerged?)
}

/// Says that the chosen cluster does not exist. That is no error, so that a script can always clean up.
fn report_absence(paths: &Paths) {
    let data = paths.data.display();
    match paths.name() {
        Some(name) => say!("there is no cluster named {name}, so no data was touched; see `skiff clusters`"),
        None if named::names(&paths.data).is_empty() => say!("skiff is down; it has no data in {data}"),
        None => say!(
            "there is no unnamed cluster in {data}, and the named ones are unchanged; see `skiff clusters`"
        ),
    }
}
