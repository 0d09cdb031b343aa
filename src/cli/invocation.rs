//! Turns a command line into a command, its cluster and the settings that it is given.

use std::{ffi::OsString, path::PathBuf};

use anyhow::Result;
use clap::{ArgMatches, CommandFactory as _, FromArgMatches as _, parser::ValueSource};

use super::{Cli, Command, overview};
use crate::{
    choice::{self, Choice, Selectors, Sourced},
    cluster_lock::ClusterLock,
    paths::{Paths, paths_in_variable},
    settings::{ConfigFile, GivenSettings, Source},
    upgrade::CHECK_COMMAND,
};

/// A command that is ready to run.
pub struct Invocation {
    pub command: Command,
    pub selectors: Selectors,
    pub choice: Choice,
    pub config: ConfigFile,
    /// The settings of the flags and the file; none if the command takes no settings.
    pub given: GivenSettings,
}

impl Invocation {
    /// Parses the arguments, the program's name first, and chooses the cluster.
    ///
    /// # Errors
    /// A [`clap::Error`] stands for wrong usage, or for a request for help.
    pub fn parse(words: impl IntoIterator<Item = OsString>) -> Result<Self> {
        let words = Vec::from_iter(words);
        let mut root = Cli::command();
        let parsed = root.try_get_matches_from_mut(&words);
        let matches = parsed.map_err(|error| overview::arrange(error, &words))?;
        let command = Cli::from_arg_matches(&matches)?.command;
        let (leaf, leaf_matches) = innermost(&root, &matches);
        let (selectors, config) = selectors(leaf_matches)?;
        let (reach, effect) = command.intent();
        let choice = choice::choose(&selectors, reach, effect)?;
        let is_other_cluster = choice.paths.name().is_some() || matches!(command, Command::With(_));
        let is_shared = is_other_cluster && !selectors.has_own_config;
        let given = match command {
            Command::Config(_) => GivenSettings::from_file(&config, is_shared)?,
            // A monitor's command line is complete.
            Command::Monitor(_) => GivenSettings::collect(leaf, leaf_matches, &ConfigFile::default(), false)?,
            _ if command.takes_settings() => GivenSettings::collect(leaf, leaf_matches, &config, is_shared)?,
            _ => GivenSettings::default(),
        };
        Ok(Self {
            command,
            selectors,
            choice,
            config,
            given,
        })
    }

    /// Returns the line that names the cluster, if the user needs one. A monitor's child has no user, and
    /// kubectl's own flags may choose another context.
    pub fn notice(&self) -> Option<String> {
        let is_silent = matches!(self.command, Command::Kubectl { .. })
            || crate::process::has_monitor(&self.choice.paths.run);
        if is_silent { None } else { self.choice.notice() }
    }

    /// Returns the start of the commands that this one advises. A monitor's child knows its cluster only by
    /// its directories, but a named cluster has other defaults unless it is selected by name.
    pub fn program(&self) -> String {
        if crate::process::has_monitor(&self.choice.paths.run) {
            self.choice.paths.clone().with_name_of_dir().program()
        } else {
            self.choice.program()
        }
    }

    /// Takes the cluster's lock if the command needs it, and refuses a command that cannot run on its
    /// cluster.
    pub fn lock(&self) -> Result<Option<ClusterLock>> {
        // A mistyped directory is refused before the lock creates it.
        self.command.check(&self.choice)?;
        let lock = self.command.lock(&self.choice)?;
        if lock.is_some() {
            // The previous holder may have changed the cluster.
            self.command.check(&self.choice)?;
        }
        Ok(lock)
    }
}

/// Answers [`CHECK_COMMAND`], by which a running server or agent asks this binary whether it accepts that
/// process's settings. The answer is this binary's version. Nothing is written.
pub fn check_start_if_asked() -> Option<Result<()>> {
    let mut words = std::env::args_os().skip(1);
    if words.next()? != CHECK_COMMAND {
        return None;
    }
    // The directories are given, because a rootless agent asks from its user namespace, where it seems to be
    // root.
    let paths = Paths::new(words.next()?.into(), words.next()?.into());
    let check = || {
        let mut root = Cli::command();
        let matches = root.try_get_matches_from_mut(std::iter::once("skiff".into()).chain(words))?;
        let (leaf, leaf_matches) = innermost(&root, &matches);
        let (_, config) = selectors(leaf_matches)?;
        GivenSettings::collect(leaf, leaf_matches, &config, false)?.check_with_record(&paths)?;
        crate::output::say!("skiff {}", env!("CARGO_PKG_VERSION"));
        crate::output::finish()
    };
    Some(check())
}

/// Returns the subcommand that a command line ends in, and its arguments.
fn innermost<'a>(
    mut command: &'a clap::Command,
    mut matches: &'a ArgMatches,
) -> (&'a clap::Command, &'a ArgMatches) {
    while let Some((name, inner)) = matches.subcommand()
        && let Some(subcommand) = command.find_subcommand(name)
    {
        command = subcommand;
        matches = inner;
    }
    (command, matches)
}

/// Reads the configuration file, and collects everything that selects a cluster. `matches` are those of the
/// innermost command.
pub(super) fn selectors(matches: &ArgMatches) -> Result<(Selectors, ConfigFile)> {
    let file = sourced::<PathBuf>(matches, "config");
    let config = ConfigFile::read(file.as_ref().map(|file| file.value.as_path()))?;
    let directory = |id: &str| match sourced(matches, id) {
        Some(given) => anyhow::Ok(Some(given)),
        None => {
            let value = config.directory(&id.replace('_', "-"))?;
            Ok(value.map(|value| Sourced {
                value,
                source: Source::File,
            }))
        }
    };
    // `skiff kubeconfig --context` names a context that does not exist yet.
    let is_merging = sourced::<bool>(matches, "merge").is_some();
    let context = sourced(matches, "context").map(|given| given.value);
    let selectors = Selectors {
        name: sourced(matches, "cluster"),
        data_dir: directory("data_dir")?,
        run_dir: directory("run_dir")?,
        has_own_config: file.is_some_and(|file| file.source == Source::Flag),
        kubeconfig: sourced(matches, "kubeconfig").map(|given| given.value),
        context: if is_merging { None } else { context },
        ambient: paths_in_variable("KUBECONFIG"),
    };
    Ok((selectors, config))
}

/// Returns the value of an argument that the command has, if a flag or a variable gives it.
pub(super) fn sourced<T: Clone + Send + Sync + 'static>(
    matches: &ArgMatches,
    id: &str,
) -> Option<Sourced<T>> {
    let value = matches.try_get_one::<T>(id).ok()??.clone();
    let source = match matches.value_source(id)? {
        ValueSource::CommandLine => Source::Flag,
        ValueSource::EnvVariable => Source::Environment,
        _ => return None,
    };
    Some(Sourced { value, source })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(config: &str, line: &str) -> Result<Invocation> {
        let file = tempfile::NamedTempFile::new()?;
        std::fs::write(&file, config)?;
        let line = format!("skiff --config {} {line}", file.path().display());
        Invocation::parse(line.split(' ').map(OsString::from))
    }

    #[test]
    fn the_name_of_an_imported_image_is_not_that_of_a_cluster() {
        for (line, cluster) in [
            ("image import f --name x", None),
            ("--name a image import f --name x", Some("a")),
            ("image import f --cluster a --name x", Some("a")),
            ("image list --name a", Some("a")),
            ("kubectl expose pod p --name x", None),
            ("exec -- tool --name x", None),
        ] {
            assert_eq!(parse("", line).unwrap().choice.paths.name(), cluster, "{line}");
        }
        assert!(parse("", "down --name ..").is_err());
    }

    #[test]
    fn other_commands_take_only_the_directories() {
        for line in [
            "server list",
            "kubectl get pods",
            "status",
            "image list",
            "token create",
        ] {
            let parsed = parse("port: 1\ndata-dir: /d\njoin: https://a\n", line).unwrap();
            assert_eq!(parsed.choice.paths.data, PathBuf::from("/d"), "{line}");
            assert_eq!(parsed.given.values("port"), None, "{line}");
            if let Command::Kubectl { args } = parsed.command {
                assert_eq!(args, ["get", "pods"]);
            }
        }
    }

    #[test]
    fn a_flag_may_need_a_setting_of_the_file() {
        let given = parse("audit-log-path: /log\n", "server --audit-policy-file /policy")
            .unwrap()
            .given;
        assert!(given.alone().unwrap().settings.server.audit().is_some());
    }
}
