//! The `skiff` command line: parse, wire, serve, drain. `commands` has one module per command; [`run`] is the
//! table of contents.
//!
//! The modules form layers, which `docs/architecture.md` lists. Each uses only those below it.

mod advice;
mod args;
mod backup;
mod choice;
mod cli;
mod cluster_lock;
mod commands;
mod earlier_releases;
mod envtest;
mod executor;
mod health;
mod host;
mod join;
mod kind;
mod kubeconfig;
mod local_nodes;
mod local_server;
mod logging;
mod manifests;
mod members;
mod monitor;
mod node;
mod output;
mod paths;
mod private_registry;
mod process;
mod progress;
mod ranges;
mod requests;
mod server_address;
mod server_state;
mod server_url;
mod settings;
mod store_origin;
mod systemd;
mod teardown;
mod topology;
mod upgrade;

use std::process::ExitCode;

use anyhow::Result;

use args::{EnvtestAction, KindAction, ManifestsAction, ServerAction};
use cli::{Command, Invocation, completion, manual, tips};
use commands::{
    agent, check, clusters, config, down, exec, image, install, kubectl, server, services, snapshot, status,
    token, up, volume, with,
};

#[global_allocator]
static ALLOCATOR: skiff_allocator::Allocator = skiff_allocator::Allocator;

fn main() -> ExitCode {
    let conclude = |result| output::conclude("skiff", result);
    // The monitor blocks the signals that it reads, and its children inherit the signal mask. The call cannot
    // fail with a valid set.
    let _ = nix::sys::signal::SigSet::empty().thread_set_mask();
    skiff_runtime::spawner::serve_if_launched();
    skiff_node_agent::quiesce::serve_if_launched();
    skiff_node_agent::machine::serve_if_launched();
    // The OCI runtime has a command line of its own and starts containers: nothing may come before it.
    if let Some(args) = oci_arguments() {
        return conclude(Ok(skiff_runtime::cli::main(&args)));
    }
    skiff_sys::names::disable_nss_modules();
    skiff_volume_backup::serve_if_launched();
    skiff_control::set_commit(env!("SKIFF_COMMIT"));
    if let Some(result) = envtest::run_if_named() {
        return conclude(result.map(|()| 0));
    }
    if let Some(code) = kind::run_if_named() {
        return code;
    }
    if let Some(result) = cli::check_start_if_asked() {
        return conclude(result.map(|()| 0));
    }
    completion::serve_if_asked();
    let result = Invocation::parse(std::env::args_os()).and_then(|invocation| run(&invocation));
    conclude(result.or_else(|error| {
        let args = Vec::from_iter(std::env::args_os().skip(1));
        error.downcast().map(|usage| tips::report(usage, &args))
    }))
}

/// Runs a command on its cluster, and returns the exit code.
fn run(invocation: &Invocation) -> Result<i32> {
    let Invocation {
        command,
        selectors,
        choice,
        config: file,
        given,
    } = invocation;
    let paths = &choice.paths;
    skiff_support::remedy::address(invocation.program());
    paths.sweep();
    let lock = invocation.lock()?;
    if let Some(notice) = invocation.notice() {
        eprintln!("skiff: {notice}");
    }
    match command {
        Command::Up { args, start, yes } => up::run(paths, args, given, start.forget_flags, *yes),
        Command::Clusters(args) => clusters::run(paths, args),
        Command::Config(args) => config::run(paths, selectors, file, given, args),
        Command::Node(action) => commands::node::run(paths, action),
        Command::Switch => local_nodes::switch::run(paths),
        Command::With(args) => return with::run(paths, selectors, args, given),
        Command::Keep { options } => with::keep(paths, options),
        Command::Exec(args) => return exec::run(paths, args),
        Command::Manifests(ManifestsAction::Prune { yes }) => {
            executor::runtime()?.block_on(commands::manifests::prune(paths, *yes))
        }
        Command::Envtest(EnvtestAction::Path { minor }) => envtest::print_path(*minor),
        Command::Kind(KindAction::Link { dir, podman }) => kind::link(dir, *podman),
        Command::Down(args) => down::run(paths, args),
        Command::Status(args) => status::run(choice, args),
        Command::Services(args) => services::run(choice, args),
        Command::Dashboard(args) => commands::dashboard::run(choice, args),
        Command::Why(args) => return commands::why::run(choice, args),
        Command::Check(args) => check::run(paths, args, file, given),
        Command::SupportBundle { file } => commands::support_bundle::run(choice, file),
        Command::Server(command) => match &command.action {
            None => server::run(paths, command, given, lock),
            Some(ServerAction::List(args)) => commands::members::list(choice, args),
            Some(ServerAction::Remove { id }) => commands::members::remove(choice, *id),
            Some(ServerAction::Reset { yes }) => commands::reset::run(paths, *yes),
            Some(ServerAction::ConfirmRestore { yes }) => commands::confirm_restore::run(paths, *yes),
            Some(ServerAction::RotateSecretsKey) => commands::members::rotate_secrets_key(paths),
            Some(ServerAction::RotateKeys { finish: false, .. }) => commands::members::rotate_keys(paths),
            Some(ServerAction::RotateKeys { force, .. }) => {
                commands::members::finish_key_rotation(paths, *force)
            }
            Some(ServerAction::RevokeNode { node }) => commands::members::revoke_node(paths, node),
        },
        // From here on single-threaded until the agent is in its namespaces.
        Command::Agent(args) => return agent::run(paths, args, given, file.server_port(), lock),
        Command::Kubeconfig(args) => commands::kubeconfig::run(paths, args),
        Command::Install(command) => install::install(paths, command, selectors, file, given),
        Command::Uninstall(args) => install::uninstall(paths, args),
        Command::Upgrade(args) => commands::upgrade::run(choice, args),
        Command::Kubectl { args } => kubectl::run(Some(choice), args),
        Command::Token(args) => token::run(choice, args),
        Command::PodRange(action) => commands::pod_range::run(paths, action),
        Command::Backup(args) => commands::backup::save(choice, args),
        Command::Restore(args) => commands::restore::run(paths, args),
        Command::BackupStep(step) => return commands::backup_volumes::run_step(paths, step),
        Command::StopPods => {
            agent::stop_pods(paths);
            Ok(())
        }
        Command::Manual { dir } => manual::run(dir),
        Command::Snapshot(args) => snapshot::run(paths, args),
        Command::Image(args) => image::run(choice, args, given),
        Command::Volume(args) => volume::run(choice, args),
        Command::Oci { .. } => unreachable!("taken before parsing"),
        Command::Completion { shell } => completion::print_script(*shell),
        Command::Monitor(_) => monitor::run(paths, &given.alone()?.settings),
    }?;
    output::finish()?;
    Ok(0)
}

/// Returns the arguments after `oci`, or all of them if the program is invoked under a runtime's name.
fn oci_arguments() -> Option<Vec<std::ffi::OsString>> {
    let mut args = std::env::args_os();
    let program = args.next()?;
    let name = std::path::Path::new(&program)
        .file_name()
        .and_then(|name| name.to_str());
    if name.is_some_and(skiff_runtime::cli::is_runtime_name) {
        return Some(args.collect());
    }
    (args.next()? == "oci").then(|| args.collect())
}
