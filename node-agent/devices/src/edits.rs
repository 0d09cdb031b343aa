//! The changes that devices make to a container. Source: Container Device Interface, SPEC.md, "OCI Edits".

use std::{
    collections::BTreeMap,
    path::{Path, PathBuf},
};

use serde::Deserialize;
use serde_json::Value;

use crate::allocations::Nodes;

/// Changes to a container's OCI configuration.
#[derive(Clone, Debug, Default, PartialEq, Deserialize)]
#[serde(default, rename_all = "camelCase", deny_unknown_fields)]
pub struct Edits {
    /// Variables from device plugins, which the caller adds between those of the image and the pod.
    #[serde(skip)]
    pub plugin_env: BTreeMap<String, String>,
    #[serde(skip)]
    pub(crate) annotations: BTreeMap<String, String>,
    pub(crate) env: Vec<String>,
    pub(crate) device_nodes: Vec<Node>,
    pub(crate) device_cgroup_rules: Vec<Rule>,
    pub(crate) mounts: Vec<Mount>,
    pub(crate) hooks: Vec<Hook>,
    #[serde(alias = "additionalGIDs")]
    pub(crate) additional_gids: Vec<u32>,
    net_devices: Vec<Value>,
    intel_rdt: Option<Value>,
}

#[derive(Clone, Debug, Default, PartialEq, Deserialize)]
#[serde(default, rename_all = "camelCase", deny_unknown_fields)]
pub(crate) struct Node {
    pub path: PathBuf,
    pub host_path: PathBuf,
    pub r#type: String,
    pub major: u32,
    pub minor: u32,
    pub file_mode: Option<u32>,
    pub permissions: String,
    pub uid: Option<u32>,
    pub gid: Option<u32>,
}

#[derive(Clone, Debug, Default, PartialEq, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub(crate) struct Rule {
    pub r#type: String,
    pub major: u32,
    /// The minor number, or -1 for any.
    pub minor: i64,
    pub permissions: String,
}

#[derive(Clone, Debug, Default, PartialEq, Deserialize)]
#[serde(default, rename_all = "camelCase", deny_unknown_fields)]
pub(crate) struct Mount {
    pub host_path: PathBuf,
    pub container_path: PathBuf,
    pub r#type: String,
    pub options: Vec<String>,
}

#[derive(Clone, Debug, Default, PartialEq, Deserialize)]
#[serde(default, rename_all = "camelCase", deny_unknown_fields)]
pub(crate) struct Hook {
    pub hook_name: String,
    pub path: PathBuf,
    pub args: Vec<String>,
    pub env: Vec<String>,
    pub timeout: Option<u32>,
}

const HOOK_NAMES: [&str; 6] = [
    "prestart",
    "createRuntime",
    "createContainer",
    "startContainer",
    "poststart",
    "poststop",
];

/// A field with a value that is not allowed.
#[derive(Debug, thiserror::Error)]
#[error("invalid {field} {value}: {expected}")]
pub struct InvalidField {
    field: &'static str,
    value: String,
    expected: &'static str,
}

pub(crate) fn require(
    is_valid: bool,
    field: &'static str,
    value: &dyn std::fmt::Debug,
    expected: &'static str,
) -> Result<(), InvalidField> {
    if is_valid {
        return Ok(());
    }
    Err(InvalidField {
        field,
        value: format!("{value:?}"),
        expected,
    })
}

impl Node {
    pub fn on_host(&self) -> &Path {
        if self.host_path.as_os_str().is_empty() {
            &self.path
        } else {
            &self.host_path
        }
    }

    /// Returns whether root can create the node without inspecting the host's.
    pub fn is_complete(&self) -> bool {
        self.r#type == "p" || (!self.r#type.is_empty() && self.major != 0)
    }

    /// Returns the node's path on the host, with symlinks resolved. Blocks. A path that cannot be resolved,
    /// as that of an unplugged device, stands for itself.
    pub fn canonical_path(&self) -> PathBuf {
        self.on_host()
            .canonicalize()
            .unwrap_or_else(|_| self.on_host().to_owned())
    }
}

impl Edits {
    /// Adds the host's device at `path` in the container. `permissions` has the letters of a device cgroup
    /// rule.
    pub fn add_node(&mut self, host_path: PathBuf, path: impl AsRef<Path>, permissions: &str) {
        self.device_nodes.push(Node {
            path: Path::new("/").join(path),
            host_path,
            permissions: permissions.to_owned(),
            ..Node::default()
        });
    }

    /// Adds other edits. A hook that several devices have runs once.
    pub(crate) fn merge(&mut self, mut other: Self) {
        other.hooks.retain(|hook| !self.hooks.contains(hook));
        self.plugin_env.extend(other.plugin_env);
        self.annotations.extend(other.annotations);
        self.env.extend(other.env);
        self.device_nodes.extend(other.device_nodes);
        self.device_cgroup_rules.extend(other.device_cgroup_rules);
        self.mounts.extend(other.mounts);
        self.hooks.extend(other.hooks);
        self.additional_gids.extend(other.additional_gids);
    }

    /// Returns the canonical paths of the device nodes. Blocks.
    pub(crate) fn nodes(&self) -> Nodes {
        self.device_nodes.iter().map(Node::canonical_path).collect()
    }

    /// Returns a field that pods cannot honour.
    pub(crate) fn unsupported(&self) -> Option<&'static str> {
        let network = self.net_devices.first().map(|_| "netDevices");
        network.or(self.intel_rdt.as_ref().map(|_| "intelRdt"))
    }

    pub(crate) fn validate(&self) -> Result<(), InvalidField> {
        let absolute = |field, path: &Path| {
            require(
                path.is_absolute() && path.file_name().is_some(),
                field,
                &path,
                "use an absolute path",
            )
        };
        let permissions = |text: &str| {
            require(
                text == "none" || text.chars().all(|letter| "rwm".contains(letter)),
                "permissions",
                &text,
                "use r, w and m, or none",
            )
        };
        for variable in self
            .env
            .iter()
            .chain(self.hooks.iter().flat_map(|hook| &hook.env))
        {
            require(variable.find('=') > Some(0), "env", variable, "use NAME=VALUE")?;
        }
        for node in &self.device_nodes {
            absolute("path", &node.path)?;
            absolute("hostPath", node.on_host())?;
            require(
                matches!(&*node.r#type, "" | "b" | "c" | "u" | "p"),
                "type",
                &node.r#type,
                "use b, c, u or p",
            )?;
            permissions(&node.permissions)?;
        }
        for rule in &self.device_cgroup_rules {
            require(
                matches!(&*rule.r#type, "b" | "c"),
                "type",
                &rule.r#type,
                "use b or c",
            )?;
            require(rule.major > 0, "major", &rule.major, "use a positive number")?;
            require(rule.minor >= -1, "minor", &rule.minor, "use -1 for any")?;
            permissions(&rule.permissions)?;
        }
        for mount in &self.mounts {
            require(
                mount.host_path != Path::new(""),
                "hostPath",
                &"",
                "a mount needs a source",
            )?;
            absolute("containerPath", &mount.container_path)?;
        }
        for hook in &self.hooks {
            require(
                HOOK_NAMES.contains(&&*hook.hook_name),
                "hookName",
                &hook.hook_name,
                "name an OCI hook, such as createContainer",
            )?;
            absolute("path", &hook.path)?;
        }
        Ok(())
    }
}
