//! Declares for each command which clusters it can act on, and the harm that it would do to the wrong one.

use anyhow::{Result, ensure};
use skiff_support::remedy;

use super::Command;
use crate::{
    advice::cluster_program,
    args::{
        ClaimCommand, ImageCommand, LocalVolumeCommand, NodeAction, PodRangeAction, RepositoryCommand,
        ServerAction, SnapshotCommand, TokenAction, VolumeCommand,
    },
    choice::{
        Choice,
        Effect::{self, Changes, Destroys, Reads},
        Reach::{self, Api, Directories, Either, Exports, Machine, Starts},
    },
    commands::exec,
    paths::Paths,
    process,
    topology::{self, Layout, NodeId},
};

impl Command {
    /// Returns the inputs of [`crate::choice::choose`]. No arm is a wildcard, so a new command must declare
    /// them.
    pub(super) fn intent(&self) -> (Reach, Effect) {
        match self {
            Self::Clusters(_)
            | Self::With(_)
            | Self::Envtest(_)
            | Self::Kind(_)
            | Self::Completion { .. }
            | Self::Manual { .. }
            | Self::Oci { .. } => (Machine, Reads),
            // skiff starts these itself, with the directories of a cluster that it has chosen.
            Self::Monitor(_) | Self::Switch | Self::Keep { .. } | Self::StopPods => (Starts, Reads),
            Self::BackupStep(_) | Self::Check(_) => (Starts, Reads),
            Self::Up { .. } | Self::Agent(_) | Self::Install(_) | Self::Restore(_) => (Starts, Changes),
            Self::Kubeconfig(_) => (Exports, Reads),
            Self::Down(_) | Self::Uninstall(_) | Self::Manifests(_) => (Directories, Destroys),
            Self::Config(_) | Self::Exec(_) => (Directories, Reads),
            Self::Status(_) | Self::Services(_) | Self::SupportBundle { .. } | Self::Backup(_) => {
                (Either, Reads)
            }
            Self::Upgrade(upgrade) if upgrade.dry_run => (Either, Reads),
            Self::Upgrade(_) => (Either, Destroys),
            Self::Kubectl { .. } | Self::Dashboard(_) | Self::Why(_) => (Api, Reads),
            Self::Node(action) => match action {
                NodeAction::Clean { .. } | NodeAction::SwitchMonitor => (Starts, Reads),
                NodeAction::List(_) => (Directories, Reads),
                NodeAction::Add { .. }
                | NodeAction::Start { .. }
                | NodeAction::Partition(_)
                | NodeAction::Heal => (Directories, Changes),
                NodeAction::Stop { .. } | NodeAction::Kill { .. } | NodeAction::Remove { .. } => {
                    (Directories, Destroys)
                }
            },
            Self::Server(server) => match &server.action {
                None => (Starts, Changes),
                Some(ServerAction::List(_)) => (Either, Reads),
                Some(ServerAction::Remove { .. }) => (Either, Destroys),
                Some(
                    ServerAction::Reset { .. }
                    | ServerAction::ConfirmRestore { .. }
                    | ServerAction::RotateSecretsKey
                    | ServerAction::RotateKeys { .. }
                    | ServerAction::RevokeNode { .. },
                ) => (Directories, Destroys),
            },
            Self::Token(token) => match &token.action {
                None | Some(TokenAction::List(_)) => (Either, Reads),
                Some(TokenAction::Create { .. }) => (Either, Changes),
                Some(TokenAction::Revoke { .. }) => (Either, Destroys),
            },
            Self::PodRange(PodRangeAction::List(_)) => (Directories, Reads),
            Self::PodRange(PodRangeAction::Add { .. }) => (Directories, Changes),
            Self::PodRange(PodRangeAction::Remove { .. }) => (Directories, Destroys),
            Self::Snapshot(snapshot) => match snapshot.command {
                SnapshotCommand::Save { .. } => (Directories, Reads),
                SnapshotCommand::Inspect { .. } => (Starts, Reads),
                SnapshotCommand::Restore { .. } => (Starts, Changes),
            },
            Self::Image(image) => {
                let reach = if image.local { Directories } else { Api };
                match image.command {
                    ImageCommand::List => (reach, Reads),
                    ImageCommand::Pull { .. }
                    | ImageCommand::Login { lend: Some(_), .. }
                    | ImageCommand::Login {
                        withdraw: Some(_), ..
                    } => (Directories, Changes),
                    ImageCommand::Import { .. } | ImageCommand::Login { .. } => (reach, Changes),
                    ImageCommand::Prune { .. } | ImageCommand::Remove { .. } => (reach, Destroys),
                }
            }
            Self::Volume(volume) => volume_intent(&volume.command),
        }
    }

    /// Whether the command takes settings, from its flags and from the configuration file.
    pub(super) fn takes_settings(&self) -> bool {
        match self {
            Self::Server(server) => server.action.is_none(),
            _ => matches!(
                self,
                Self::Up { .. }
                    | Self::With(_)
                    | Self::Agent(_)
                    | Self::Install(_)
                    | Self::Image(_)
                    | Self::Check(_)
                    | Self::Monitor(_)
            ),
        }
    }

    /// Refuses a command that cannot act on the chosen cluster, or would act on another cluster's processes,
    /// or in the wrong namespaces.
    pub(super) fn check(&self, choice: &Choice) -> Result<()> {
        let paths = &choice.paths;
        if self.intent().0 == Either && !choice.has_paths {
            return Ok(());
        }
        if let Some(name) = paths.name() {
            ensure!(
                !matches!(self, Self::Install(_)),
                "a named cluster cannot be installed as a service"
            );
            let may_be_absent = matches!(
                self,
                Self::Up { .. }
                    | Self::Down(_)
                    | Self::Server(_)
                    | Self::Agent(_)
                    | Self::Restore(_)
                    | Self::Snapshot(_)
                    | Self::Check(_)
            );
            ensure!(
                // The lock creates an empty directory, also after a purge that it has waited for.
                may_be_absent || !crate::paths::list(&paths.data)?.is_empty(),
                "there is no cluster named {name}; see `skiff clusters`"
            );
        }
        let starts_or_stops = matches!(
            self,
            Self::Up { .. }
                | Self::Down(_)
                | Self::Node(_)
                | Self::Install(_)
                | Self::Uninstall(_)
                | Self::Server(_)
                | Self::Agent(_)
        );
        let enters_namespaces = matches!(
            self,
            Self::With(_) | Self::Exec(_) | Self::Image(_) | Self::Volume(_)
        );
        ensure!(
            !(starts_or_stops || enters_namespaces) || std::env::var_os(exec::MARKER).is_none(),
            "this command needs the host's namespaces: run it outside `skiff exec`"
        );
        check_allowed(self, paths)?;
        if starts_or_stops || matches!(self, Self::Status(_)) {
            process::check_records(&paths.run)?;
        }
        if self.intent().0 == Machine || matches!(self, Self::Check(_)) {
            return Ok(());
        }
        paths.check_pair()
    }
}

fn volume_intent(command: &VolumeCommand) -> (Reach, Effect) {
    match command {
        VolumeCommand::Local(local) => match local {
            LocalVolumeCommand::List(_) | LocalVolumeCommand::Export { .. } => (Directories, Reads),
            LocalVolumeCommand::Import { replace: false, .. } | LocalVolumeCommand::Adopt { .. } => {
                (Directories, Changes)
            }
            LocalVolumeCommand::Import { replace: true, .. } | LocalVolumeCommand::Delete { .. } => {
                (Directories, Destroys)
            }
        },
        VolumeCommand::Claim(claim) => match claim {
            ClaimCommand::Status { .. } | ClaimCommand::Backups(_) => (Api, Reads),
            ClaimCommand::Move { .. }
            | ClaimCommand::Snapshot(_)
            | ClaimCommand::Clone(_)
            | ClaimCommand::Backup(_)
            | ClaimCommand::Verify(_) => (Api, Changes),
            ClaimCommand::Failover { .. }
            | ClaimCommand::AdoptBackups(_)
            | ClaimCommand::Restore(_)
            | ClaimCommand::Recover(_) => (Api, Destroys),
            ClaimCommand::Repository(repository) => match repository.command {
                RepositoryCommand::List => (Api, Reads),
                RepositoryCommand::Add(_) | RepositoryCommand::Init { .. } => (Api, Changes),
                RepositoryCommand::Remove { .. } => (Api, Destroys),
            },
        },
    }
}

/// Refuses the commands that would start or remove part of a local node without updating the cluster's
/// layout.
fn check_allowed(command: &Command, paths: &Paths) -> Result<()> {
    let restores = match command {
        Command::Snapshot(args) => matches!(args.command, SnapshotCommand::Restore { .. }),
        _ => matches!(command, Command::Restore(_)),
    };
    if restores {
        check_restorable(paths, matches!(command, Command::Restore(_)))?;
    }
    let bypasses = match command {
        Command::Server(server) => match server.action {
            None => !server.recover,
            Some(ServerAction::Remove { .. }) => true,
            Some(_) => false,
        },
        Command::Down(args) if !args.purge => false,
        // Only the volumes that a removal has kept are purged through a node's own directory.
        Command::Down(_) | Command::Uninstall(_) => {
            !Layout::exists(&paths.data) && paths.node_kubeconfig().exists()
        }
        _ => matches!(command, Command::Agent(_) | Command::Install(_)),
    };
    ensure!(
        !bypasses || process::has_monitor(&paths.run) || topology::attachment(paths).is_none(),
        "this cluster has several nodes on this machine: start and remove them with {} and {}",
        remedy!("up").via(&cluster_program(paths)),
        remedy!("node remove NODE").via(&cluster_program(paths))
    );
    Ok(())
}

/// Refuses a restore after which the servers of a local cluster would disagree about its state. A restore
/// that `has_keys` needs none of the first server's.
fn check_restorable(paths: &Paths, has_keys: bool) -> Result<()> {
    ensure!(
        topology::cluster_of(&paths.data).is_none(),
        "this is one node of a cluster: restore the whole cluster with {}",
        remedy!("restore BACKUP").via(&cluster_program(paths))
    );
    if !Layout::exists(&paths.data) {
        return Ok(());
    }
    ensure!(
        has_keys || paths.ca_key().exists(),
        "a snapshot has no keys, and neither has this cluster's first server: run {}, so that it gets them from the others, or {}",
        remedy!("up"),
        remedy!("restore BACKUP")
    );
    let mut servers = Layout::load(paths)?.server_nodes(paths);
    servers.retain(|node| node.paths.ca_key().exists() && (has_keys || node.id != NodeId::FIRST));
    let resets = servers
        .iter()
        .map(|node| remedy!("server reset").via(&node.program()).to_string());
    ensure!(
        servers.iter().all(|node| node.id == NodeId::FIRST),
        "the other servers of this cluster would keep their state: restore a backup under a new --name, or set that state aside \
         with {}, {}",
        remedy!("down"),
        Vec::from_iter(resets).join(", ")
    );
    Ok(())
}
