//! The settings that the user gives to one command: its flags, the environment and the configuration file.

use std::{
    collections::BTreeSet,
    marker::PhantomData,
    path::{Path, PathBuf},
};

use anyhow::{Context as _, Result, bail, ensure};
use clap::{Arg, ArgAction, ArgMatches, Args, Command, FromArgMatches};
use skiff_formats::user_path;

use super::{
    Entry, Key, Layer, Lifetime, Part, Source,
    file::{self, Setting},
    foreign,
    key::{LAN, LOCAL_ONLY},
    layer,
};

/// The variable that names the configuration file. `/dev/null` stands for none.
pub const CONFIG_VARIABLE: &str = "SKIFF_CONFIG";
/// The keys that choose the cluster, and are no settings of it.
const DIRECTORY_KEYS: [&str; 2] = ["data-dir", "run-dir"];
/// The settings that a named cluster takes from the unnamed cluster's file. If they shared ports, the two
/// clusters would collide.
const SHARED_KEYS: [&str; 3] = ["insecure-registry", "registry-mirror", "private-registry"];
/// Either flag overrides both keys.
const TOKEN_KEYS: [&str; 2] = ["token", "token-file"];

/// Gives a command the flags of a struct of settings. It holds no values, so a command gets them only from a
/// merge.
pub struct Flags<T>(PhantomData<T>);

impl<T> FromArgMatches for Flags<T> {
    fn from_arg_matches(_: &ArgMatches) -> Result<Self, clap::Error> {
        Ok(Self(PhantomData))
    }

    fn update_from_arg_matches(&mut self, _: &ArgMatches) -> Result<(), clap::Error> {
        Ok(())
    }
}

impl<T: Args> Args for Flags<T> {
    /// A setting that a flag needs may come from another layer, so only the merge checks for it.
    fn augment_args(command: Command) -> Command {
        let first = command.get_arguments().count();
        let mut positions = 0..;
        let mut can_close = false;
        let command = T::augment_args(command).mut_args(|arg| {
            if positions.next() < Some(first) {
                return arg;
            }
            can_close |= arg.get_long() == Some(LOCAL_ONLY);
            arg.requires(clap::builder::Resettable::Reset)
        });
        command.args(can_close.then(lan_flag))
    }

    fn augment_args_for_update(command: Command) -> Command {
        Self::augment_args(command)
    }
}

/// Returns `--lan`, which a command has beside `--local-only`.
pub(super) fn lan_flag() -> Arg {
    Arg::new(LAN)
        .long(LAN)
        .action(ArgAction::SetTrue)
        .conflicts_with("local_only")
        .help("Open the cluster to other machines")
}

/// Returns the directory of the default configuration file; `None` for a user without a home.
pub fn config_dir() -> Option<PathBuf> {
    if nix::unistd::getuid().is_root() {
        return Some("/etc/skiff".into());
    }
    Some(crate::paths::xdg_dir("XDG_CONFIG_HOME", ".config")?.join("skiff"))
}

/// Returns the keys that the configuration file accepts.
pub fn config_keys() -> BTreeSet<&'static str> {
    let settings = Key::all().iter().map(|key| key.name.as_str());
    settings.chain(DIRECTORY_KEYS).chain([LAN]).collect()
}

/// The configuration file, whose keys are all known.
#[derive(Default)]
pub struct ConfigFile {
    /// The absolute path; `None` if there is no file.
    pub path: Option<PathBuf>,
    /// Whether a flag or the environment names the file.
    pub is_given: bool,
    settings: Vec<Setting>,
}

impl ConfigFile {
    /// Reads the given file, or else the default one if it exists.
    pub fn read(given: Option<&Path>) -> Result<Self> {
        let path = match given {
            Some(path) => Some(path.to_owned()),
            None => config_dir().map_or(Ok(None), |dir| default_path(&dir))?,
        };
        let Some(path) = path else {
            return Ok(Self::default());
        };
        let path = std::path::absolute(&path).with_context(|| format!("resolve {path:?}"))?;
        let settings = read_known(&path).with_context(|| format!("configuration file {path:?}"))?;
        Ok(Self {
            path: Some(path),
            is_given: given.is_some(),
            settings,
        })
    }

    fn get(&self, name: &str) -> Option<&Setting> {
        self.settings
            .iter()
            .find(|setting| setting.key == name && !setting.is_null)
    }

    /// Returns the directory at which the file's relative paths start.
    fn dir(&self) -> &Path {
        self.path
            .as_deref()
            .and_then(Path::parent)
            .unwrap_or(Path::new("/"))
    }

    /// Returns the value of `data-dir` or `run-dir`.
    pub fn directory(&self, name: &str) -> Result<Option<PathBuf>> {
        let Some(setting) = self.get(name) else {
            return Ok(None);
        };
        let resolve = || match &setting.values[..] {
            [] => Ok(None),
            [value] if !value.is_empty() => Ok(Some(user_path::resolve(self.dir(), value.as_ref())?)),
            _ => bail!("expected the path of one directory"),
        };
        self.locate(setting, resolve())
    }

    /// Returns the port of this machine's server, which an agent keeps free.
    pub fn server_port(&self) -> Option<u16> {
        self.get("port")?.values.first()?.parse().ok()
    }

    fn entry(&self, key: &Key, source: Source) -> Result<Option<Entry>> {
        let lan = if key.name == LOCAL_ONLY {
            self.get(LAN)
        } else {
            None
        };
        let Some(setting) = lan.or(self.get(&key.name)) else {
            return Ok(None);
        };
        let convert = || match setting.switch {
            _ if lan.is_some() && self.get(LOCAL_ONLY).is_some() => bail!("remove this key or {LOCAL_ONLY}"),
            Some(is_on) if lan.is_some() => Ok(vec![(!is_on).to_string()]),
            Some(is_on) if key.is_boolean => Ok(vec![is_on.to_string()]),
            None if key.is_boolean && !setting.values.is_empty() => bail!("expected true or false"),
            _ => setting
                .values
                .iter()
                .map(|value| key.anchor(self.dir(), value))
                .collect(),
        };
        let values: Vec<_> = self.locate(setting, convert())?;
        Ok(Some(Entry {
            line: Some(setting.line),
            ..Entry::new(values, source)
        }))
    }

    /// Adds the file, the line and the key to an error.
    fn locate<T>(&self, setting: &Setting, result: Result<T>) -> Result<T> {
        let path = self.path.as_deref().unwrap_or(Path::new(""));
        result.with_context(|| {
            format!(
                "configuration file {path:?}: line {}: {}",
                setting.line, setting.key
            )
        })
    }
}

/// Returns the default file in `dir` if there is one. A link that leads nowhere counts, so that reading it
/// reports the fault. A misnamed file is refused, because a start without it would lack all its settings.
pub(super) fn default_path(dir: &Path) -> Result<Option<PathBuf>> {
    let path = dir.join("config.yaml");
    let misnamed = dir.join("config.yml");
    // After `su`, `HOME` may be another user's, whose directory cannot be searched and has no file of ours.
    if path.symlink_metadata().is_ok() {
        return Ok(Some(path));
    }
    ensure!(
        !misnamed.exists(),
        "skiff does not read {misnamed:?}: rename it to config.yaml, or remove it"
    );
    Ok(None)
}

/// Reads a file and refuses unknown keys.
fn read_known(path: &Path) -> Result<Vec<Setting>> {
    let settings = file::read(path)?;
    let is_unknown = |setting: &&Setting| !config_keys().contains(setting.key.as_str());
    if let Some(Setting { key, line, .. }) = settings.iter().find(is_unknown) {
        let plain = key.trim_start_matches('-').to_lowercase().replace('_', "-");
        match foreign::misspelled(&plain, config_keys()) {
            Some(meant) => bail!("line {line}: unknown key {key:?}; the nearest valid one is {meant:?}"),
            None => bail!(
                "line {line}: unknown key {key:?}; the keys are the flags of `skiff server` and `skiff agent`"
            ),
        }
    }
    Ok(settings)
}

/// The settings that one command is given.
#[derive(Clone, Default)]
pub struct GivenSettings {
    /// The command's words, such as `skiff install server`, for a usage error.
    pub(super) command: String,
    /// The settings that the command has flags for. It neither takes nor changes any other.
    pub(super) scope: Vec<&'static Key>,
    /// The settings of the command line and the environment.
    pub(super) flags: Layer,
    /// The settings whose remembered values `--unset` drops.
    pub(super) unset: Vec<&'static str>,
    pub(super) file: Layer,
    pub(super) file_path: PathBuf,
    /// Whether the file belongs to another cluster than the command's.
    pub(super) is_shared: bool,
}

impl GivenSettings {
    /// Collects the settings of a parsed command. `is_shared` says that the file belongs to another cluster
    /// than the command's.
    pub fn collect(
        command: &Command,
        matches: &ArgMatches,
        config: &ConfigFile,
        is_shared: bool,
    ) -> Result<Self> {
        let flags = Vec::from_iter(command.get_arguments().filter_map(Arg::get_long));
        let has_flag = |key: &&Key| flags.contains(&key.name.as_str());
        let mut given = Self {
            command: command.get_bin_name().unwrap_or(command.get_name()).to_owned(),
            scope: Key::all().iter().filter(has_flag).collect(),
            flags: layer::from_matches(matches, Path::new(""))?,
            ..Self::default()
        };
        let unset = matches.try_get_many::<String>("unset");
        for name in unset.into_iter().flatten().flatten() {
            given.unset.push(given.remembered_key(name)?);
        }
        given.read_file(config, is_shared)?;
        Ok(given)
    }

    /// Returns the setting that `--unset` names.
    fn remembered_key(&self, name: &str) -> Result<&'static str> {
        let name = name.trim().trim_start_matches('-');
        let wanted = if name == LAN { LOCAL_ONLY } else { name };
        let key = self.scope.iter().copied().find(|key| key.name == wanted);
        let key = key.with_context(|| format!("--unset: this command has no setting {name:?}"))?;
        ensure!(
            key.lifetime == Lifetime::Remembered,
            "--unset: {name} is not a remembered setting"
        );
        Ok(&key.name)
    }

    /// Whether `--unset` names any setting.
    pub fn unsets_any(&self) -> bool {
        !self.unset.is_empty()
    }

    /// Returns the input of a start with all settings and no flag.
    pub fn from_file(config: &ConfigFile, is_shared: bool) -> Result<Self> {
        let environment =
            super::JoinArgs::augment_args(Command::new("skiff")).try_get_matches_from(["skiff"])?;
        let mut given = Self::from_layer(layer::from_matches(&environment, Path::new(""))?);
        given.read_file(config, is_shared)?;
        Ok(given)
    }

    /// Returns the input of a start with all settings, and with these in the place of flags.
    pub(super) fn from_layer(flags: Layer) -> Self {
        Self {
            command: "skiff".into(),
            scope: Key::all().iter().collect(),
            flags,
            ..Self::default()
        }
    }

    fn read_file(&mut self, config: &ConfigFile, is_shared: bool) -> Result<()> {
        let source = if is_shared {
            Source::SharedFile
        } else {
            Source::File
        };
        let has_token = TOKEN_KEYS.iter().any(|name| self.flags.contains_key(*name));
        for key in &self.scope {
            let name = key.name.as_str();
            if (is_shared && !SHARED_KEYS.contains(&name)) || (has_token && TOKEN_KEYS.contains(&name)) {
                continue;
            }
            self.file
                .extend(config.entry(key, source)?.map(|entry| (name.to_owned(), entry)));
        }
        self.file_path = config.path.clone().unwrap_or_default();
        self.is_shared = is_shared;
        Ok(())
    }

    /// Returns the input of a start with this command's flags, and with all keys of the configuration file.
    pub fn widen(&self, config: &ConfigFile) -> Result<Self> {
        let mut given = Self::from_layer(self.flags.clone());
        given.read_file(config, self.is_shared)?;
        Ok(given)
    }

    /// Leaves out the settings that `is_wanted` refuses.
    pub fn narrow(mut self, is_wanted: impl Fn(&Key) -> bool) -> Self {
        self.scope.retain(|key| is_wanted(key));
        self
    }

    /// Whether the command has the settings of the server, or of the node, and not only the few that the two
    /// share.
    pub(super) fn has_part(&self, part: Part) -> bool {
        self.scope
            .iter()
            .any(|key| key.part == part && key.lifetime != Lifetime::Fixed && !key.is_shared())
    }

    /// Leaves out the configuration file.
    pub(super) fn without_file(self) -> Self {
        Self {
            file: Layer::new(),
            ..self
        }
    }

    /// Merges these settings without a record, for a command that does not start the cluster, or starts a new
    /// one.
    pub fn alone(&self) -> Result<super::MergedSettings> {
        super::merge(self, &Layer::new(), super::Recall::Nothing, &Layer::new())
    }

    /// Hides `--token` from `ps`, which other users and `hostPID` pods can run. Call it before any thread
    /// starts.
    pub fn mask_token(&self) {
        // Anything without the separator is not a secret, and could match other arguments.
        if let Some(token) = self.flags.get("token").and_then(|entry| entry.values.first())
            && token.contains("::")
            && let Err(error) = skiff_sys::title::mask(token)
        {
            eprintln!("skiff: cannot hide --token from `ps` ({error}); use --token-file");
        }
    }

    /// Returns the values that a flag or the file gives a setting.
    pub fn values(&self, name: &str) -> Option<&[String]> {
        Some(&self.flags.get(name).or(self.file.get(name))?.values)
    }

    /// Returns the path of the configuration file, or `/dev/null` if there is none.
    pub fn config_path(&self) -> &Path {
        if self.file_path.as_os_str().is_empty() {
            return Path::new("/dev/null");
        }
        &self.file_path
    }

    /// Returns the settings of the command line, as they were typed.
    pub fn typed(&self) -> &Layer {
        &self.flags
    }
}
