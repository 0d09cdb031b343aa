//! Settings as text, by the names of their flags: the form in which they are given, merged and recorded.

use std::{collections::BTreeMap, path::Path};

use anyhow::{Context as _, Result};
use clap::{ArgMatches, parser::ValueSource};
use serde::{Deserialize, Serialize};
use skiff_formats::user_path;

use super::{
    Key, Lifetime, Part, exposure,
    key::{LAN, LOCAL_ONLY},
};

/// The settings of one origin, or the result of a merge.
pub type Layer = BTreeMap<String, Entry>;

/// The origin of a value.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Source {
    Flag,
    Environment,
    File,
    /// The configuration file of the unnamed cluster, from which a named cluster takes a few keys.
    SharedFile,
    /// The ports and addresses that skiff has chosen for one of several clusters.
    Slot,
    /// The data of the cluster or the node.
    Cluster,
    Default,
}

/// The values of one setting.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Entry {
    /// One value for each occurrence of the flag. A switch has `true` or `false`.
    pub values: Vec<String>,
    /// The origin at the start that first had the values.
    pub source: Source,
    /// Whether the values come from the record of an earlier start.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_remembered: bool,
    /// The values of the configuration file that a flag has overridden. While the file keeps them, it says
    /// nothing new.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub overrides: Option<Vec<String>>,
    /// The only process that still has a setting which server and node share, because the other one has
    /// dropped it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub left_to: Option<Part>,
    /// The line of the configuration file, for errors.
    #[serde(skip)]
    pub line: Option<usize>,
}

impl Entry {
    pub fn new(values: impl Into<Vec<String>>, source: Source) -> Self {
        Self {
            values: values.into(),
            source,
            is_remembered: false,
            overrides: None,
            left_to: None,
            line: None,
        }
    }
}

impl Key {
    /// Returns the command line that gives the setting these values.
    pub fn arguments(&self, values: &[String]) -> Vec<String> {
        let argument = |value: &String| {
            if self.is_switch {
                (value == "true").then(|| format!("--{}", self.name))
            } else {
                Some(format!("--{}={value}", self.name))
            }
        };
        values.iter().filter_map(argument).collect()
    }

    /// Returns the command line that gives the setting this entry. Unlike a default, a chosen `local-only:
    /// false` has a flag.
    pub(super) fn flags(&self, entry: &Entry) -> Vec<String> {
        if self.is_lan(entry) {
            vec![format!("--{LAN}")]
        } else {
            self.arguments(&entry.values)
        }
    }

    /// Whether the next start takes this entry from the record.
    pub(super) fn is_remembered(&self, entry: &Entry) -> bool {
        self.lifetime == Lifetime::Remembered && entry.source != Source::Default && !entry.values.is_empty()
    }

    /// Whether the user has chosen an entry for this very cluster, and only the record would bring it back.
    pub fn is_chosen(&self, entry: &Entry) -> bool {
        matches!(entry.source, Source::Flag | Source::File) && self.lifetime != Lifetime::Stored
    }

    /// Makes a value independent of the working directory. A relative path starts at `base`.
    pub(super) fn anchor(&self, base: &Path, value: &str) -> Result<String> {
        if !self.is_path || ["", "-"].contains(&value) {
            return Ok(value.to_owned());
        }
        let path = std::path::absolute(user_path::resolve(base, value.as_ref())?)?;
        let text = path
            .to_str()
            .with_context(|| format!("{path:?} is not valid UTF-8"))?;
        Ok(text.to_owned())
    }
}

/// Returns a layer's entries with their keys, in the order of the definitions.
pub fn entries(layer: &Layer) -> impl Iterator<Item = (&'static Key, &Entry)> {
    Key::all()
        .iter()
        .filter_map(|key| Some((key, layer.get(&key.name)?)))
}

/// Returns the command line that gives those of a layer's settings that `is_wanted` accepts.
pub fn arguments(layer: &Layer, is_wanted: impl Fn(&Key) -> bool) -> Vec<String> {
    let wanted = entries(layer).filter(|(key, _)| is_wanted(key));
    wanted.flat_map(|(key, entry)| key.flags(entry)).collect()
}

/// Returns the settings that a command line or the environment gives. A relative path starts at `base`.
pub fn from_matches(matches: &ArgMatches, base: &Path) -> Result<Layer> {
    let mut layer = Layer::new();
    for id in matches.ids().map(clap::Id::as_str) {
        if id == LAN && matches.value_source(id) == Some(ValueSource::CommandLine) {
            layer.insert(LOCAL_ONLY.to_owned(), exposure::lan(Source::Flag));
        }
        let Some(key) = Key::named(&id.replace('_', "-")) else {
            continue;
        };
        let source = match matches.value_source(id) {
            Some(ValueSource::CommandLine) => Source::Flag,
            Some(ValueSource::EnvVariable) => Source::Environment,
            _ => continue,
        };
        let raw = matches.get_raw(id).into_iter().flatten();
        let values = raw.map(|value| key.anchor(base, value.to_str().context("it is not valid UTF-8")?));
        let values: Result<Vec<_>> = values.collect();
        let values = values.with_context(|| format!("--{}", key.name))?;
        layer.insert(key.name.clone(), Entry::new(values, source));
    }
    Ok(layer)
}
