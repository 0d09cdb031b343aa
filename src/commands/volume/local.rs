//! The commands for the volumes of this node. They work on the files, so neither server nor agent has to run.
//! Only the export of a volume in use goes through the agent, which pauses its pods.

use std::{
    fs::File,
    io::{self, BufReader, BufWriter, IsTerminal as _, Read, Write},
    path::Path,
    time::Duration,
};

use anyhow::{Context, Result, bail, ensure};
use serde_json::json;
use skiff_mirror::Replica;
use skiff_node_agent::volumes::{CopyKind, Owner, Store, StoreError, Volume};
use skiff_protocol::volume::Seal;
use skiff_support::remedy;

use super::download::{LocalAgent, Outcome};
use crate::{
    args::{Format, LocalVolumeCommand},
    node::volumes::{describe, store, visible},
    output::{self, say},
    paths::Paths,
};

/// Buffer size for archives.
const BUFFER: usize = 128 << 10;
const BUSY_POLL: Duration = Duration::from_millis(100);

/// Runs a subcommand in a user namespace like the agent's, where files have the owners that pods see.
pub fn run(paths: &Paths, command: &LocalVolumeCommand) -> Result<()> {
    // The run directory is pinned before entering the user namespace, in which this process is UID 0 and
    // would look for root's directories.
    match command {
        LocalVolumeCommand::Import { .. } | LocalVolumeCommand::Delete { .. } => {
            let agent = paths.data.join("agent");
            ensure!(
                agent.try_exists().with_context(|| format!("inspect {agent:?}"))?,
                "{:?} holds no node: start one first",
                paths.data
            );
            paths.pin_run_dir()?;
        }
        LocalVolumeCommand::Adopt { .. } => paths.create()?,
        LocalVolumeCommand::List(_) | LocalVolumeCommand::Export { .. } => {}
    }
    skiff_node_agent::map_ids()?;
    let store = store(paths);
    match command {
        LocalVolumeCommand::List(format) => list(&store, format.output),
        LocalVolumeCommand::Export { volume, file } => export(paths, &store, volume, file),
        LocalVolumeCommand::Import {
            volume,
            file,
            replace,
            no_xattrs,
        } => import(&store, volume, file, *replace, *no_xattrs),
        LocalVolumeCommand::Delete { volume, yes } => delete(&store, volume, *yes),
        LocalVolumeCommand::Adopt { dir, yes } => adopt(&store, dir, *yes),
    }
}

/// Returns a result's value, or prints its error as a warning.
fn or_warn<T>(result: Result<T, impl Into<anyhow::Error>>) -> Option<T> {
    match result {
        Ok(value) => Some(value),
        Err(error) => {
            eprintln!("skiff: warning: {:#}", error.into());
            None
        }
    }
}

fn list(store: &Store, format: Option<Format>) -> Result<()> {
    let mut rows = vec![["NAME", "CLAIM", "CAPACITY", "USED", "IN USE", "PATH"].map(String::from)];
    let mut items = Vec::new();
    for volume in visible(store)? {
        let info = or_warn(volume.info()).unwrap_or_default();
        let path = volume.path().display().to_string();
        let used = or_warn(volume.usage()).map(|usage| usage.bytes);
        let in_use = store.is_in_use(&volume.name);
        let owner = match store.owner(&volume) {
            Ok(Owner::ThisNode) => "thisNode",
            Ok(Owner::OtherNode) => "otherNode",
            // An unreadable description has been warned of above.
            Ok(Owner::Unknown) | Err(_) => "unknown",
        };
        let copy = volume.copy_of().map(|(_, kind, _)| kind.word());
        items.push(
            json!({"name": volume.name, "claim": info.claim, "capacity": info.capacity,
            "usedBytes": used, "inUse": in_use, "path": path, "reclaimPolicy": info.policy(), "owner": owner, "copy": copy}),
        );
        let used = used.map(output::amount).unwrap_or_default();
        let in_use = if in_use { "yes" } else { "no" }.to_owned();
        let row = [volume.name, info.claim, info.capacity, used, in_use, path];
        rows.push(row.map(|cell| if cell.is_empty() { "-".into() } else { cell }));
    }
    match format {
        Some(Format::Json) => say!("{:#}", json!(items)),
        None => output::aligned(&rows).iter().for_each(|line| say!("{line}")),
    }
    Ok(())
}

/// The effect of a command on the volume that the user names.
#[derive(Clone, Copy, PartialEq)]
enum Access {
    Read,
    Destroy,
}

/// Returns the volume name for a volume name or a `NAMESPACE/CLAIM`.
fn resolve(store: &Store, given: &str, access: Access) -> Result<String> {
    if given.starts_with("pvc-") && !given.contains('/') {
        return Ok(given.to_owned());
    }
    let mut volumes = Vec::new();
    for volume in visible(store)? {
        match volume.info() {
            Ok(info) if info.claim == given => volumes.push(volume),
            Ok(_) | Err(StoreError::Missing(_)) => {}
            // The user may mean this volume, and must not lose another one of the same claim's name instead.
            Err(error) if access == Access::Destroy && volume.copy_of().is_none() => {
                return Err(error).with_context(|| {
                    format!(
                        "cannot tell which volume {given} has; give a NAME from {}",
                        remedy!("volume list")
                    )
                });
            }
            Err(error) => eprintln!("skiff: warning: {}", skiff_support::chain(&error)),
        }
    }
    // A copy may be out of date or the only data left, so the user must give its own name.
    let copies: Vec<_> = volumes
        .extract_if(.., |volume| volume.copy_of().is_some())
        .map(|copy| copy.name)
        .collect();
    let names: Vec<_> = volumes.into_iter().map(|volume| volume.name).collect();
    match &names[..] {
        [name] => Ok(name.clone()),
        [] if !copies.is_empty() => bail!(
            "this node has only copies of {given}; give one of {}",
            copies.join(", ")
        ),
        [] => bail!(
            "this node has no volume for {given:?}; give a NAME or CLAIM from {}",
            remedy!("volume list")
        ),
        _ => bail!(
            "several volumes have had the claim {given}; give one of {}",
            names.join(", ")
        ),
    }
}

fn find(store: &Store, given: &str, access: Access) -> Result<Volume> {
    let name = resolve(store, given, access)?;
    let Some(volume) = store.find(&name)? else {
        visible(store)?;
        bail!("this node has no volume {name}; see {}", remedy!("volume list"));
    };
    Ok(volume)
}

fn delete(store: &Store, given: &str, yes: bool) -> Result<()> {
    // A deletion that was killed has hidden its volume, and may have left the files.
    or_warn(store.finish_deletions());
    let volume = find(store, given, Access::Destroy)?;
    if !yes {
        say!("{}", describe(&volume));
        output::confirm_change("Delete this volume's files?")?;
    }
    store.delete(&volume)?;
    say!("deleted {}", volume.name);
    Ok(())
}

fn adopt(store: &Store, dir: &Path, yes: bool) -> Result<()> {
    ensure!(dir.is_dir(), "{dir:?} is not a directory");
    let volumes = Volume::all_in(dir)?;
    volumes.iter().for_each(|volume| say!("{}", describe(volume)));
    let question = if volumes.is_empty() {
        "The directory has no volumes, and this node then stores new ones there. Is the right disk mounted?"
    } else {
        "This node may then delete these volumes, and no other node can use them. Is their node gone for good?"
    };
    if !yes {
        output::confirm_change(question)?;
    }
    store.adopt(dir)?;
    say!("adopted {} with {} volumes", dir.display(), volumes.len());
    Ok(())
}

/// Returns the seal of a copy, which only a complete one has.
fn seal_of(replica: &Replica) -> Option<Seal> {
    serde_json::from_str(replica.label()?).ok()
}

/// Opens a copy, which keeps the agent from updating it, and prints whether it is complete.
fn open_copy(copy: &Volume) -> Result<Replica> {
    let name = &copy.name;
    let mut opened = Replica::open(copy.dir());
    if matches!(opened, Err(skiff_mirror::Error::Busy)) {
        eprintln!("skiff: waiting for the update of {name} to end");
    }
    while matches!(opened, Err(skiff_mirror::Error::Busy)) {
        std::thread::sleep(BUSY_POLL);
        opened = Replica::open(copy.dir());
    }
    let replica = opened.with_context(|| format!("open the copy {name}"))?;
    match seal_of(&replica) {
        Some(seal) => eprintln!(
            "skiff: {name} has the data of {:.0}; updates and a failover wait for this export",
            seal.time
        ),
        None => eprintln!("skiff: warning: the copy {name} is incomplete"),
    }
    Ok(replica)
}

/// Writes the archive of a volume or copy that no pod uses from the disk, and prints the warnings.
pub fn export_to(store: &Store, volume: &Volume, out: impl Write) -> Result<Outcome> {
    // Without the pin, a move that ended meanwhile would delete the files, and the archive would silently
    // lack them. A volume that cannot be pinned, as on a filesystem without locks, must still be exported.
    let _pinned = or_warn(volume.pin());
    let replica = match volume.copy_of() {
        Some((_, CopyKind::Incoming | CopyKind::Standby, _)) => Some(open_copy(volume)?),
        _ => None,
    };
    let written = store.export(volume, BufWriter::with_capacity(BUFFER, out))?;
    for warning in written.warnings {
        eprintln!("skiff: warning: {warning}");
    }
    if written.is_complete && replica.is_none_or(|replica| seal_of(&replica).is_some()) {
        return Ok(Outcome::Complete);
    }
    Ok(Outcome::Incomplete)
}

fn export(paths: &Paths, store: &Store, given: &str, file: &Path) -> Result<()> {
    let volume = find(store, given, Access::Read)?;
    let name = &volume.name;
    let write = |mut out: &mut dyn Write| {
        let agent = if store.is_in_use(name) {
            LocalAgent::connect(paths)?
        } else {
            None
        };
        let outcome = match agent {
            Some(agent) => agent.download(name, &mut out)?,
            None => export_to(store, &volume, out)?,
        };
        match outcome {
            Outcome::Complete => Ok(()),
            Outcome::Incomplete => bail!(
                "an archive of {name} lacks the data that the warnings name; only an export to standard output gives the rest"
            ),
            Outcome::Missing => Err(StoreError::Missing(name.clone()).into()),
            Outcome::Inconsistent(reason) => {
                bail!("cannot export {name} as it is at one instant: {reason}. Stop its pods, and try again")
            }
        }
    };
    if file == "-" {
        ensure!(
            !io::stdout().is_terminal(),
            "refusing to write an archive to a terminal; give a file or redirect the output"
        );
        return write(&mut io::stdout().lock());
    }
    let target = output::regular_file(file, "use - to write to standard output")?;
    // A directory that cannot be resolved fails the creation of the file.
    if let Some(Ok(dir)) = target.parent().map(|dir| Path::new(".").join(dir).canonicalize()) {
        let root = volume.path();
        let root = root.canonicalize().with_context(|| format!("resolve {root:?}"))?;
        ensure!(!dir.starts_with(root), "{file:?} is inside the volume");
    }
    output::save(&target, |unfinished| write(unfinished))?;
    say!("exported {name} to {}", file.display());
    Ok(())
}

fn import(store: &Store, given: &str, file: &Path, replace: bool, no_xattrs: bool) -> Result<()> {
    let name = resolve(store, given, Access::Destroy)?;
    let input: Box<dyn Read> = if file == "-" {
        ensure!(
            !io::stdin().is_terminal(),
            "refusing to read an archive from a terminal; give a file or redirect the input"
        );
        Box::new(io::stdin().lock())
    } else {
        Box::new(File::open(file).with_context(|| format!("open {file:?}"))?)
    };
    let is_new = store.find(&name)?.is_none();
    let import = if no_xattrs {
        Store::import_without_xattrs
    } else {
        Store::import
    };
    import(store, &name, BufReader::with_capacity(BUFFER, input), replace)?;
    if is_new {
        say!("imported {name} as a new volume on this node");
    } else {
        say!("imported {name}");
    }
    Ok(())
}
