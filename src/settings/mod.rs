//! A machine's settings, and where each value comes from. The main path is [`Start::resolve`].
//!
//! [`Settings`] is the typed value. [`flags`] defines its fields, each with a [`Key`] that declares how long
//! a value lasts and what it needs of the machine. A [`Layer`] holds the values of one origin as text: the
//! command line, the configuration file, a slot, or the *record* of the last start. [`merge()`] combines the
//! layers, and is the only place that decides which value counts.
//!
//! The rule: a setting stays in force until the user gives it another value, or passes `--unset` or
//! `--forget-flags`.

mod earlier_releases;
mod exposure;
#[cfg(test)]
mod exposure_tests;
mod file;
mod fixed;
mod flags;
pub mod foreign;
mod given;
mod key;
mod layer;
mod loopback;
mod merge;
mod record;
#[cfg(test)]
mod simulation;
mod slot;
mod start;
#[cfg(test)]
mod tests;
mod text;
pub mod values;
pub mod virtual_ip;

use std::{collections::BTreeMap, ffi::OsString};

use clap::{Args, FromArgMatches as _};

#[cfg(test)]
pub use self::given::config_keys;
pub use self::{
    fixed::{FixedSettings, agent_range},
    flags::{
        Egress, JoinArgs, NodeArgs, OidcArgs, ProxyMode, ScheduleArgs, ServerArgs, SwapBehavior, TlsVersion,
        read_signing_key,
    },
    given::{CONFIG_VARIABLE, ConfigFile, Flags, GivenSettings, config_dir},
    key::{Key, Lifetime, Part},
    layer::{Entry, Layer, Source, arguments},
    merge::MergedSettings,
    record::Record,
    start::{Phase, Start, Starter},
};
use self::{
    key::Section as _,
    merge::{Recall, merge},
};

/// All settings of a machine's server and node.
#[derive(Args, Clone)]
pub struct Settings {
    #[command(flatten)]
    pub server: ServerArgs,
    #[command(flatten)]
    pub node: NodeArgs,
    #[command(flatten)]
    pub joining: JoinArgs,
}

impl Settings {
    /// Returns the parser of all settings. It does not read the environment, which is a layer of its own.
    fn parser() -> clap::Command {
        let command = clap::Command::new("skiff").no_binary_name(true);
        Self::augment_args(command)
            .mut_args(|arg| arg.env(None))
            .arg(given::lan_flag())
    }

    /// Parses the complete settings that [`Self::arguments`] wrote, in this release or an earlier one.
    pub fn from_arguments(words: impl IntoIterator<Item = impl Into<OsString>>) -> Result<Self, clap::Error> {
        let words = words.into_iter().map(Into::<OsString>::into);
        Self::from_arg_matches(&Self::parser().try_get_matches_from(words)?)
    }

    /// Parses the command line of processes that already run, and that another release may have started.
    pub fn from_running(words: &[String]) -> anyhow::Result<Self> {
        Self::from_arguments(words).map_err(|error| {
            let reason = merge::reason(&error);
            anyhow::anyhow!("the running cluster has options that this version does not support: {reason}")
        })
    }

    /// Refuses settings that contradict each other.
    fn check(&self) -> anyhow::Result<()> {
        self.server.check()?;
        self.node.ingress.check()?;
        self.check_loopback()
    }

    /// Returns the settings of a start without any flag.
    pub fn defaults() -> Self {
        Self::from_arguments([""; 0]).expect("no setting is required")
    }

    /// Returns every setting with its effective values, in their canonical spelling.
    pub fn layer(&self) -> Layer {
        let mut layer = Layer::new();
        self.server.add_values(&mut layer);
        self.node.add_values(&mut layer);
        self.joining.add_values(&mut layer);
        layer
    }

    /// Returns the flags of these settings that have no effect on processes that run with `running`. A
    /// default does not count.
    pub fn missing_from(&self, running: &Self) -> Vec<String> {
        let opens_api = self.server.listen.is_unspecified() && running.server.listen.is_loopback();
        if opens_api || (running.node.local_only && !self.node.local_only) {
            return vec![format!("--{}", key::LAN)];
        }
        let running = running.layer();
        let defaults = Self::defaults().layer();
        let mut asked = self.layer();
        for (name, entry) in &mut asked {
            entry.values.retain(|value| {
                !running[name].values.contains(value) && !defaults[name].values.contains(value)
            });
        }
        arguments(&asked, |_| true)
    }

    /// Returns these settings with other values for some, which have the names of their flags.
    pub fn with(&self, values: &BTreeMap<String, String>) -> anyhow::Result<Self> {
        let mut layer = self.layer();
        for (name, value) in values {
            anyhow::ensure!(layer.contains_key(name), "--{name} is no setting");
            layer.insert(name.clone(), Entry::new([value.clone()], Source::Flag));
        }
        Self::from_arguments(arguments(&layer, |key| key.part != Part::Joining))
            .map_err(|error| anyhow::anyhow!("{}", merge::reason(&error)))
    }

    /// Returns the command line of a monitor that runs a server and an agent with these settings.
    pub fn arguments(&self) -> Vec<String> {
        arguments(&self.layer(), |key| key.part != Part::Joining)
    }

    /// Returns the command line of a monitor's server.
    pub fn server_arguments(&self) -> Vec<String> {
        arguments(&self.layer(), |key| {
            key.part == Part::Server || key.name == key::ALLOW_UPGRADES
        })
    }

    /// Returns the command line of a monitor's agent, which compares the fixed settings with its server's.
    pub fn agent_arguments(&self) -> Vec<String> {
        arguments(&self.layer(), |key| {
            key.part == Part::Node || key.lifetime == Lifetime::Fixed
        })
    }
}
