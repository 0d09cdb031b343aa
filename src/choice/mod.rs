//! Chooses the cluster that a command acts on. The main path is [`choose`].
//!
//! The *selected* cluster is the one that skiff's own flags, variables and configuration file give: a named
//! one, or else the unnamed one. A kubeconfig *leads* to a cluster if its context is one of skiff's, on this
//! machine or on another. A command *follows* `$KUBECONFIG` if that leads elsewhere, unless the user has
//! pinned the selected cluster. A kubeconfig that leads to a cluster of another kind changes nothing. One
//! that leads nowhere *dangles*, and stops a destructive command.

mod access;
mod target;
#[cfg(test)]
mod tests;

use std::path::{Path, PathBuf};

use anyhow::{Result, bail, ensure};

pub use self::access::Client;
use self::target::KubeconfigTarget;
use crate::{
    output::shell_word,
    paths::{self, Paths, is_marked, named},
    settings::Source,
    topology::Node,
};

/// A value, with its origin.
#[derive(Clone, Debug)]
pub struct Sourced<T> {
    pub value: T,
    pub source: Source,
}

/// Everything that can select a cluster.
#[derive(Clone, Debug, Default)]
pub struct Selectors {
    pub name: Option<Sourced<String>>,
    pub data_dir: Option<Sourced<PathBuf>>,
    pub run_dir: Option<Sourced<PathBuf>>,
    /// Whether the command line names the configuration file, which then belongs to the selected cluster.
    pub has_own_config: bool,
    /// The value of `--kubeconfig`.
    pub kubeconfig: Option<PathBuf>,
    /// The value of `--context`.
    pub context: Option<String>,
    /// The files of `$KUBECONFIG`.
    pub ambient: Vec<PathBuf>,
}

/// The clusters that a command can act on.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Reach {
    /// The command is about the machine, and gets the directories of the unnamed cluster.
    Machine,
    /// The command creates or starts the selected cluster. `$KUBECONFIG` is set afterwards, so it is not
    /// followed.
    Starts,
    /// The command gives a kubeconfig, which often becomes `$KUBECONFIG`. That is followed only if the
    /// selected cluster does not exist.
    Exports,
    /// The command needs the cluster's directories.
    Directories,
    /// The command needs only the API, so the cluster may be on another machine.
    Api,
    /// The command administers a cluster. It uses the directories of one on this machine, and only the API of
    /// any other.
    Either,
}

impl Reach {
    /// Whether the command can act on a cluster that has no directories here.
    fn allows_remote(self) -> bool {
        matches!(self, Self::Api | Self::Either)
    }
}

/// The harm that a command would do to the wrong cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Effect {
    Reads,
    Changes,
    /// The command deletes or overwrites data, revokes access, or ends pods.
    Destroys,
}

/// The reason why the command talks to its cluster, as far as kubeconfigs have a part in it.
#[derive(Clone, Debug, PartialEq, Eq)]
enum KubeconfigUse {
    /// `--kubeconfig` names this file, for a command that needs only the API.
    Flag(PathBuf),
    /// The command follows `$KUBECONFIG`.
    Followed,
    /// `$KUBECONFIG` may lead to another cluster, and is not followed.
    Overruled,
    /// `$KUBECONFIG` is not set, or agrees, or leads to no cluster of skiff.
    Selected,
}

/// The cluster that a command acts on.
#[derive(Debug)]
pub struct Choice {
    /// The cluster's directories. If it is on another machine, these are the selected ones, and the command
    /// must not act on them.
    pub paths: Paths,
    /// The address of a cluster on another machine.
    remote: Option<String>,
    /// Whether `paths` are known to be the directories of the chosen cluster.
    pub has_paths: bool,
    kubeconfig_use: KubeconfigUse,
    /// Whether the user has given a name or a data directory in any way.
    has_selector: bool,
    /// Whether a command without flags has the same base directory, and no kubeconfig or variable leads it
    /// elsewhere.
    is_implied: bool,
    /// Whether the user must be told which cluster this is.
    is_notable: bool,
}

/// Chooses the cluster of a command. It contacts no server.
///
/// # Errors
/// Fails if a destructive command could mean two clusters, or if the command cannot act on the cluster that
/// its flags name.
pub fn choose(selectors: &Selectors, reach: Reach, effect: Effect) -> Result<Choice> {
    let name = match reach {
        Reach::Machine => None,
        _ => selectors.effective_name(),
    };
    let base = Paths::resolve(value(&selectors.data_dir), value(&selectors.run_dir))?;
    let selected = match name {
        Some(name) => base.named(&name.value, selectors.named_run_dir())?,
        None => base.clone(),
    };
    let files = match &selectors.kubeconfig {
        Some(file) => std::slice::from_ref(file),
        None => &selectors.ambient,
    };
    let target = match reach {
        Reach::Machine => None,
        _ => KubeconfigTarget::find(files, selectors.context.as_deref(), &selected, &base, reach),
    };
    let agrees = matches!(&target, Some(KubeconfigTarget::Local(found)) if paths::is_same(&found.data, &selected.data));
    let elsewhere = if agrees { None } else { target };
    let has_dirs = agrees || matches!(elsewhere, Some(KubeconfigTarget::Local(_)));
    let exists = selected.has_cluster();

    if effect == Effect::Destroys {
        refuse_dangling(selectors, &selected, &base)?;
    }

    let follows = match &selectors.kubeconfig {
        Some(file) => {
            ensure!(reach != Reach::Machine, "this command takes no --kubeconfig");
            ensure!(
                has_dirs || reach.allows_remote(),
                "{file:?} does not lead to a cluster of this user on this machine, which this command needs"
            );
            let is_disputed = match reach {
                Reach::Api => effect == Effect::Destroys && exists,
                Reach::Either => exists,
                _ => true,
            };
            if selectors.is_typed()
                && is_disputed
                && let Some(target) = &elsewhere
            {
                bail!(
                    "--kubeconfig leads to {}, but the other flags select {}: leave out one of them",
                    target.describe(),
                    describe(&selected)
                );
            }
            true
        }
        _ => match &elsewhere {
            Some(target) => follows_ambient(selectors, target, &selected, &base, (reach, effect))?,
            None => false,
        },
    };
    let kubeconfig_use = match (&selectors.kubeconfig, &elsewhere) {
        // The flag has only selected the directories, and the next command may find another context in that
        // file.
        (Some(_), _) if !reach.allows_remote() => KubeconfigUse::Overruled,
        (Some(file), _) => KubeconfigUse::Flag(file.clone()),
        (None, Some(_)) if follows => KubeconfigUse::Followed,
        (None, Some(_)) => KubeconfigUse::Overruled,
        (None, None) => KubeconfigUse::Selected,
    };
    let (paths, remote) = match elsewhere {
        Some(KubeconfigTarget::Local(found)) if follows => (found, None),
        Some(KubeconfigTarget::Remote(url)) if follows => (selected, Some(url)),
        _ => (selected, None),
    };

    let is_base_implied = !selectors.has_own_base() && paths::is_same(paths.base(), &base.data);
    let is_led_away = selectors.name.is_some() || kubeconfig_use != KubeconfigUse::Selected;
    let has_several = || {
        usize::from(is_marked(&base.data)) + named::names(&base.data).len()
            > usize::from(is_marked(&paths.data))
    };
    let is_ambient =
        kubeconfig_use == KubeconfigUse::Followed || name.is_some_and(|name| name.source != Source::Flag);
    let is_notable = reach != Reach::Machine
        && match effect {
            Effect::Reads => kubeconfig_use == KubeconfigUse::Followed && exists,
            Effect::Changes => kubeconfig_use == KubeconfigUse::Followed || has_several(),
            // The user may take the cluster of a foreign kubeconfig for the one that the command acts on.
            Effect::Destroys => {
                is_ambient || has_several() || (!files.is_empty() && !agrees && !selectors.is_typed())
            }
        };
    Ok(Choice {
        is_implied: is_base_implied && (paths.name().is_some() || !is_led_away),
        has_paths: remote.is_none() && (has_dirs || selectors.kubeconfig.is_none()),
        has_selector: selectors.data_dir.is_some() || name.is_some(),
        paths,
        remote,
        kubeconfig_use,
        is_notable,
    })
}

/// Refuses a destructive command if `$KUBECONFIG` dangles, because the user may mean a cluster that has just
/// been purged.
fn refuse_dangling(selectors: &Selectors, selected: &Paths, base: &Paths) -> Result<()> {
    let is_chosen = selectors.is_typed() || selectors.kubeconfig.is_some() || selectors.context.is_some();
    if is_chosen || !has_data(selected) {
        return Ok(());
    }
    if let Some(file) = target::dangling(&selectors.ambient, &selected.admin_kubeconfig()) {
        bail!(
            "KUBECONFIG names {file:?}, which is missing or selects no cluster, as after a purge; nothing was changed. To act on {}, \
             unset KUBECONFIG or pass {}",
            describe(selected),
            flags(selected, base)
        );
    }
    Ok(())
}

/// Whether a cluster has anything to lose, if only the volumes that a purge has kept.
fn has_data(paths: &Paths) -> bool {
    paths.has_cluster() || is_marked(&paths.data) || !Node::others(paths).is_empty()
}

/// Decides whether a command follows `$KUBECONFIG`, which leads to another cluster than the selected one.
fn follows_ambient(
    selectors: &Selectors,
    target: &KubeconfigTarget,
    selected: &Paths,
    base: &Paths,
    (reach, effect): (Reach, Effect),
) -> Result<bool> {
    // A context that the user names is as explicit as a flag.
    if selectors.context.is_some() {
        return Ok(true);
    }
    if selectors.is_typed() || reach == Reach::Starts {
        return Ok(false);
    }
    let exists = selected.has_cluster();
    let (is_local, is_below_base) = match target {
        KubeconfigTarget::Local(found) => (true, paths::is_same(found.base(), &base.data)),
        KubeconfigTarget::Remote(_) => (false, false),
    };
    // `SKIFF_DATA_DIR` keeps a script among the clusters of that directory.
    let is_confined = has_source(&selectors.data_dir, Source::Environment) && !is_below_base;
    let may_follow = selectors.name.is_none()
        && !is_confined
        && match reach {
            Reach::Exports => is_local && !exists,
            Reach::Directories => is_local,
            Reach::Either => true,
            // A machine without a cluster is only a client, for which `access` reads the kubeconfigs as
            // kubectl does.
            _ => is_local || exists,
        };
    let is_api_only = reach == Reach::Api || (reach == Reach::Either && !is_local && may_follow);
    if effect == Effect::Destroys && (exists || (!is_api_only && (may_follow || has_data(selected)))) {
        let flags = match target {
            KubeconfigTarget::Local(found) => format!("{} or {}", flags(found, base), flags(selected, base)),
            KubeconfigTarget::Remote(_) if reach.allows_remote() => {
                format!("--kubeconfig or {}", flags(selected, base))
            }
            KubeconfigTarget::Remote(_) => flags(selected, base),
        };
        bail!(
            "KUBECONFIG leads to {}, but without it this command would act on {}; nothing was changed. Choose with {flags}",
            target.describe(),
            describe(selected)
        );
    }
    Ok(may_follow)
}

impl Selectors {
    /// Returns the name, unless it comes from the environment and a flag gives the data directory. skiff's
    /// own processes inherit the variable, and get their cluster's directory as a flag.
    fn effective_name(&self) -> Option<&Sourced<String>> {
        let name = self.name.as_ref()?;
        (name.source == Source::Flag || !has_source(&self.data_dir, Source::Flag)).then_some(name)
    }

    /// Returns the run directory of a named cluster. That of the environment or of the default file belongs
    /// to the unnamed cluster.
    pub fn named_run_dir(&self) -> Option<PathBuf> {
        let is_own = has_source(&self.run_dir, Source::Flag)
            || (self.has_own_config && has_source(&self.run_dir, Source::File));
        if is_own { value(&self.run_dir) } else { None }
    }

    /// Whether the command line selects a cluster.
    fn is_typed(&self) -> bool {
        let has_own_data_dir = has_source(&self.data_dir, Source::Flag)
            || (self.has_own_config && has_source(&self.data_dir, Source::File));
        has_own_data_dir || has_source(&self.name, Source::Flag) || has_source(&self.run_dir, Source::Flag)
    }

    /// Whether the command line may give another base directory than a command without flags has.
    fn has_own_base(&self) -> bool {
        has_source(&self.data_dir, Source::Flag)
            || (self.has_own_config && !has_source(&self.data_dir, Source::Environment))
    }
}

fn value<T: Clone>(given: &Option<Sourced<T>>) -> Option<T> {
    given.as_ref().map(|given| given.value.clone())
}

fn has_source<T>(given: &Option<Sourced<T>>, source: Source) -> bool {
    given.as_ref().is_some_and(|given| given.source == source)
}

/// Names a cluster of this machine for a person.
fn describe(paths: &Paths) -> String {
    match paths.name() {
        Some(name) => format!("cluster {name}"),
        None => format!("the unnamed cluster in {}", paths.data.display()),
    }
}

/// Returns the flags that pin a cluster.
fn flags(paths: &Paths, base: &Paths) -> String {
    paths
        .flags(paths.name().is_some() && paths::is_same(paths.base(), &base.data))
        .trim_start()
        .to_owned()
}

impl Choice {
    /// Returns the start of a command that acts on the same cluster, in the same environment.
    pub fn program(&self) -> String {
        match &self.kubeconfig_use {
            KubeconfigUse::Flag(file) => format!("skiff --kubeconfig {}", quoted(file)),
            _ if self.remote.is_some() => "skiff".into(),
            _ => format!("skiff{}", self.paths.flags(self.is_implied)),
        }
    }

    /// Returns the line that names the cluster, if the user could have meant another one.
    pub fn notice(&self) -> Option<String> {
        let cluster = match (&self.remote, &self.kubeconfig_use) {
            (Some(url), _) => KubeconfigTarget::Remote(url.clone()).describe(),
            (None, KubeconfigUse::Flag(file)) => format!("the cluster of {}", file.display()),
            (None, _) => describe(&self.paths),
        };
        let reason = if self.kubeconfig_use == KubeconfigUse::Followed {
            ", to which KUBECONFIG leads"
        } else {
            ""
        };
        self.is_notable.then(|| format!("using {cluster}{reason}"))
    }

    /// Whether the user has named the cluster, by its name or by a kubeconfig on the command line.
    pub fn is_named_by_user(&self) -> bool {
        match self.kubeconfig_use {
            KubeconfigUse::Flag(_) => true,
            KubeconfigUse::Followed => false,
            KubeconfigUse::Overruled | KubeconfigUse::Selected => self.paths.name().is_some(),
        }
    }

    /// Whether the command must leave this machine's directories alone, and talk only to the API of a
    /// kubeconfig.
    pub fn is_api_only(&self) -> bool {
        self.remote.is_some() || matches!(self.kubeconfig_use, KubeconfigUse::Flag(_))
    }
}

fn quoted(path: &Path) -> String {
    shell_word(&path.to_string_lossy())
}
