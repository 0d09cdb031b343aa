//! One start of a server or a node: resolves its settings, tells the user what they keep and drop, and
//! records them.

use std::path::Path;

use anyhow::{Context as _, Result, bail};
use clap::error::ErrorKind as UsageKind;

use super::{
    Entry, GivenSettings, Key, Layer, Lifetime, MergedSettings, Part, Recall, Record, Settings, Source,
    arguments,
    exposure::{self, Transition},
    key::{LOCAL_ONLY, Need},
    layer::entries,
    loopback, merge,
    record::warn_of_failure,
    slot::Assignment,
};
use crate::{
    output::printable,
    paths::{self, Paths, names},
    process, server_url,
};

/// The state in which `skiff up` finds its cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Phase {
    Stopped,
    /// Some of the cluster's processes run, and go on as they are.
    Running,
    /// The server and the agent run an earlier binary, and are about to be replaced.
    Outdated,
}

/// A command other than `skiff up` that starts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Starter {
    /// `skiff install`, which replaces the units.
    Install,
    /// `skiff server` or `skiff agent`.
    Service,
}

/// The settings of a start that has not been recorded yet.
pub struct Start {
    pub settings: Settings,
    chosen: Layer,
    given: GivenSettings,
    recall: Recall,
    /// The record before this start; `None` under a monitor, whose starter has resolved and recorded the
    /// settings.
    previous: Option<Layer>,
    assignment: Assignment,
    /// The decision on a cluster that has been open without `--lan`, if this start makes it.
    transition: Option<Transition>,
}

impl Start {
    /// Returns the number of a named cluster, which no other running cluster of the machine has.
    pub fn cluster_number(&self) -> Option<u8> {
        self.assignment.slots.slot.map(super::slot::Slot::number)
    }

    /// Merges the given settings with the record, and refuses those that contradict each other or cannot be
    /// honoured. Writes nothing.
    pub fn resolve(
        paths: &Paths,
        given: &GivenSettings,
        starter: Starter,
        forget_flags: bool,
    ) -> Result<Self> {
        let record = match starter {
            Starter::Install => Record::survey(paths)?,
            Starter::Service => Record::load(paths)?,
        };
        let assignment = Assignment::unused(record.slots);
        Self::from_record(given, record, Recall::unless(forget_flags), assignment)?.checked()
    }

    /// Resolves the settings of `skiff up` as [`Self::resolve`] does. That command gives a named cluster its
    /// ports, and closes a cluster by default. `has_other_machines` is asked only about a cluster that has
    /// been open without `--lan`.
    pub fn for_up(
        paths: &Paths,
        given: &GivenSettings,
        phase: Phase,
        forget_flags: bool,
        has_other_machines: impl FnOnce() -> Result<bool>,
    ) -> Result<Self> {
        let mut record = Record::load(paths)?;
        if phase == Phase::Outdated && !record.settings.contains_key(LOCAL_ONLY) {
            record = Record::survey(paths)?;
        }
        let mut assignment = Assignment::choose(paths, given, record.slots, phase != Phase::Stopped)?;
        let recall = match phase {
            Phase::Stopped => Recall::unless(forget_flags),
            Phase::Running | Phase::Outdated => Recall::Everything,
        };
        // The nodes of kind are in a private network, and its file says which ports of the machine are open.
        let mut closes = paths.kind_name()?.is_none();
        let mut transition = None;
        let has_run =
            paths::exists(&paths.data.join("store"))? || paths::exists(&paths.data.join(names::LAYOUT))?;
        if closes && has_run && !record.settings.contains_key(LOCAL_ONLY) {
            let chosen = merge(given, &record.settings, recall, &assignment.defaults)?.chosen;
            if phase == Phase::Running {
                closes = false;
            } else if !chosen.contains_key(LOCAL_ONLY) {
                // No machine can have joined a named cluster at the addresses that it was assigned.
                let ask = || Ok(paths.name().is_none() && has_other_machines()?);
                transition = Some(Transition::decide(&chosen, ask).context(
                    "cannot tell whether other machines have joined this cluster; pass --lan to keep it open to them, or \
                     --local-only to close it",
                )?);
            }
        }
        let previous = record.settings.clone();
        if transition.is_some_and(|transition| transition != Transition::Closes) {
            exposure::keep_open(&mut record.settings);
            // Even --forget-flags must not cut the other machines off unasked.
            let lan = (LOCAL_ONLY.to_owned(), exposure::lan(Source::Flag));
            assignment.defaults.extend([lan]);
        } else if closes {
            assignment.defaults.extend(exposure::closed_by_default());
        }
        let start = Self {
            previous: Some(previous),
            transition,
            ..Self::from_record(given, record, recall, assignment)?
        };
        start.checked()
    }

    fn checked(self) -> Result<Self> {
        self.check_remembered()?;
        // The notice comes first, because a remembered setting may be the reason for any later refusal.
        self.kept().iter().for_each(|line| report(line));
        if exposure::closing(&self.chosen).is_some_and(|entry| entry.source == Source::Default)
            && let Some((key, _)) = entries(&self.chosen).find(|(key, entry)| key.opens(entry))
        {
            return Err(loopback::needs_lan(&key.name));
        }
        self.settings.check()?;
        Ok(self)
    }

    /// Resolves the settings of `skiff server` or `skiff agent`. Under a monitor, their command line is
    /// complete.
    pub fn for_process(paths: &Paths, given: &GivenSettings, forget_flags: bool) -> Result<Self> {
        if !process::has_monitor(&paths.run) {
            return Self::resolve(paths, given, Starter::Service, forget_flags);
        }
        let start = Self::from_record(given, Record::default(), Recall::Nothing, Assignment::default())?;
        start.settings.check()?;
        Ok(Self {
            previous: None,
            ..start
        })
    }

    pub(super) fn from_record(
        given: &GivenSettings,
        record: Record,
        recall: Recall,
        assignment: Assignment,
    ) -> Result<Self> {
        if recall != Recall::Nothing {
            record.check_known()?;
        }
        let MergedSettings { settings, chosen } =
            merge(given, &record.settings, recall, &assignment.defaults)?;
        Ok(Self {
            settings,
            chosen,
            given: given.clone(),
            recall,
            previous: Some(record.settings),
            assignment,
            transition: None,
        })
    }

    /// Whether this start is the first to say if the cluster is open.
    pub(super) fn decides_exposure(&self) -> bool {
        let is_known = |previous: &Layer| previous.contains_key(LOCAL_ONLY);
        self.chosen.contains_key(LOCAL_ONLY) && !self.previous.as_ref().is_some_and(is_known)
    }

    /// Refuses a remembered setting that cannot be honoured.
    pub(super) fn check_remembered(&self) -> Result<()> {
        // A cluster that runs must not be held up by a file that only its next start needs.
        if self.recall == Recall::Everything {
            return Ok(());
        }
        for (key, entry) in entries(&self.chosen).filter(|(_, entry)| entry.is_remembered) {
            if let Err(reason) = check_available(key, entry) {
                bail!(
                    "cannot keep {} from the previous start: {reason}. Correct that, or give --{name} another value, or drop \
                     it with --unset {name}",
                    printable(&key.flags(entry).join(" ")),
                    name = key.name
                );
            }
        }
        Ok(())
    }

    /// Refuses a `--join` that cannot work. A missing token is a usage error if the command `needs_token`.
    pub fn check_join(&self, needs_token: bool) -> Result<()> {
        let joining = &self.settings.joining;
        // An agent may join the server beside it, whose `--local-only` it then shares.
        let is_inherited = self
            .chosen
            .get(LOCAL_ONLY)
            .is_some_and(|entry| entry.is_remembered);
        let needs_network = |url: &str| !is_inherited || !server_url::is_loopback(url);
        if joining.join.as_deref().is_some_and(needs_network) && self.settings.node.local_only {
            bail!("a machine that joins another needs the network: pass --lan instead of --local-only");
        }
        if needs_token && joining.join.is_some() && !joining.has_token() {
            let text = "--join needs --token-file, --token or SKIFF_TOKEN\n";
            return Err(clap::Error::raw(UsageKind::MissingRequiredArgument, text).into());
        }
        Ok(())
    }

    /// Returns the settings that a service's command line must have: the typed ones, and the remembered ones.
    /// The service reads the configuration file itself.
    pub fn unit_settings(&self) -> Layer {
        let mut settings = self.chosen.clone();
        settings.retain(|_, entry| entry.is_remembered);
        settings.extend(self.given.typed().clone());
        settings
    }

    /// Returns the lines that name the user's settings which only the record has supplied.
    pub(super) fn kept(&self) -> Vec<String> {
        let mut kept = self.chosen.clone();
        kept.retain(|_, entry| entry.is_remembered && entry.source != Source::Slot);
        // The settings that keep a cluster open as it was have a notice of their own.
        kept.retain(|name, _| {
            let before = self.previous.as_ref().and_then(|previous| previous.get(name));
            before.is_some_and(|before| before.source != Source::Slot)
        });
        let flags = arguments(&kept, |_| true).join(" ");
        if flags.is_empty() || self.recall == Recall::Everything {
            return Vec::new();
        }
        let mut lines = vec![format!(
            "keeping {flags} from the previous start; --unset NAME drops a setting, and --forget-flags all"
        )];
        for name in kept.keys().filter(|name| self.given.file.contains_key(*name)) {
            lines.push(format!(
                "warning: the remembered --{name} overrides that key of the configuration file"
            ));
        }
        lines
    }

    /// Returns the lines that name the settings of the previous start which this one changes or lacks.
    pub(super) fn dropped(&self) -> Vec<String> {
        let Some(previous) = &self.previous else {
            return Vec::new();
        };
        let effective = self.settings.layer();
        let mut lines = Vec::from_iter(self.transition.map(Transition::notice));
        let mut ended = Vec::new();
        for (key, old) in entries(previous).filter(|(key, _)| self.covers(key)) {
            let is_of_other_process = old.left_to.is_some_and(|part| !self.given.has_part(part));
            if key.lifetime != Lifetime::Remembered || old.source == Source::Slot || is_of_other_process {
                continue;
            }
            let new = self.chosen.get(&key.name);
            let had = key.flags(old);
            let has = key.flags(new.unwrap_or(&effective[&key.name]));
            if had.is_empty() || had == has || new.is_some_and(|new| new.is_remembered) {
                continue;
            }
            if new.is_some_and(|new| new.source != Source::Slot) && !has.is_empty() {
                lines.push(format!(
                    "{} replaces {} of the previous start",
                    has.join(" "),
                    had.join(" ")
                ));
            } else {
                ended.extend(had);
            }
        }
        if !ended.is_empty() {
            lines.push(format!("warning: this start drops {}", ended.join(" ")));
        }
        lines
    }

    /// Whether this start decides on a setting.
    fn covers(&self, key: &Key) -> bool {
        self.given.scope.iter().any(|own| own.name == key.name)
    }

    /// Says what this start would drop, and records nothing.
    pub fn report_dropped(&self) {
        self.dropped().iter().for_each(|line| report(line));
    }

    /// Says what this start drops, and records its settings. Call it after the last check, and before the
    /// first process starts, because the cluster comes up even if the command is interrupted.
    pub fn record(&self, paths: &Paths) {
        self.report_dropped();
        self.write(paths, &self.chosen);
    }

    /// Records the settings of a running cluster, if this start is the first to say whether it is open.
    pub fn record_exposure(&self, paths: &Paths) {
        if self.decides_exposure() {
            self.record(paths);
        }
    }

    /// Records the settings and runs `start`. They are remembered even if that fails, because a failed start
    /// may leave a cluster behind.
    pub fn attempt<T>(&self, paths: &Paths, start: impl FnOnce() -> Result<T>) -> Result<T> {
        self.record(paths);
        let started = start();
        if started.is_err() {
            self.write(paths, &self.after_failure());
        }
        started
    }

    /// Returns the settings to record after a failure. A setting keeps its earlier value if the new one names
    /// something that does not exist, as after a slip in a path.
    fn after_failure(&self) -> Layer {
        let mut settings = self.chosen.clone();
        if self.recall != Recall::Nothing
            && let Some(previous) = &self.previous
        {
            for (key, _) in entries(&self.chosen).filter(|(key, new)| check_available(key, new).is_err()) {
                settings.extend(previous.get(&key.name).map(|old| (key.name.clone(), old.clone())));
            }
        }
        settings
    }

    /// Returns the recorded `--local-only` if this start lacks it, and the machine's other process has not
    /// dropped it.
    fn left_to_other_process(&self, paths: &Paths, recorded: &Layer) -> Option<Entry> {
        let entry = exposure::closing(recorded)
            .filter(|entry| entry.source != Source::Default && !self.settings.node.local_only)?;
        let others = [
            (Part::Server, paths.ca_key()),
            (Part::Node, paths.node_kubeconfig()),
        ];
        let (other, _) = others
            .into_iter()
            .find(|(part, file)| !self.given.has_part(*part) && file.exists())?;
        entry.left_to.is_none_or(|part| part == other).then(|| Entry {
            left_to: Some(other),
            ..entry.clone()
        })
    }

    /// Replaces the settings that this start covers. Those of the machine's other process stay.
    fn write(&self, paths: &Paths, settings: &Layer) {
        if self.previous.is_none() {
            return;
        }
        let written = Record::update(paths, |record| {
            record.slots = self.assignment.slots;
            let left = self.left_to_other_process(paths, &record.settings);
            let recorded = &mut record.settings;
            recorded.retain(|name, _| Key::named(name).is_some_and(|key| !self.covers(key)));
            let own = entries(settings).filter(|(key, _)| self.covers(key));
            recorded.extend(own.map(|(key, entry)| (key.name.clone(), entry.clone())));
            recorded.extend(left.map(|entry| (LOCAL_ONLY.to_owned(), entry)));
            Ok(())
        });
        if let Err(error) = written {
            warn_of_failure(&error);
        }
    }
}

impl Recall {
    /// Returns what the next start of a stopped cluster takes from its record.
    fn unless(forget_flags: bool) -> Self {
        if forget_flags {
            Self::Nothing
        } else {
            Self::Remembered
        }
    }
}

/// Fails if the machine no longer has the file or the address that a setting names.
fn check_available(key: &Key, entry: &Entry) -> Result<()> {
    for value in &entry.values {
        let needed = match key.needs {
            Need::File => Some(Path::new(value)),
            Need::Log if value != "-" => Path::new(value).parent(),
            _ => None,
        };
        if key.needs == Need::Address
            && let Ok(address) = value.trim().parse()
        {
            crate::host::require_bindable(address)?;
        }
        if let Some(path) = needed {
            path.metadata()?;
        }
    }
    Ok(())
}

fn report(line: &str) {
    eprintln!("skiff: {}", printable(line));
}
