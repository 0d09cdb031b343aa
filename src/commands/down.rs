//! `skiff down`: stops everything and leaves nothing behind.

use std::{
    fs::{self, File},
    io::{self, ErrorKind, IsTerminal as _},
    path::Path,
    time::Duration,
};

use anyhow::{Context, Result, bail, ensure};

use crate::{
    cli::DownArgs,
    cluster::{self, Fixed},
    commands::{install, volume},
    monitor::{self, process},
    paths::{IN_DATA, IN_RUN, MARKS, Paths},
};

/// Ends the processes, then what they left: pods, mounts, namespaces, cgroups, files.
pub fn run(paths: &Paths, args: &DownArgs) -> Result<()> {
    // Services without their data would start a new cluster at the next boot.
    stop(paths, args, args.purge)
}

/// As [`run`], and with `uninstall` removes the services too.
pub fn stop(paths: &Paths, args: &DownArgs, uninstall: bool) -> Result<()> {
    is_ours(&paths.run, IN_RUN)?;
    is_ours(&paths.data, IN_DATA)?;
    if args.purge {
        confirm_purge(paths, args.yes)?;
    }
    install::stop(paths)?;
    // The monitor first: it would start the others again. Each in turn is given time to drain.
    for role in ["monitor", "agent", "server"] {
        for process in process::running(&paths.run, role) {
            process.end(monitor::LONGEST_END);
        }
    }
    let _alone = alone(paths, Duration::from_secs(1))?;
    // Before `clean`, after which a rootless process is UID 0 and would look for root's units and directories.
    if uninstall {
        install::remove(paths)?;
    }
    let (skiff, start) = (paths.command(), install::start_command(paths));
    // A corrupt `cluster.json` must not prevent stopping pods; nothing here writes it.
    let fixed = Fixed::read(&paths.data).ok().flatten().unwrap_or_default();
    let config = cluster::agent_config(paths, &Default::default(), &fixed);
    // Single-threaded still: this enters the agent's namespaces, where files of other ids can be removed.
    skiff_node_agent::clean(&config).context("clean up after the pods")?;
    remove(&paths.run, IN_RUN)?;
    if args.purge {
        volume::store(paths)
            .purge()
            .context("remove the persistent volumes")?;
        remove(&paths.data, IN_DATA)?;
        crate::output::say!("skiff is down, its data is removed");
    } else {
        crate::output::say!(
            "skiff is down; its data stays in {} (`{skiff} down --purge` removes it)",
            paths.data.display()
        );
    }
    if let Some(start) = start {
        crate::output::say!("The services start again at boot, or with `{start}`.");
    }
    Ok(())
}

/// Lists the persistent volumes that a purge deletes, and asks if a user is at the terminal.
fn confirm_purge(paths: &Paths, yes: bool) -> Result<()> {
    let volumes = volume::visible(&volume::store(paths))?;
    if volumes.is_empty() {
        return Ok(());
    }
    crate::output::say!("--purge deletes these persistent volumes:");
    for volume in &volumes {
        let info = volume.info().unwrap_or_default();
        let path = volume.path();
        crate::output::say!("  {}  {}  {}", info.claim, info.capacity, path.display());
    }
    // The question goes to standard error: a script that hides it must not wait for an answer.
    let asks = !yes && io::stdin().is_terminal() && io::stderr().is_terminal();
    ensure!(
        !asks || crate::output::confirm("Delete them and all other data?")?,
        "nothing was changed"
    );
    Ok(())
}

/// Refuses a directory that was mistyped: one with things that are called like ours, and nothing that only skiff makes.
fn is_ours(dir: &Path, names: &[&str]) -> Result<()> {
    let is_empty = |path: &Path| fs::read_dir(path).is_ok_and(|mut entries| entries.next().is_none());
    let mut found = names.iter().map(|name| dir.join(name));
    match found.find(|path| path.exists() && !is_empty(path)) {
        Some(path) if !MARKS.iter().any(|mark| dir.join(mark).exists()) => {
            bail!("{dir:?} is not a skiff directory; refusing to remove {path:?}")
        }
        _ => Ok(()),
    }
}

/// Keeps others from the data directory. Fails when a server or an agent works there that is not known in the run directory.
fn alone(paths: &Paths, patience: Duration) -> Result<Vec<File>> {
    let mut held = Vec::new();
    for path in [paths.server_lock(), paths.forwarder()] {
        let Ok(file) = File::open(&path) else { continue };
        let lock = process::lock(file, patience).with_context(|| format!("lock {path:?}"))?;
        ensure!(
            lock.is_some(),
            "{} is in use by a server or agent whose run directory is not {}: pass the --run-dir that it was started with",
            paths.data.display(),
            paths.run.display()
        );
        held.extend(lock);
    }
    Ok(held)
}

/// Removes what skiff has made in a directory, and the directory itself if that was all.
fn remove(dir: &Path, names: &[&str]) -> Result<()> {
    let entries = fs::read_dir(dir).into_iter().flatten().flatten();
    let mut entries: Vec<_> = entries
        .filter_map(|entry| Some((entry.file_type().ok()?, entry)))
        .collect();
    // Files last: they tell whose directory it is, should the removal of another one fail.
    entries.sort_by_key(|(kind, _)| !kind.is_dir());
    for (kind, entry) in entries {
        let name = entry.file_name();
        let name = name.to_string_lossy();
        let is_made = names.contains(&&*name) || kind.is_file() && is_unfinished(&name, names);
        if !is_made {
            continue;
        }
        skiff_sys::tree::remove(entry.path())?;
    }
    remove_empty(dir).or_else(|error| match error.kind() {
        ErrorKind::NotFound | ErrorKind::DirectoryNotEmpty => Ok(()),
        // In a folder of somebody else's, and where a disk is mounted, the empty directory has to stay.
        ErrorKind::PermissionDenied | ErrorKind::ResourceBusy => Ok(()),
        _ => Err(error).with_context(|| format!("remove {dir:?}")),
    })
}

/// A link stands for what it points to, a folder on another disk perhaps, and goes with it.
fn remove_empty(dir: &Path) -> io::Result<()> {
    let is_link = dir.is_symlink();
    fs::remove_dir(dir.canonicalize()?)?;
    if is_link { fs::remove_file(dir) } else { Ok(()) }
}

/// Whether a file is one of these that was being written when its writer was killed.
fn is_unfinished(found: &str, names: &[&str]) -> bool {
    let stem = |name: &str| name.split('.').next().unwrap_or_default().to_owned();
    (found.ends_with(".tmp") || found.ends_with(".new")) && names.iter().any(|name| stem(name) == stem(found))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_is_not_ours_stays_and_what_a_link_points_to_goes_with_it() {
        let dir = tempfile::tempdir().unwrap();
        let (target, link) = (dir.path().join("target"), dir.path().join("link"));
        fs::create_dir_all(target.join("logs")).unwrap();
        is_ours(&target, IN_DATA).unwrap();
        fs::create_dir_all(target.join("store/below")).unwrap();
        fs::create_dir_all(target.join("store.new")).unwrap();
        assert!(is_ours(&target, IN_DATA).is_err());
        std::os::unix::fs::symlink(&target, &link).unwrap();
        for name in ["cluster.json", "cluster.77.tmp", "thesis.tex", "servers.rs"] {
            fs::write(target.join(name), "").unwrap();
        }
        is_ours(&link, IN_DATA).unwrap();
        remove(&link, IN_DATA).unwrap();
        let entries = fs::read_dir(&link).unwrap().flatten();
        let mut left: Vec<_> = entries.map(|entry| entry.file_name()).collect();
        left.sort();
        assert_eq!(left, ["servers.rs", "store.new", "thesis.tex"]);
        fs::remove_dir(target.join("store.new")).unwrap();
        for name in ["servers.rs", "thesis.tex"] {
            fs::remove_file(target.join(name)).unwrap();
        }
        remove(&link, IN_DATA).unwrap();
        assert!(!target.exists() && !link.is_symlink());
        remove(&link, IN_DATA).unwrap();
    }

    #[test]
    fn a_data_directory_that_somebody_works_on_is_left_alone() {
        let dir = tempfile::tempdir().unwrap();
        let paths = Paths {
            data: dir.path().into(),
            run: dir.path().join("run"),
        };
        assert!(alone(&paths, Duration::ZERO).unwrap().is_empty());
        for path in [paths.server_lock(), paths.forwarder()] {
            let held = File::create(path).unwrap();
            held.lock().unwrap();
            let error = alone(&paths, Duration::ZERO).unwrap_err().to_string();
            assert!(error.contains("--run-dir"), "{error}");
        }
        assert_eq!(alone(&paths, Duration::ZERO).unwrap().len(), 2);
    }
}
