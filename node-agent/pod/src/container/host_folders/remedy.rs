//! Chooses the command that gives a container its folder or device. People paste it into a shell with `sudo`,
//! so no command changes a folder of the system or a home.

use std::{
    fs,
    path::{Path, PathBuf},
};

use skiff_volume::{HostIds, path_word};

use super::Denial;

/// The trees in which all files belong to the system.
const SYSTEM_TREES: [&str; 14] = [
    "/bin", "/boot", "/dev", "/efi", "/etc", "/lib", "/lib32", "/lib64", "/nix", "/root", "/run", "/sbin",
    "/snap", "/usr",
];
/// The folders that belong to the system, although folders of data are made in them.
const SYSTEM_FOLDERS: [&str; 10] = [
    "/home",
    "/media",
    "/mnt",
    "/opt",
    "/srv",
    "/tmp",
    "/var/cache",
    "/var/lib",
    "/var/log",
    "/var/tmp",
];
/// The trees in which only its content tells a new folder of data from a package's folder or a home.
const MIXED_TREES: [&str; 3] = ["/home", "/opt", "/var"];

/// The extent to which a command may change a path.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Place {
    /// A folder or file of data, which may be changed with all that is in it.
    Data,
    /// An empty folder among those of the system, which may be changed itself.
    Empty,
    /// A part of the system or a home, which must stay as it is.
    System,
}

/// The folders of a host that hold more than the data of pods.
pub(super) struct Places {
    /// The homes of all accounts, or `None` if they cannot be read.
    pub homes: Option<Vec<PathBuf>>,
    /// The home of the node's user.
    pub own_home: Option<PathBuf>,
    pub data_dir: PathBuf,
}

impl Places {
    /// Reads the accounts of the host. Blocks.
    pub(super) fn read(data_dir: &Path) -> Self {
        let resolve = |path: &Path| path.canonicalize().unwrap_or_else(|_| path.to_owned());
        let homes = fs::read("/etc/passwd").ok().map(|accounts| {
            let accounts = String::from_utf8_lossy(&accounts);
            let homes = accounts.lines().filter_map(|line| line.split(':').nth(5));
            homes.map(|home| resolve(home.as_ref())).collect()
        });
        Self {
            homes,
            own_home: std::env::home_dir().map(|home| resolve(&home)),
            data_dir: resolve(data_dir),
        }
    }

    /// Classifies a resolved path. Blocks.
    pub(super) fn classify(&self, path: &Path) -> Place {
        let is_empty = fs::read_dir(path).is_ok_and(|mut entries| entries.next().is_none());
        self.classify_as(path, is_empty)
    }

    pub(super) fn classify_as(&self, path: &Path, is_empty: bool) -> Place {
        let homes = || self.homes.iter().flatten().map(PathBuf::as_path);
        // Some accounts have `/` as their home, or none.
        let is_in = |home: &Path| home.parent().is_some() && path.starts_with(home);
        let mut kept = homes()
            .chain(self.own_home.as_deref())
            .chain([self.data_dir.as_path()])
            .chain(SYSTEM_FOLDERS.map(Path::new));
        if kept.any(|folder| folder.starts_with(path)) {
            return Place::System;
        }
        let is_in_own_home = self.own_home.as_deref().is_some_and(is_in);
        let is_in_data_dir = path.starts_with(&self.data_dir);
        let belongs_to_others = homes().any(is_in) || SYSTEM_TREES.iter().any(|tree| path.starts_with(tree));
        if belongs_to_others && !is_in_own_home && !is_in_data_dir {
            return Place::System;
        }
        // Hidden folders, such as `.ssh`, hold the settings of other programs.
        let is_hidden = path.iter().any(|name| name.as_encoded_bytes().starts_with(b"."));
        let is_in_mixed_tree = !is_in_own_home && MIXED_TREES.iter().any(|tree| path.starts_with(tree));
        if !is_hidden && !is_in_mixed_tree && !is_in_data_dir && self.homes.is_some() {
            Place::Data
        } else if is_empty {
            Place::Empty
        } else {
            Place::System
        }
    }
}

/// Describes a denial and its remedy, as the end of a sentence about a container. `ids` are those of the
/// container's user on the host.
pub(super) fn explain(
    denial: Denial,
    volume: &str,
    path: &Path,
    place: Place,
    ids: Option<HostIds>,
) -> String {
    let command = command(denial, path, place, ids);
    let subject = format!("{path:?} of volume {volume:?}");
    let action = match denial {
        Denial::WriteOwn => {
            let by_group = command.map_or_else(String::new, |command| {
                format!(" Or run `{command}` on the node and set supplementalGroups: [0].")
            });
            return format!(
                "cannot write to {subject}, whose owner is UID 0 in pods. Set runAsUser: 0 and runAsGroup: 0, which on a \
                 rootless node is your own user.{by_group} Or mount it readOnly"
            );
        }
        Denial::Write => "write to",
        Denial::Create => "create",
        Denial::Read => "read",
        Denial::ChangeOwner => "change the owner of",
        Denial::OpenDevice => "open",
    };
    let remedy = match (command, denial) {
        (Some(command), Denial::OpenDevice) => {
            format!("Run `{command}` on the node, which lasts until the device is created again")
        }
        (Some(command), _) => format!("Run `{command}` on the node"),
        (None, _) => "Use a new folder for the pod, or a node that runs as root".into(),
    };
    let alternative = match denial {
        Denial::Write => ". If the pod only reads, mount it readOnly instead",
        _ => "",
    };
    format!(
        "cannot {action} {subject}, because this node is rootless and the host has not given it to the node's user. {remedy}{alternative}"
    )
}

/// Returns the command that ends a denial, if there is a safe one.
fn command(denial: Denial, path: &Path, place: Place, ids: Option<HostIds>) -> Option<String> {
    let path = path_word(path)?;
    let HostIds { user, group } = ids?;
    let recursive = if place == Place::Data { "-R " } else { "" };
    match denial {
        Denial::OpenDevice => Some(format!("sudo setfacl -m u:{user}:rw {path}")),
        _ if place == Place::System => None,
        Denial::WriteOwn => Some(format!("chmod {recursive}g+w {path}")),
        Denial::Create => Some(format!("sudo install -d -o {user} -g {group} {path}")),
        Denial::Read => Some(format!("sudo setfacl {recursive}-m u:{user}:rX {path}")),
        Denial::Write | Denial::ChangeOwner => Some(format!("sudo chown {recursive}{user}:{group} {path}")),
    }
}
