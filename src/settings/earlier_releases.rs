//! Recovers the settings of a start that has left no complete record, such as a start by release 0.4.0 or an
//! earlier one.
//!
//! The best evidence is the command line of a process that runs, then that of its unit, and then the flags
//! that `skiff up` wrote down.

use std::path::Path;

use anyhow::{Context as _, Result};
use clap::{Arg, ArgAction, Args as _};

use super::{Flags, Key, Layer, Part, Settings, Source, Start, exposure, key::LOCAL_ONLY, layer, slot::Slot};
use crate::{
    paths::{Paths, named, names},
    process,
    systemd::{self, units},
};

/// The flags of `skiff server` and `skiff agent` that are no settings: the switches, and those with a value.
const OTHER_SWITCHES: [&str; 4] = ["local-server", "recover", "yes", "forget-flags"];
const OTHER_OPTIONS: [&str; 5] = ["data-dir", "run-dir", "config", "name", "kubeconfig"];

/// Returns the settings of the last start. `options` and `slot` are those that `skiff up` wrote down.
pub fn recover(paths: &Paths, options: &[String], slot: Option<Slot>) -> Result<Layer> {
    let is_named = named::base(&paths.data).is_some();
    let slot = if is_named { slot } else { None };
    let mut settings = slot.map(Slot::defaults).unwrap_or_default();
    settings.extend(parse(options, Path::new("/"))?);
    // The processes of local nodes have values that are derived from the cluster's.
    if paths.data.join(names::LAYOUT).exists() {
        return Ok(settings);
    }
    // The monitor of a named cluster has its slot's values as flags, and would pin them.
    let may_ask_monitor = slot.is_none();
    let server = read_role(paths, "server", units::SERVER, may_ask_monitor)?;
    let agent = read_role(paths, "agent", units::AGENT, may_ask_monitor)?;
    settings.retain(|name, _| {
        Key::named(name).is_some_and(|key| {
            let is_outdated =
                (server.is_some() && key.is_for_server()) || (agent.is_some() && key.part == Part::Node);
            !is_outdated
        })
    });
    settings.extend(server.into_iter().chain(agent).flatten());
    drop_implied(&mut settings)?;
    Ok(settings)
}

/// Adds the settings that the processes or the units have, and the record lacks. The record may
/// not have been written on a full disk, or by the earlier release that installed the units.
pub fn add_missing(paths: &Paths, recorded: &mut Layer) -> Result<()> {
    if paths.data.join(names::LAYOUT).exists() {
        return Ok(());
    }
    let mut found = read_role(paths, "server", units::SERVER, true)?.unwrap_or_default();
    found.extend(read_role(paths, "agent", units::AGENT, true)?.unwrap_or_default());
    found.extend(exposure::closing(recorded).map(|entry| (LOCAL_ONLY.to_owned(), entry.clone())));
    drop_implied(&mut found)?;
    for (key, entry) in layer::entries(&found).filter(|(key, entry)| key.is_remembered(entry)) {
        if !recorded.contains_key(&key.name) {
            recorded.retain(|name, _| Key::named(name).is_none_or(|other| !other.conflicts_with(key)));
            recorded.insert(key.name.clone(), entry.clone());
        }
    }
    Ok(())
}

impl Start {
    /// Returns the settings for the successor of a running monitor. They are closed to the network if this
    /// start closes a cluster that 0.5.0 has run without `--local-only`.
    ///
    /// Remove in the release after 0.6.0.
    pub fn close_if_due(&self, running: Settings) -> Result<Settings, clap::Error> {
        if !self.decides_exposure() || !self.settings.node.local_only {
            return Ok(running);
        }
        let mut layer = running.layer();
        layer.retain(|name, entry| Key::named(name).is_some_and(|key| !key.opens(entry)));
        layer.extend(exposure::closed_by_default());
        Settings::from_arguments(layer::arguments(&layer, |key| key.part != Part::Joining))
    }
}

/// Leaves out the addresses that follow from `--local-only`. A monitor spells them out, but they must end
/// with that flag.
fn drop_implied(settings: &mut Layer) -> Result<()> {
    if exposure::closing(settings).is_some() {
        let implied = Settings::from_arguments([format!("--{LOCAL_ONLY}")])?.layer();
        settings.retain(|name, entry| {
            name == LOCAL_ONLY || entry.source == Source::Slot || implied[name].values != entry.values
        });
    }
    Ok(())
}

/// Returns the settings of the server or the agent, if it runs or is installed.
fn read_role(paths: &Paths, role: &str, unit: &str, may_ask_monitor: bool) -> Result<Option<Layer>> {
    let supervised = process::Process::load(&process::file(&paths.run, role));
    for running in process::running(&paths.run, role) {
        let is_supervised = Some(running) == supervised;
        if is_supervised && !may_ask_monitor {
            continue;
        }
        let words = running.options(role);
        if !running.is_alive() {
            continue;
        }
        // If the working directory is hidden, a relative path leads to no file, and the next start is refused
        // with the remedy.
        let dir = std::fs::read_link(format!("/proc/{}/cwd", running.pid())).unwrap_or("/".into());
        let settings = parse(&words, &dir).with_context(|| format!("the {role} that runs"))?;
        return Ok(Some(if is_supervised {
            without_defaults(settings)
        } else {
            settings
        }));
    }
    let Some(text) = systemd::read(unit)?.filter(|text| systemd::is_ours(text, paths)) else {
        return Ok(None);
    };
    parse_unit(&text, role).map(Some).with_context(|| unit.to_owned())
}

pub(super) fn parse_unit(text: &str, role: &str) -> Result<Layer> {
    let words = units::started_words(text).context("it has no command")?;
    let flags = words.into_iter().skip_while(|word| word != role).skip(1);
    parse(&Vec::from_iter(flags), Path::new("/"))
}

/// Parses the flags of a server or an agent. A relative path starts at `dir`.
fn parse(words: &[String], dir: &Path) -> Result<Layer> {
    if words.is_empty() {
        return Ok(Layer::new());
    }
    let switches = OTHER_SWITCHES.map(|name| Arg::new(name).long(name).action(ArgAction::SetTrue));
    let options = OTHER_OPTIONS.map(|name| Arg::new(name).long(name));
    let parser = Flags::<Settings>::augment_args(clap::Command::new("skiff").no_binary_name(true));
    let parser = parser.mut_args(|arg| arg.env(None)).args(switches).args(options);
    let matches = parser
        .arg(Arg::new("unset").long("unset").action(ArgAction::Append))
        .try_get_matches_from(words)
        .map_err(|error| anyhow::anyhow!(super::merge::reason(&error)))?;
    let mut settings = layer::from_matches(&matches, dir)?;
    settings.retain(|name, _| Key::named(name).is_some_and(|key| key.part != Part::Joining));
    Ok(settings)
}

/// Leaves out the defaults, which a monitor spells out although the user has not chosen them.
fn without_defaults(mut settings: Layer) -> Layer {
    let defaults = Settings::defaults().layer();
    settings.retain(|name, entry| defaults[name].values != entry.values);
    settings
}
