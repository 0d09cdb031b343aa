//! Parses the command line, and fills in from the configuration file what neither a flag nor the environment sets.
//!
//! The file's keys are the flags' names. Its settings become further arguments, so both pass the same validation.

mod file;
pub mod foreign;

use std::{
    collections::BTreeSet,
    ffi::OsString,
    path::{Path, PathBuf},
};

use anyhow::{Context as _, Result, anyhow, bail};
use clap::{
    Arg, ArgMatches, Command, CommandFactory as _, Parser as _, ValueHint,
    error::{ContextKind, ContextValue},
    parser::ValueSource,
};

use crate::cli::{Cli, expand_home};
use file::Setting;

/// The variable that names the file. `/dev/null` stands for none.
pub const VARIABLE: &str = "SKIFF_CONFIG";
/// The commands whose flags are keys.
pub const SERVICES: [&str; 2] = ["server", "agent"];
/// The commands that take settings other than the directories.
pub const CONFIGURED: [&str; 7] = ["up", "with", "server", "agent", "install", "image", "check"];
/// Flags of [`SERVICES`] that make sense for one start only.
const NOT_KEYS: [&str; 7] = [
    "name",
    "config",
    "help",
    "version",
    "recover",
    "yes",
    "local-server",
];
/// The keys that a named cluster takes from the unnamed cluster's file. If they shared ports or directories, the two clusters would
/// collide.
const SHARED_KEYS: [&str; 4] = [
    "data-dir",
    "insecure-registry",
    "registry-mirror",
    "private-registry",
];
/// Either flag overrides both keys.
const TOKEN_FLAGS: [&str; 2] = ["token", "token-file"];

/// A parsed command line.
pub struct Invocation {
    pub cli: Cli,
    /// The flags that were typed, with absolute paths. A flag without a value has `None`.
    pub flags: Vec<(String, Option<OsString>)>,
    /// The file's `port`, whichever command runs.
    pub server_port: Option<u16>,
    /// The keys of the file that apply.
    keys: Vec<String>,
}

impl Invocation {
    pub fn is_typed(&self, flag: &str) -> bool {
        self.flags.iter().any(|(name, _)| name == flag)
    }

    /// Whether a flag was typed or comes from the file.
    pub fn sets(&self, flag: &str) -> bool {
        self.is_typed(flag) || self.keys.iter().any(|key| key == flag)
    }
}

/// The reason why a command line cannot be run.
pub enum Error {
    /// A usage error, or a request for help.
    Usage(clap::Error),
    /// The configuration file is unreadable or invalid.
    File(anyhow::Error),
}

/// Returns the directory of the default configuration file; `None` for a user without a home.
pub fn directory() -> Option<PathBuf> {
    if nix::unistd::getuid().is_root() {
        return Some("/etc/skiff".into());
    }
    Some(crate::paths::xdg_dir("XDG_CONFIG_HOME", ".config")?.join("skiff"))
}

/// Returns the file to read: the given one, or the default if it exists.
pub fn path(given: Option<&Path>) -> Option<PathBuf> {
    let default = || Some(directory()?.join("config.yaml")).filter(|path| path.exists());
    given.map(Path::to_owned).or_else(default)
}

/// Returns the data directory that the configuration file sets, for a command line that is not complete enough to [`parse`].
pub fn data_dir(given: Option<&Path>) -> Option<PathBuf> {
    let path = std::path::absolute(path(given)?).ok()?;
    let setting = file::read(&path)
        .ok()?
        .into_iter()
        .find(|setting| setting.key == "data-dir")?;
    Some(expand_home(path.parent()?, setting.values.first()?.as_ref()))
}

/// Parses the arguments, the program's name first.
pub fn parse(mut words: Vec<OsString>) -> Result<Invocation, Error> {
    let mut root = Cli::command().ignore_errors(true);
    let Ok(typed) = root.try_get_matches_from_mut(&words) else {
        let cli = Cli::try_parse_from(words).map_err(Error::Usage)?;
        return Ok(Invocation {
            cli,
            flags: Vec::new(),
            server_port: None,
            keys: Vec::new(),
        });
    };
    let (mut command, mut matches) = (&root, &typed);
    while let Some((name, inner)) = matches.subcommand()
        && let Some(subcommand) = command.find_subcommand(name)
    {
        (command, matches) = (subcommand, inner);
    }
    let flags = typed_flags(command, matches);
    let given = typed.get_one::<PathBuf>("config");
    let path = path(given.map(PathBuf::as_path)).unwrap_or_else(|| {
        if let Some(other) = directory()
            .map(|dir| dir.join("config.yml"))
            .filter(|path| path.exists())
        {
            eprintln!("skiff: warning: {other:?} is ignored; rename it to config.yaml");
        }
        "/dev/null".into()
    });
    let is_typed = |id| typed.value_source(id) == Some(ValueSource::CommandLine);
    // skiff's own processes inherit the variable, and get their cluster's directory as a flag.
    let is_named = is_typed("cluster") || (typed.contains_id("cluster") && !is_typed("data_dir"));
    let in_file = |error: anyhow::Error| Error::File(error.context(format!("configuration file {path:?}")));
    let mut settings = read(&path).map_err(in_file)?;
    if (is_named || typed.subcommand_name() == Some("with")) && !is_typed("config") {
        settings.retain(|setting| SHARED_KEYS.contains(&&*setting.key));
    }
    let port = settings.iter().find(|setting| setting.key == "port");
    let server_port = port.and_then(|setting| setting.values.first()?.parse().ok());
    let is_configured = typed
        .subcommand_name()
        .is_some_and(|name| CONFIGURED.contains(&name));
    settings.retain(|setting| {
        let applies = flag(command, &setting.key).is_some_and(|arg| is_configured || arg.is_global_set());
        applies && !is_overridden(command, matches, &setting.key)
    });
    for setting in &settings {
        let Some(arg) = flag(command, &setting.key) else {
            continue;
        };
        let arguments = arguments(arg, setting, &path).map_err(in_file)?;
        // A command that takes the rest of the line, such as `kubectl`, must not get the global flags.
        let end = words.iter().position(|word| word == "--").unwrap_or(words.len());
        let at = if arg.is_global_set() { 1 } else { end };
        words.splice(at..at, arguments);
    }
    match Cli::try_parse_from(words) {
        Ok(cli) => Ok(Invocation {
            cli: Cli {
                cluster: cli.cluster.filter(|_| is_named),
                ..cli
            },
            flags,
            keys: settings
                .into_iter()
                .filter(|setting| !setting.values.is_empty())
                .map(|setting| setting.key)
                .collect(),
            server_port,
        }),
        Err(error) => Err(match blame(&error, &settings) {
            Some(explained) => in_file(explained),
            None => Error::Usage(error),
        }),
    }
}

/// Reads a file and refuses unknown keys.
fn read(path: &Path) -> Result<Vec<Setting>> {
    let settings = file::read(path)?;
    if settings.is_empty() {
        return Ok(settings);
    }
    let keys = keys();
    for Setting { key, line, .. } in &settings {
        if !keys.contains(key) {
            let plain = key.trim_start_matches('-').to_lowercase().replace('_', "-");
            let distance = |known: &&String| strsim::damerau_levenshtein(&plain, known);
            let nearest = keys.iter().min_by_key(distance).map_or("", String::as_str);
            bail!("line {line}: unknown key {key:?}; the nearest valid one is {nearest:?}");
        }
    }
    Ok(settings)
}

/// Returns the keys that the configuration file accepts.
pub fn keys() -> BTreeSet<String> {
    let root = Cli::command();
    let commands = SERVICES.iter().filter_map(|name| root.find_subcommand(name));
    let names = commands
        .chain([&root])
        .flat_map(Command::get_arguments)
        .filter_map(Arg::get_long);
    names
        .filter(|name| !NOT_KEYS.contains(name))
        .map(str::to_owned)
        .collect()
}

fn flag<'a>(command: &'a Command, name: &str) -> Option<&'a Arg> {
    command.get_arguments().find(|arg| arg.get_long() == Some(name))
}

fn is_overridden(command: &Command, matches: &ArgMatches, key: &str) -> bool {
    let is_set = |name: &str| {
        let source = flag(command, name).and_then(|arg| matches.value_source(arg.get_id().as_str()));
        matches!(source, Some(ValueSource::CommandLine | ValueSource::EnvVariable))
    };
    is_set(key) || (TOKEN_FLAGS.contains(&key) && TOKEN_FLAGS.into_iter().any(is_set))
}

fn is_path(arg: &Arg, value: &std::ffi::OsStr) -> bool {
    arg.get_value_hint() == ValueHint::AnyPath && value != "-" && !value.is_empty()
}

/// Converts a setting to arguments. A relative path starts at the file's directory.
fn arguments(arg: &Arg, setting: &Setting, file: &Path) -> Result<Vec<OsString>> {
    let Setting {
        key, line, values, ..
    } = setting;
    if !arg.get_action().takes_values() {
        return match setting.switch {
            Some(true) => Ok(vec![format!("--{key}").into()]),
            Some(false) => Ok(Vec::new()),
            None if setting.is_null || values.is_empty() => Ok(Vec::new()),
            _ => bail!("line {line}: {key} must be true or false"),
        };
    }
    let file = std::path::absolute(file).context("find the working directory")?;
    let argument = |value: &String| {
        let mut word = OsString::from(format!("--{key}="));
        match file.parent().filter(|_| is_path(arg, value.as_ref())) {
            Some(dir) => word.push(expand_home(dir, value.as_ref())),
            None => word.push(value),
        }
        word
    };
    Ok(values.iter().map(argument).collect())
}

fn typed_flags(command: &Command, matches: &ArgMatches) -> Vec<(String, Option<OsString>)> {
    let mut flags = Vec::new();
    for arg in command.get_arguments() {
        let id = arg.get_id().as_str();
        let is_typed = matches.ids().any(|known| known == id)
            && matches.value_source(id) == Some(ValueSource::CommandLine);
        let Some(name) = arg.get_long().filter(|_| is_typed) else {
            continue;
        };
        for value in matches.get_raw(id).into_iter().flatten() {
            let absolute = std::path::absolute(expand_home(Path::new(""), value.as_ref()))
                .ok()
                .filter(|_| is_path(arg, value));
            let value = absolute.map_or_else(|| value.to_owned(), OsString::from);
            flags.push((name.to_owned(), arg.get_action().takes_values().then_some(value)));
        }
    }
    flags
}

/// Restates a usage error with its line, if it is about a setting of the file.
fn blame(error: &clap::Error, settings: &[Setting]) -> Option<anyhow::Error> {
    let Some(ContextValue::String(usage)) = error.get(ContextKind::InvalidArg) else {
        return None;
    };
    let name = usage.strip_prefix("--")?.split(' ').next()?;
    let setting = settings.iter().find(|setting| setting.key == name)?;
    let text = error.to_string();
    let reason = text.trim_start_matches("error: ").split("\n\n").next()?;
    Some(anyhow!("line {}: {reason}", setting.line))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cli::Command;

    fn run(text: &str, line: &str) -> (tempfile::TempDir, Result<Invocation, String>) {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("config.yaml");
        std::fs::write(&path, text).unwrap();
        let line = format!("skiff --config {} {line}", path.display());
        let parsed = parse(line.split(' ').map(OsString::from).collect());
        let described = parsed.map_err(|error| match error {
            Error::Usage(error) => error.to_string(),
            Error::File(error) => format!("{error:#}"),
        });
        (dir, described)
    }

    #[test]
    fn flags_win_and_the_file_fills_the_rest() {
        let text = "port: 7443\ntls-min-version: 1.2\ntls-san: [a, b]\nnode-label: {zone: '1', x: y}\nmax-pods: 5\n\
                    data-dir: state\nvolume-dir: disk\njoin:\n";
        let (dir, parsed) = run(text, "up --max-pods 9 --tls-san c");
        let Invocation { cli, flags, .. } = parsed.unwrap();
        assert_eq!(cli.data_dir, Some(dir.path().join("state")));
        let Command::Up { args, .. } = cli.command else {
            panic!()
        };
        assert_eq!((args.server.port, args.node.max_pods), (7443, 9));
        assert_eq!(
            crate::cli::value_name(args.server.tls_min_version).unwrap(),
            "1.2"
        );
        assert_eq!(args.server.tls_san, ["c"]);
        assert_eq!(args.node.node_label[0], ("zone".into(), "1".into()));
        assert_eq!(args.node.volume_dir, Some(dir.path().join("disk")));
        assert!(flags.contains(&("max-pods".into(), Some("9".into()))));
        assert!(flags.iter().all(|(name, _)| name != "port"));
    }

    #[test]
    fn commas_separate_values_and_a_tilde_is_the_home_directory() {
        let text = "tls-san: a.test, b.test\nnode-label: a=1,b=2\ndata-dir: ~/d\n";
        let (dir, parsed) = run(text, "up --volume-dir=~/v");
        let (cli, home) = (parsed.unwrap().cli, std::env::home_dir().unwrap());
        assert_eq!(cli.data_dir, Some(home.join("d")));
        let Command::Up { args, .. } = cli.command else {
            panic!()
        };
        assert_eq!(args.node.volume_dir, Some(home.join("v")));
        assert_eq!(args.server.tls_san, ["a.test", "b.test"]);
        assert_eq!(args.node.node_label[1], ("b".into(), "2".into()));

        let of_earlier_release = dir.path().join("~/d");
        std::fs::create_dir_all(&of_earlier_release).unwrap();
        assert_eq!(expand_home(dir.path(), "~/d".as_ref()), of_earlier_release);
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
            assert_eq!(run("", line).1.unwrap().cli.cluster.as_deref(), cluster, "{line}");
        }
        assert!(run("", "down --name ..").1.is_err());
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
            let cli = run("port: 1\ndata-dir: /d\njoin: https://a\n", line)
                .1
                .unwrap()
                .cli;
            assert_eq!(cli.data_dir, Some("/d".into()), "{line}");
            if let Command::Kubectl { args } = cli.command {
                assert_eq!(args, ["get", "pods"]);
            }
        }
    }

    #[test]
    fn a_token_flag_overrides_the_files_token_file() {
        let text = "join: https://a\ntoken-file: /nowhere\n";
        let Command::Agent(args) = run(text, "agent --token Ka::b").1.unwrap().cli.command else {
            panic!()
        };
        assert_eq!(args.token.read().unwrap(), "Ka::b");
    }

    #[test]
    fn a_mistake_is_reported_with_its_line() {
        for (text, words) in [
            (
                "port: 1\n\nnode_lable: a=b",
                "line 3: unknown key \"node_lable\"; the nearest valid one is \"node-label\"",
            ),
            ("node-label: a=b c", "line 1: invalid value 'a=b c'"),
            ("recover: true", "line 1: unknown key"),
            (
                "write-kubeconfig-mode: 644\nserver: a",
                "line 2: \"server\": use `join`",
            ),
            (
                "mirrors:\n  a.test:\n    endpoint: [b]",
                "give it to --private-registry",
            ),
            (
                "kind: Cluster\nname: a\nnodes:\n- role: worker",
                "line 3: \"nodes\": use `skiff up --nodes N`",
            ),
            ("disable: [traefik]", "is called `ingress`"),
            ("# ports\nport: http", "line 2: invalid value 'http'"),
            (
                "port: [1, 2]",
                "line 1: the argument '--port <PORT>' cannot be used multiple times",
            ),
        ] {
            let message = run(text, "up").1.err().unwrap();
            assert!(
                message.contains(words) && message.contains("config.yaml"),
                "{message}"
            );
        }
    }
}
