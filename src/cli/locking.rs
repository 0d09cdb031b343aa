//! Declares for each command how it locks its cluster, and takes that lock.

use anyhow::Result;

use super::Command;
use crate::{
    args::{ImageCommand, LocalVolumeCommand, NodeAction, ServerAction, SnapshotCommand, VolumeCommand},
    choice::Choice,
    cluster_lock::{ClusterLock, Mode},
    paths::Paths,
    process, topology,
};

/// A command's use of this machine's directories.
#[derive(Clone, Copy)]
enum DirectoryUse {
    /// The command only reads them, or changes the cluster through its API.
    Nothing,
    /// The command writes only the record that pairs the two directories, if that is missing.
    Pairs,
    /// The command writes beside the running cluster, which must not be stopped or purged meanwhile.
    Shares,
    /// The command starts, stops, creates or deletes a part of the cluster.
    Changes,
}

impl Command {
    /// Takes the lock that the command needs, if any.
    pub(super) fn lock(&self, choice: &Choice) -> Result<Option<ClusterLock>> {
        let paths = &choice.paths;
        let cluster = topology::cluster_of(&paths.data).unwrap_or(&paths.data);
        let needed = || match self.use_of(choice) {
            DirectoryUse::Nothing => None,
            DirectoryUse::Pairs if paths.is_paired() => None,
            DirectoryUse::Shares if paths.is_paired() => Some(Mode::Shared),
            DirectoryUse::Pairs | DirectoryUse::Shares | DirectoryUse::Changes => Some(Mode::Exclusive),
        };
        while let Some(mode) = needed() {
            let lock = ClusterLock::take(cluster, mode)?;
            // The previous holder may have purged the record of the pair.
            if mode == Mode::Exclusive || needed() == Some(mode) {
                return Ok(Some(lock));
            }
        }
        Ok(None)
    }

    /// No arm is a wildcard, so a new command must decide.
    fn use_of(&self, choice: &Choice) -> DirectoryUse {
        match self {
            Self::Up { .. } | Self::Down(_) | Self::Restore(_) => DirectoryUse::Changes,
            Self::Install(install) if install.common().dry_run => DirectoryUse::Nothing,
            Self::Uninstall(uninstall) if uninstall.dry_run => DirectoryUse::Nothing,
            Self::Install(_) | Self::Uninstall(_) => DirectoryUse::Changes,
            Self::Agent(_) => use_of_daemon(&choice.paths),
            Self::Server(server) => match &server.action {
                None if server.recover => DirectoryUse::Changes,
                None => use_of_daemon(&choice.paths),
                Some(ServerAction::Reset { .. }) => DirectoryUse::Changes,
                Some(
                    ServerAction::List(_)
                    | ServerAction::Remove { .. }
                    | ServerAction::ConfirmRestore { .. }
                    | ServerAction::RotateSecretsKey
                    | ServerAction::RotateKeys { .. }
                    | ServerAction::RevokeNode { .. },
                ) => DirectoryUse::Nothing,
            },
            Self::Node(action) => match action {
                NodeAction::Add { .. }
                | NodeAction::Start { .. }
                | NodeAction::Stop { .. }
                | NodeAction::Kill { .. }
                | NodeAction::Partition(_)
                | NodeAction::Heal
                | NodeAction::Remove { .. } => DirectoryUse::Changes,
                NodeAction::List(_) | NodeAction::Clean { .. } | NodeAction::SwitchMonitor => {
                    DirectoryUse::Nothing
                }
            },
            Self::Backup(_) if choice.server_paths().is_none() => DirectoryUse::Nothing,
            Self::Backup(_) => DirectoryUse::Shares,
            Self::Snapshot(snapshot) => match snapshot.command {
                SnapshotCommand::Restore { .. } => DirectoryUse::Changes,
                // It opens the store of a stopped server, which could not start meanwhile.
                SnapshotCommand::Save { .. } => DirectoryUse::Shares,
                SnapshotCommand::Inspect { .. } => DirectoryUse::Nothing,
            },
            Self::Image(_) if choice.is_api_only() => DirectoryUse::Nothing,
            Self::Image(image) => match image.command {
                ImageCommand::Import { .. }
                | ImageCommand::Pull { .. }
                | ImageCommand::Prune { .. }
                | ImageCommand::Remove { .. } => DirectoryUse::Shares,
                ImageCommand::List => DirectoryUse::Pairs,
                ImageCommand::Login { .. } => DirectoryUse::Nothing,
            },
            Self::Volume(volume) => match &volume.command {
                VolumeCommand::Local(
                    LocalVolumeCommand::Import { .. }
                    | LocalVolumeCommand::Delete { .. }
                    | LocalVolumeCommand::Adopt { .. },
                ) => DirectoryUse::Shares,
                VolumeCommand::Local(LocalVolumeCommand::List(_) | LocalVolumeCommand::Export { .. })
                | VolumeCommand::Claim(_) => DirectoryUse::Nothing,
            },
            // A command that holds the lock waits for these, as it does for `node clean`.
            Self::Monitor(_) | Self::Switch | Self::StopPods | Self::BackupStep(_) => DirectoryUse::Nothing,
            // The keeper's `skiff up` and its purge each take the lock. In between, the user's command may.
            Self::With(_) | Self::Keep { .. } => DirectoryUse::Nothing,
            // The servers that it restarts may be this machine's, and take the lock themselves.
            Self::Upgrade(_) => DirectoryUse::Nothing,
            Self::Check(_)
            | Self::Clusters(_)
            | Self::Completion { .. }
            | Self::Config(_)
            | Self::Dashboard(_)
            | Self::Envtest(_)
            | Self::Exec(_)
            | Self::Kind(_)
            | Self::Kubeconfig(_)
            | Self::Kubectl { .. }
            | Self::Manifests(_)
            | Self::Manual { .. }
            | Self::Oci { .. }
            | Self::PodRange(_)
            | Self::Services(_)
            | Self::Status(_)
            | Self::SupportBundle { .. }
            | Self::Token(_)
            | Self::Why(_) => DirectoryUse::Nothing,
        }
    }
}

/// Returns the use that a server or an agent makes until it has recorded its settings, when it gives the lock
/// up. One that a monitor or systemd starts must not wait, because the holder of the lock may be waiting for
/// it. That holder has paired the directories.
fn use_of_daemon(paths: &Paths) -> DirectoryUse {
    if process::has_monitor(&paths.run) {
        DirectoryUse::Nothing
    } else if std::env::var_os("NOTIFY_SOCKET").is_some() {
        DirectoryUse::Pairs
    } else {
        DirectoryUse::Shares
    }
}
