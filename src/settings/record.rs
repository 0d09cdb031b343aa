//! The record of the last start, in the data directory.
//!
//! Every setting outlives a start, because nobody can tell which ones protect a cluster: a trusted proxy, a
//! mirror or an address pool may. The record is `up.json` whoever starts, so a cluster keeps its settings
//! when it becomes a service. A monitor's children get complete command lines and leave the record alone: the
//! monitor of an earlier release starts them in that way too, and local nodes have values that are derived
//! from the cluster's.

use std::{fs::File, path::Path};

use anyhow::{Context as _, Result, bail};
use serde::{Deserialize, Serialize};
use skiff_control::pki::write_private;
use skiff_support::versioned::Format;

use super::{
    Entry, GivenSettings, Key, Layer, Lifetime, Recall, Source, earlier_releases, exposure,
    key::{ALLOW_UPGRADES, LOCAL_ONLY, Need},
    layer::entries,
    merge,
    slot::Slots,
};
use crate::paths::{Paths, names};

const FORMAT: Format = Format {
    version: 1,
    remedy: "delete it, and give the next start all its flags again",
};

#[derive(Default, Serialize, Deserialize)]
struct RecordFile {
    #[serde(flatten)]
    slots: Slots,
    /// The settings as flags, which are all that releases 0.3.0 and 0.4.0 have recorded. The list is
    /// written empty, because a running server of 0.5.0 reads the record for its backups and needs the field.
    ///
    /// Remove in the release after 0.6.0. That applies only to the writing.
    #[serde(default)]
    options: Vec<String>,
    /// Absent if one of those releases wrote the file.
    #[serde(default)]
    settings: Option<Layer>,
}

impl RecordFile {
    fn read(data: &Path) -> Result<Self> {
        Ok(FORMAT.read(&data.join(names::RECORD))?.unwrap_or_default())
    }
}

/// Returns the slots that the cluster in a data directory holds.
pub fn slots(data: &Path) -> Result<Slots> {
    Ok(RecordFile::read(data)?.slots)
}

/// The settings of the last start of this machine's server and of its node.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Record {
    pub(super) slots: Slots,
    pub settings: Layer,
}

impl Record {
    /// Reads the record. If an earlier release made the last start, recovers its settings from what that
    /// release left.
    pub fn load(paths: &Paths) -> Result<Self> {
        Self::from_stored(paths, RecordFile::read(&paths.data)?)
    }

    fn from_stored(paths: &Paths, stored: RecordFile) -> Result<Self> {
        let slots = stored.slots;
        let settings = match stored.settings {
            Some(settings) => settings,
            None => earlier_releases::recover(paths, &stored.options, slots.slot)
                .context("recover the settings of the previous start")?,
        };
        Ok(Self { slots, settings })
    }

    /// Changes the record, while no other process does. A server and an agent may start at the same moment.
    /// Writes only a change.
    pub(super) fn update(paths: &Paths, change: impl FnOnce(&mut Self) -> Result<()>) -> Result<()> {
        // The lock is on a directory, because the file is replaced, and a full disk has no room for another.
        let lock = File::open(paths.logs()).and_then(|dir| dir.lock().map(|()| dir));
        let _lock = lock.with_context(|| format!("lock {:?}", paths.logs()))?;
        let stored = RecordFile::read(&paths.data)?;
        let is_current = stored.settings.is_some();
        let before = Self::from_stored(paths, stored)?;
        let mut record = before.clone();
        change(&mut record)?;
        record
            .settings
            .retain(|name, _| Key::named(name).is_none_or(Key::is_recorded));
        if is_current && record == before {
            return Ok(());
        }
        let text = FORMAT.encode(&RecordFile {
            slots: record.slots,
            options: Vec::new(),
            settings: Some(record.settings),
        });
        Ok(write_private(&paths.data.join(names::RECORD), &text)?)
    }

    /// Reads the record, with the settings that only the processes or the units have. A starting
    /// server or agent must not use this, because the process beside it may still run with a setting that the
    /// user has just dropped.
    pub(super) fn survey(paths: &Paths) -> Result<Self> {
        let mut record = Self::load(paths)?;
        earlier_releases::add_missing(paths, &mut record.settings)
            .context("read the settings that are in force")?;
        Ok(record)
    }

    /// Records the settings that only the processes or the units have. Call it before those are stopped or
    /// removed.
    pub fn preserve(paths: &Paths) {
        let preserve = || -> Result<()> {
            if !paths.logs().exists() || Self::survey(paths)?.settings.is_empty() {
                return Ok(());
            }
            Self::update(paths, |record| {
                earlier_releases::add_missing(paths, &mut record.settings)
            })
        };
        if let Err(error) = preserve() {
            warn_of_failure(&error);
        }
    }

    /// Whether the last start has closed the machine's server to the network.
    pub fn is_server_closed(&self) -> bool {
        exposure::closing(&self.settings).is_some_and(|entry| entry.left_to != Some(super::Part::Node))
    }

    /// Adds the remembered settings of a backup, and returns the result. The settings that this machine
    /// already has are newer, so they come first.
    pub fn restore(paths: &Paths, backup: &Layer) -> Result<Layer> {
        let mut restored = Layer::new();
        Self::update(paths, |record| {
            let is_closed = exposure::closing(&record.settings).is_some();
            let portable = entries(backup).filter_map(|(key, entry)| {
                let entry = portable(key, entry, paths.name().is_some(), is_closed)?;
                Some((key.name.clone(), entry))
            });
            let mut own = record.settings.clone();
            own.retain(|name, entry| Key::named(name).is_some_and(|key| key.is_remembered(entry)));
            own.values_mut().for_each(|entry| entry.is_remembered = false);
            let own = GivenSettings::from_layer(own);
            restored = merge(&own, &portable.collect(), Recall::Remembered, &Layer::new())?.chosen;
            record.settings.extend(restored.clone());
            // A cluster that was closed by default must not be taken for one that has been open so far.
            if let Some(entry) = exposure::closing(backup) {
                let recorded = record.settings.entry(LOCAL_ONLY.to_owned());
                recorded.or_insert_with(|| entry.clone());
            }
            // A later release may know more settings. They are kept, so that no start goes without them
            // unnoticed.
            let unknown = backup.iter().filter(|(name, _)| Key::named(name).is_none());
            record
                .settings
                .extend(unknown.map(|(name, entry)| (name.clone(), entry.clone())));
            Ok(())
        })?;
        Ok(restored)
    }

    /// Returns the settings that are in force, or else those of the next start without flags. `stored` has
    /// the values that the cluster keeps with its data.
    pub fn effective(
        paths: &Paths,
        given: &GivenSettings,
        is_running: bool,
        mut stored: Layer,
    ) -> Result<super::MergedSettings> {
        let record = Self::survey(paths)?;
        record.check_known()?;
        if !is_running {
            if paths.name().is_some()
                && let Some(slot) = record.slots.slot
            {
                stored.extend(slot.defaults());
            }
            if record.settings.contains_key(LOCAL_ONLY) {
                stored.extend(exposure::closed_by_default());
            }
            return merge(given, &record.settings, Recall::Remembered, &stored);
        }
        let flags = given.clone().without_file();
        let mut merged = merge(&flags, &record.settings, Recall::Everything, &stored)?;
        for (name, entry) in &mut merged.chosen {
            let recorded = record.settings.get(name);
            entry.is_remembered &= recorded.is_some_and(|recorded| recorded.is_remembered);
        }
        Ok(merged)
    }

    /// Fails if the record has a setting of a later release, because a start without it may leave the cluster
    /// unprotected.
    pub(super) fn check_known(&self) -> Result<()> {
        if let Some(name) = self.settings.keys().find(|name| Key::named(name).is_none()) {
            bail!(
                "the previous start had the setting {name:?}, which this release does not know: use the release that made that \
                 start, or pass --forget-flags and give the other settings again"
            );
        }
        Ok(())
    }
}

impl GivenSettings {
    /// Fails if a start with these settings and the remembered ones would refuse a value.
    pub fn check_with_record(&self, paths: &Paths) -> Result<()> {
        let record = Record::load(paths)?;
        record.check_known()?;
        merge(self, &record.settings, Recall::Remembered, &Layer::new()).map(drop)
    }
}

/// Returns the form in which a restore takes over an entry of a backup; `None` if it does not. `is_closed`
/// says that this machine's own record closes the cluster.
fn portable(key: &Key, entry: &Entry, is_named: bool, is_closed: bool) -> Option<Entry> {
    // Only the owner of this machine can allow upgrades on it.
    if entry.source == Source::Slot || key.names_this_machine(entry) || key.name == ALLOW_UPGRADES {
        return None;
    }
    let opens = key.opens(entry) || key.is_lan(entry);
    // A named cluster is often a copy beside the original, whose addresses and ports it must not take.
    if is_named && opens && key.needs == Need::Address {
        return Some(Entry::new(["127.0.0.1".to_owned()], Source::Slot));
    }
    let is_left_out = (opens && (is_named || is_closed)) || (is_named && super::slot::is_port(key, entry));
    (!is_left_out).then(|| entry.clone())
}

impl Key {
    /// Whether the record holds this setting. The fixed settings have a file of their own, which nodes get
    /// when they join.
    fn is_recorded(&self) -> bool {
        !matches!(self.lifetime, Lifetime::Fixed | Lifetime::Unrecorded)
    }
}

/// Reports a failure to write the record. It is only a warning, because a cluster must start and stop on a
/// full disk.
pub fn warn_of_failure(error: &anyhow::Error) {
    eprintln!("skiff: warning: cannot record the settings, so give them again at the next start: {error:#}");
}
