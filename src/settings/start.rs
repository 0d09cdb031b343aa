//! One start of a server or a node: resolves its settings, tells the user what they keep and drop, and
//! records them.

use std::path::Path;

use anyhow::{Result, bail};
use clap::error::ErrorKind as UsageKind;

use super::{
    Entry, GivenSettings, Key, Layer, MergedSettings, Part, Recall, Record, Settings, Source, arguments,
    key::{LOCAL_ONLY, Protection},
    layer::entries,
    merge,
    record::warn_of_failure,
    slot::Assignment,
};
use crate::{output::printable, paths::Paths, process, server_url};

/// The kind of command that starts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Starter {
    /// `skiff up`, which gives a named cluster its ports. With `is_running`, some of the cluster's processes
    /// are already there.
    Up { is_running: bool },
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
}

impl Start {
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
            Starter::Up { .. } | Starter::Service => Record::load(paths)?,
        };
        let assignment = match starter {
            Starter::Up { is_running } => Assignment::choose(paths, given, record.slots, is_running)?,
            Starter::Install | Starter::Service => Assignment::unused(record.slots),
        };
        let recall = match starter {
            Starter::Up { is_running: true } => Recall::Everything,
            _ if forget_flags => Recall::Nothing,
            _ => Recall::of_stopped(paths),
        };
        let start = Self::from_record(given, record, recall, assignment)?;
        start.check_remembered()?;
        // The notice comes first, because a remembered setting may be the reason for any later refusal.
        start.kept().iter().for_each(|line| report(line));
        start.settings.check()?;
        Ok(start)
    }

    /// Resolves the settings of `skiff server` or `skiff agent`. Under a monitor, their command line is
    /// complete.
    pub fn of_process(paths: &Paths, given: &GivenSettings, forget_flags: bool) -> Result<Self> {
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
        })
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
                    "cannot keep {} from the previous start: {reason}. Correct that, or give --{} another value, or pass \
                     --forget-flags and give the other settings again",
                    printable(&key.arguments(&entry.values).join(" ")),
                    key.name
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
            bail!(
                "a machine that joins another needs the network: leave out --local-only, and pass --forget-flags if it is remembered"
            );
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

    /// Returns the lines that name the protective settings which only the record has supplied.
    pub(super) fn kept(&self) -> Vec<String> {
        let mut kept = self.chosen.clone();
        kept.retain(|name, entry| {
            entry.is_remembered && Key::named(name).is_some_and(|key| key.is_protective(&entry.values))
        });
        if kept.is_empty() || self.recall == Recall::Everything {
            return Vec::new();
        }
        let flags = arguments(&kept, |_| true);
        let pronoun = if flags.len() == 1 { "it" } else { "them" };
        let flags = flags.join(" ");
        let mut lines = vec![format!(
            "keeping {flags} from the previous start; --forget-flags drops {pronoun}"
        )];
        for name in kept.keys().filter(|name| self.given.file.contains_key(*name)) {
            lines.push(format!(
                "warning: the remembered --{name} overrides that key of the configuration file"
            ));
        }
        lines
    }

    /// Returns the lines that name the settings of the previous start which this one lacks, or in which it
    /// weakens or changes a protection.
    pub(super) fn dropped(&self) -> Vec<String> {
        let Some(previous) = &self.previous else {
            return Vec::new();
        };
        let effective = self.settings.layer();
        let mut lines = Vec::new();
        let mut ended = Vec::new();
        let mut lapsed = Vec::new();
        for (key, old) in entries(previous).filter(|(key, _)| self.covers(key)) {
            let new = self.chosen.get(&key.name);
            let had = key.arguments(&old.values);
            if old.left_to.is_some_and(|part| !self.given.has_part(part)) {
                continue;
            }
            let has = key.arguments(&effective[&key.name].values);
            let is_moved_slot =
                old.source == Source::Slot && new.is_some_and(|new| new.source == Source::Slot);
            if had == has || is_moved_slot || new.is_some_and(|new| new.is_remembered) {
                continue;
            }
            match new {
                _ if !key.is_protective(&old.values) => {
                    if new.is_none() && key.is_chosen(old) && self.recall != Recall::Nothing {
                        lapsed.extend(had);
                    }
                }
                Some(_) if !has.is_empty() => {
                    let level = if key.is_protective(&effective[&key.name].values) {
                        ""
                    } else {
                        "warning: "
                    };
                    lines.push(format!(
                        "{level}{} replaces {} of the previous start",
                        has.join(" "),
                        had.join(" ")
                    ));
                }
                _ => ended.extend(had),
            }
        }
        if !ended.is_empty() {
            lines.push(format!(
                "warning: this start drops {}, which protected the cluster",
                ended.join(" ")
            ));
        }
        if !lapsed.is_empty() {
            lines.push(format!(
                "warning: the previous start had {}, and this one does not; keep flags in the configuration file",
                lapsed.join(" ")
            ));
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

    /// Records the settings and runs `start`. If that fails, the settings that protect nothing are not
    /// remembered, because one of them may be the cause. The protective ones stay, because a failed start may
    /// leave a cluster behind.
    pub fn attempt<T>(&self, paths: &Paths, start: impl FnOnce() -> Result<T>) -> Result<T> {
        self.record(paths);
        let started = start();
        if started.is_err() {
            self.write(paths, &self.after_failure());
        }
        started
    }

    fn after_failure(&self) -> Layer {
        let mut settings = self
            .previous
            .clone()
            .filter(|_| self.recall != Recall::Nothing)
            .unwrap_or_default();
        // A protection stays as it was if its new value names something that does not exist, as after a slip
        // in a path.
        let is_slip = |key: &Key| {
            self.chosen
                .get(&key.name)
                .is_some_and(|new| check_available(key, new).is_err())
        };
        settings.retain(|name, old| {
            Key::named(name).is_some_and(|key| !key.is_protective(&old.values) || is_slip(key))
        });
        for (key, new) in entries(&self.chosen).filter(|(key, new)| key.is_protective(&new.values)) {
            if !settings
                .get(&key.name)
                .is_some_and(|old| key.is_protective(&old.values))
            {
                settings.insert(key.name.clone(), new.clone());
            }
        }
        settings
    }

    /// Returns the recorded `--local-only` if this start lacks it, and the machine's other process has not
    /// dropped it.
    fn left_to_other_process(&self, paths: &Paths, recorded: &Layer) -> Option<Entry> {
        let entry = recorded
            .get(LOCAL_ONLY)
            .filter(|entry| entry.values == ["true"] && !self.settings.node.local_only)?;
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
            record
                .settings
                .retain(|name, _| Key::named(name).is_some_and(|key| !self.covers(key)));
            let own = entries(settings).filter(|(key, _)| self.covers(key));
            record
                .settings
                .extend(own.map(|(key, entry)| (key.name.clone(), entry.clone())));
            record
                .settings
                .extend(left.map(|entry| (LOCAL_ONLY.to_owned(), entry)));
            Ok(())
        });
        if let Err(error) = written {
            warn_of_failure(&error);
        }
    }
}

impl Recall {
    /// Returns what the next start of a stopped cluster takes from its record.
    pub fn of_stopped(paths: &Paths) -> Self {
        match paths.name() {
            Some(_) => Self::Chosen,
            None => Self::Protective,
        }
    }
}

/// Fails if the machine no longer has the file or the address that a setting names.
fn check_available(key: &Key, entry: &Entry) -> Result<()> {
    for value in &entry.values {
        let needed = match key.protects {
            Protection::ByFile => Some(Path::new(value)),
            Protection::ByLog if value != "-" => Path::new(value).parent(),
            _ => None,
        };
        if let Some(path) = needed {
            path.metadata()?;
        }
    }
    for address in key.addresses(&entry.values) {
        crate::host::require_bindable(address)?;
    }
    Ok(())
}

fn report(line: &str) {
    eprintln!("skiff: {}", printable(line));
}
