//! `skiff volume`: [`local`] works on this node's files, and the other commands on claims, through the API.

mod adoption;
mod backups;
mod claim;
mod class;
mod connection;
mod copy;
pub mod download;
mod fill;
mod handover;
mod inheritance;
mod local;
mod recover;
mod repository;
mod restore;
mod sources;
mod status;

use anyhow::{Result, anyhow, bail, ensure};

use self::{connection::Connection, copy::Kind};
pub use self::{
    local::export_to,
    status::{VolumeDescription, noteworthy},
};
use crate::{
    args::{AccessArgs, ClaimCommand, VolumeArgs, VolumeCommand},
    choice::Choice,
    executor,
    output::{error_chain, note_program, printable},
    topology,
};

/// Runs a subcommand.
pub fn run(choice: &Choice, args: &VolumeArgs) -> Result<()> {
    match &args.command {
        VolumeCommand::Local(command) => local::run(&topology::paths_of(&choice.paths, args.node)?, command),
        VolumeCommand::Claim(command) => {
            ensure!(
                args.node.is_none(),
                "this command acts on the cluster, and takes no --node"
            );
            let done = executor::local_runtime()?.block_on(run_on_claim(choice, command));
            done.map_err(|error| printable(&error_chain(&error)))
                .inspect_err(|text| note_program(text))
                .map_err(|text| anyhow!(text))
        }
    }
}

async fn run_on_claim(choice: &Choice, command: &ClaimCommand) -> Result<()> {
    let connect = async |access: &AccessArgs| Connection::open(choice, access).await;
    let no_namespace = AccessArgs {
        namespace: None,
        _node: None,
    };
    match command {
        ClaimCommand::Status {
            claim,
            all_namespaces,
            access,
            format,
        } => {
            let api = connect(access).await?;
            status::run(&api, claim.as_deref(), *all_namespaces, format.output).await
        }
        ClaimCommand::Move {
            target, to: Some(to), ..
        } => handover::move_to(&connect(&target.access).await?, target, to).await,
        ClaimCommand::Move { target, .. } => handover::cancel(&connect(&target.access).await?, target).await,
        ClaimCommand::Failover { target, yes } => {
            handover::fail_over(&connect(&target.access).await?, target, *yes).await
        }
        ClaimCommand::Snapshot(args) => {
            copy::run(&connect(&args.source.access).await?, args, Kind::Snapshot).await
        }
        ClaimCommand::Clone(args) => copy::run(&connect(&args.source.access).await?, args, Kind::Clone).await,
        ClaimCommand::Repository(args) => {
            repository::run(&connect(&no_namespace).await?, &args.command).await
        }
        ClaimCommand::AdoptBackups(args) => adoption::run(&connect(&no_namespace).await?, args).await,
        ClaimCommand::Backup(args) => backups::take(&connect(&args.access).await?, args).await,
        ClaimCommand::Verify(args) => backups::verify(&connect(&args.access).await?, args).await,
        ClaimCommand::Backups(args) => backups::list(&connect(&args.access).await?, args).await,
        ClaimCommand::Restore(args) => restore::restore(&connect(&args.source.access).await?, args).await,
        ClaimCommand::Recover(args) => {
            let api = connect(&args.access).await?;
            let mut args = args.clone();
            args.on = api.optional_node_name(args.on.as_deref()).await;
            recover::run(&api, &args).await
        }
    }
}

/// Waits for work that the cluster does. Ctrl-C ends only the wait, with `note` as the error.
async fn interruptible<T>(note: &str, wait: impl Future<Output = Result<T>>) -> Result<T> {
    tokio::select! {
        biased;
        Ok(()) = tokio::signal::ctrl_c() => bail!("interrupted; {note}"),
        done = wait => done,
    }
}
