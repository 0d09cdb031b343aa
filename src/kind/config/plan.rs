//! The cluster that `kind create` starts, as flags of `skiff up` and the files that these name.

use std::{
    fs,
    path::{Path, PathBuf},
};

use anyhow::{Context as _, Result, ensure};
use serde_json::Value;
use skiff_control::{KubernetesVersion, first_version_with_gate, pki::write_private};
use skiff_node_agent::HostPaths;

use crate::{
    envtest::{
        features,
        judge::{self, UnmetRequest},
    },
    local_nodes::machine,
    paths::{self, Paths, names},
    settings::FixedSettings,
    topology::{Profile, SizeArgs},
};

pub struct Plan {
    pub name: String,
    /// The nodes, the servers first.
    pub nodes: Vec<Profile>,
    pub(super) servers: usize,
    pub version: KubernetesVersion,
    /// The contents of the file for `--private-registry`, which keeps logins out of command lines.
    pub registries: Value,
    pub warnings: Vec<String>,
    paths: Paths,
    flags: Vec<(String, String)>,
    /// The folders of logs.
    folders: Vec<PathBuf>,
}

impl Plan {
    /// Returns a plan without nodes for the cluster with these directories.
    pub(super) fn empty(name: &str, paths: Paths) -> Self {
        Self {
            name: name.to_owned(),
            nodes: Vec::new(),
            servers: 0,
            version: KubernetesVersion::LATEST,
            registries: Value::Null,
            warnings: Vec::new(),
            paths,
            flags: Vec::new(),
            folders: Vec::new(),
        }
    }

    /// Returns the flags of `skiff up`.
    pub fn arguments(&self) -> Vec<String> {
        // `skiff up` refuses a count that is too large.
        let count = |count: usize| Some(u8::try_from(count).unwrap_or(u8::MAX));
        let size = SizeArgs {
            nodes: count(self.nodes.len()),
            servers: count(self.servers),
            profile: self.nodes.clone(),
        };
        let mut arguments = size.arguments();
        arguments.extend(self.flags.iter().map(|(name, value)| format!("--{name}={value}")));
        if !self.registries.is_null() {
            arguments.push(format!("--private-registry={}", self.registries_file().display()));
        }
        arguments
    }

    /// Creates the files and folders that the flags name. The cluster must have been claimed.
    pub fn create_files(&self) -> Result<()> {
        for folder in &self.folders {
            fs::create_dir_all(folder).with_context(|| format!("create {folder:?}"))?;
        }
        if !self.registries.is_null() {
            write_private(&self.registries_file(), &self.registries.to_string())?;
        }
        Ok(())
    }

    fn registries_file(&self) -> PathBuf {
        self.paths.data.join(names::KIND_REGISTRIES)
    }

    /// Gives a setting this value in place of any other, unless the value is empty.
    pub fn set(&mut self, name: &str, value: &str) {
        if !value.is_empty() {
            self.flags.retain(|(other, _)| other != name);
            self.add(name, value);
        }
    }

    /// Adds a value to a setting.
    pub fn add(&mut self, name: &str, value: &str) {
        let flag = (name.to_owned(), value.to_owned());
        if !self.flags.contains(&flag) {
            self.flags.push(flag);
        }
    }

    /// Makes a setting name the log at a path of the first node.
    pub fn set_log(&mut self, name: &str, node: &Profile, path: &Path) -> Result<()> {
        let tree = self.tree(node);
        let place = tree.locate(path);
        // The server follows no link to a log, because a pod could have made it.
        let place = paths::real(&tree.path_on_host(&place).unwrap_or(place));
        self.folders.extend(place.parent().map(Path::to_owned));
        self.set(name, utf8(&place)?);
        Ok(())
    }

    /// Returns the host's path of a file that a node has before it starts, which only a mount can give it.
    pub fn mounted_file(&self, node: &Profile, path: &Path) -> Result<Option<String>> {
        let tree = self.tree(node);
        match tree.path_on_host(&tree.locate(path)) {
            Some(file) if paths::exists(&file)? => Ok(Some(utf8(&file)?.to_owned())),
            _ => Ok(None),
        }
    }

    /// Returns the file tree of the first node, with the mounts of `node`.
    fn tree(&self, node: &Profile) -> HostPaths {
        HostPaths::new(&self.paths.data.join("agent")).with_machine(Some(machine::config(node.clone())))
    }

    pub fn cluster_domain(&self) -> String {
        match self.flags.iter().find(|(name, _)| name == "cluster-domain") {
            Some((_, domain)) => domain.clone(),
            None => FixedSettings::default().cluster_domain,
        }
    }

    pub fn warn(&mut self, text: String) {
        if !self.warnings.contains(&text) {
            self.warnings.push(text);
        }
    }

    pub fn ignore(&mut self, key: &str) {
        self.warn(format!("{key} has no effect in skiff"));
    }

    /// Judges the field `name`, which has a list as `--feature-gates` or `--runtime-config` takes it.
    pub fn judge_switches(&mut self, name: &str, flag: &str, list: &str) -> Result<()> {
        let unmet = judge::switches(flag, list, self.version).with_context(|| name.to_owned())?;
        unmet.iter().try_for_each(|unmet| self.report(name, unmet))
    }

    /// Warns about a request of the field `name`, or refuses it. A test fails by itself without a feature
    /// that it turns on, but would not notice one that stays on.
    pub fn report(&mut self, name: &str, unmet: &UnmetRequest) -> Result<()> {
        let Some(item) = &unmet.item else {
            self.ignore(name);
            return Ok(());
        };
        ensure!(!unmet.stays_on, "{name}.{item}: skiff cannot turn this off");
        let needed = first_version_with_gate(item);
        if !features::gate_holds(item, true, needed) {
            self.ignore(&format!("{name}.{item}"));
        } else if needed > self.version {
            // As in envtest, the feature counts for more than the number.
            self.warn(format!(
                "{name}.{item} raises the version of the API to Kubernetes {needed}"
            ));
            self.set_version(needed);
        }
        Ok(())
    }

    pub(super) fn set_version(&mut self, version: KubernetesVersion) {
        self.version = version;
        self.set("emulated-version", &version.to_string());
    }
}

fn utf8(path: &Path) -> Result<&str> {
    path.to_str()
        .with_context(|| format!("{path:?} is not valid UTF-8"))
}
