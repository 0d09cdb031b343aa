//! Merges the layers into the settings of a start. It reads and writes nothing.
//!
//! A flag comes first, then the environment, the configuration file, the record, and the defaults. The record
//! comes before a file that says nothing new: one that still has the value which a flag overrode.

use anyhow::{Result, anyhow};
use clap::{FromArgMatches as _, error::ContextKind};

use super::{
    Entry, GivenSettings, Key, Layer, Part, Settings, Source, arguments, exposure, key::Need, layer::entries,
    slot,
};

/// The part of the record that a start takes over.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Recall {
    /// Nothing, as after `--forget-flags`.
    Nothing,
    /// The remembered settings.
    Remembered,
    /// All settings, because processes still run with them.
    Everything,
}

impl Recall {
    fn takes(self, key: &Key, recorded: &Entry) -> bool {
        match self {
            Self::Nothing => false,
            Self::Remembered => key.is_remembered(recorded),
            Self::Everything => true,
        }
    }
}

/// The result of a merge.
pub struct MergedSettings {
    pub settings: Settings,
    /// The settings that any layer gave, in their canonical spelling and with their sources.
    pub chosen: Layer,
}

/// Merges the given settings with those of the `record` that `recall` takes, and with `defaults`.
///
/// # Errors
/// A [`clap::Error`] if the command line is at fault. Any other error names the line of the file, or the
/// remedy for the record.
pub fn merge(
    given: &GivenSettings,
    record: &Layer,
    recall: Recall,
    defaults: &Layer,
) -> Result<MergedSettings> {
    let mut chosen = Layer::new();
    for key in &given.scope {
        let default = defaults.get(&key.name);
        let recorded = record.get(&key.name).filter(|recorded| {
            let has_new_slot = recorded.source == Source::Slot && default.is_some();
            recall.takes(key, recorded)
                && !has_new_slot
                && !given.unset.contains(&key.name.as_str())
                && recorded.left_to.is_none_or(|part| given.has_part(part))
        });
        // An empty list stands for the default.
        let entry = match choose(key, given, recorded).filter(|entry| !entry.values.is_empty()) {
            Some(entry) if key.name == "port" && slot::is_any_port(&entry.values) => {
                default.cloned().or(Some(entry))
            }
            entry => entry.or(default.cloned()),
        };
        chosen.extend(entry.map(|entry| (key.name.clone(), entry)));
    }
    let displaced: Vec<_> = entries(&chosen)
        .filter(|(key, entry)| entry.is_remembered && is_displaced(key, entry, &chosen))
        .map(|(key, _)| key)
        .collect();
    for key in displaced {
        chosen.remove(&key.name);
        // A value of the file that the remembered one hid counts again, as it would for a service that reads
        // the file itself.
        let in_file = given.file.get(&key.name).filter(|entry| !entry.values.is_empty());
        let next = in_file.or(defaults.get(&key.name));
        chosen.extend(next.map(|entry| (key.name.clone(), entry.clone())));
    }
    // A named cluster has its loopback addresses only until the user opens it.
    if exposure::has_lan(&chosen) {
        chosen.retain(|name, entry| {
            entry.source != Source::Slot || Key::named(name).is_none_or(|key| key.needs != Need::Address)
        });
    }

    let parser = Settings::parser().bin_name(&given.command);
    let settings = parser
        .try_get_matches_from(arguments(&chosen, |_| true))
        .and_then(|matches| Settings::from_arg_matches(&matches))
        .map_err(|error| blame(error, given, &chosen))?;
    for (name, canonical) in settings.layer() {
        if let Some(entry) = chosen.get_mut(&name) {
            entry.values = canonical.values;
            entry.line = None;
        }
    }
    Ok(MergedSettings { settings, chosen })
}

/// Chooses between the flag, the file and the record for one setting.
fn choose(key: &Key, given: &GivenSettings, recorded: Option<&Entry>) -> Option<Entry> {
    let file = given.file.get(&key.name);
    if let Some(flag) = given.flags.get(&key.name) {
        let overridden_before = flag.overrides.clone().or_else(|| recorded?.overrides.clone());
        return Some(Entry {
            overrides: file.map(|file| file.values.clone()).or(overridden_before),
            ..flag.clone()
        });
    }
    let Some(recorded) = recorded else {
        return file.cloned();
    };
    let is_file_newer = |file: &&Entry| {
        if file.source == Source::SharedFile {
            return recorded.source == Source::SharedFile;
        }
        recorded.overrides.as_ref() != Some(&file.values)
    };
    // A start of both processes gives the setting to both again.
    let starts_both = given.has_part(Part::Server) && given.has_part(Part::Node);
    let remembered = || Entry {
        is_remembered: recorded.source != Source::Default,
        left_to: if starts_both { None } else { recorded.left_to },
        ..recorded.clone()
    };
    Some(file.filter(is_file_newer).cloned().unwrap_or_else(remembered))
}

/// Whether a remembered setting gives way to one that is given now: to its alternative, or to `--local-only`.
fn is_displaced(key: &Key, remembered: &Entry, chosen: &Layer) -> bool {
    let is_given = |entry: &Entry| !entry.is_remembered && entry.source != Source::Default;
    (key.opens(remembered) && exposure::closing(chosen).is_some_and(is_given))
        || entries(chosen).any(|(other, entry)| is_given(entry) && other.conflicts_with(key))
}

/// Restates a usage error if the setting that it is about does not come from the command line.
fn blame(error: clap::Error, given: &GivenSettings, chosen: &Layer) -> anyhow::Error {
    let reason = reason(&error);
    let parses_without_record = || {
        let mut fresh = chosen.clone();
        fresh.retain(|_, entry| !entry.is_remembered);
        Settings::from_arguments(arguments(&fresh, |_| true)).is_ok()
    };
    let usage = error
        .get(ContextKind::InvalidArg)
        .map_or_default(ToString::to_string);
    let name = usage.trim_start_matches('-').split(' ').next();
    let culprit = name.and_then(|name| chosen.get(name));
    match culprit {
        Some(Entry { line: Some(line), .. }) => {
            anyhow!("configuration file {:?}: line {line}: {reason}", given.file_path)
        }
        _ if parses_without_record() => anyhow!(
            "cannot keep the settings of the previous start: {reason}. Correct that, or drop the remembered ones with \
             --unset NAME or --forget-flags"
        ),
        _ => error.into(),
    }
}

/// Returns the reason of a usage error in one line. It serves where the fault is not in the command line of
/// this process.
pub fn reason(error: &clap::Error) -> String {
    let text = error.to_string();
    let paragraph = text.trim_start_matches("error: ").split("\n\n").next();
    Vec::from_iter(paragraph.unwrap_or_default().lines().map(str::trim)).join(" ")
}
