//! The `skiff` command line: parse, wire, serve, drain. `commands` has one module per command; [`main`] is the table of contents.

mod cli;
mod cluster;
mod commands;
mod config;
mod envtest;
mod https;
mod join;
mod kubeconfig;
mod local_nodes;
mod local_server;
mod manifests;
mod monitor;
mod output;
mod paths;
mod private_registry;
mod progress;
mod ranges;
mod server_address;
mod store_origin;
mod text_file;
mod virtual_ip;

use std::process::ExitCode;

use anyhow::{Result, ensure};
use clap::{
    CommandFactory as _,
    error::{ContextKind, ErrorKind},
};

use cli::{Cli, Command, EnvtestAction, ManifestsAction, ServerAction};
use commands::{
    agent, backup, check, clusters, completion, down, exec, image, install, kubectl, manual, members, server,
    services, snapshot, status, token, up, volume, with,
};
use config::{Invocation, foreign};
use monitor::process;
use paths::Paths;

#[global_allocator]
static ALLOCATOR: skiff_allocator::Allocator = skiff_allocator::Allocator;

fn main() -> ExitCode {
    // The monitor blocks the signals that it reads, and its children inherit the signal mask.
    let _ = nix::sys::signal::SigSet::empty().thread_set_mask();
    skiff_runtime::spawner::serve_if_launched();
    skiff_node_agent::quiesce::serve_if_launched();
    // The OCI runtime has a command line of its own and starts containers: nothing may come before it.
    if let Some(args) = oci_arguments() {
        return exit_code(skiff_runtime::cli::main(&args));
    }
    skiff_sys::names::disable_nss_modules();
    skiff_volume_backup::serve_if_launched();
    skiff_control::set_commit(env!("SKIFF_COMMIT"));
    if let Some(result) = envtest::run_if_named() {
        return conclude(result.map(|()| 0));
    }
    completion::serve_if_asked();
    let invocation = match config::parse(std::env::args_os().collect()) {
        Ok(invocation) => invocation,
        Err(config::Error::Usage(error)) => exit_with_usage(&error),
        Err(config::Error::File(error)) => return failed(&error),
    };
    let cli = &invocation.cli;
    let paths = match select_paths(&invocation).and_then(|paths| check_command(cli, &paths).map(|()| paths)) {
        Ok(paths) => paths,
        Err(error) => return failed(&error),
    };
    // The command is computed here, because later, in a user namespace, the defaults would be root's.
    let named_command = cli.cluster.as_ref().map(|_| paths.command());
    let has_data_dir = cli.data_dir.is_some() || cli.cluster.is_some();
    let result = match &cli.command {
        Command::Up { args, forget_flags } => up::run(&paths, args, &invocation, *forget_flags),
        Command::Clusters(args) => clusters::run(&paths, args),
        Command::Node(action) => local_nodes::command::run(&paths, action),
        Command::Switch => local_nodes::switch::run(&paths),
        Command::With(args) => return conclude(with::run(&paths, args, &invocation)),
        Command::Keep { options } => with::keep(&paths, options),
        Command::Exec(args) => return conclude(exec::run(&paths, args)),
        Command::Manifests(ManifestsAction::Prune { yes }) => {
            server::runtime().and_then(|runtime| runtime.block_on(commands::manifests::prune(&paths, *yes)))
        }
        Command::Envtest(EnvtestAction::Path) => envtest::print_path(),
        Command::Down(args) => down::run(&paths, args),
        Command::Status(args) => status::run(&paths, args),
        Command::Services(args) => services::run(&paths, args),
        Command::Dashboard(args) => commands::dashboard::run(&paths, args),
        Command::Why(args) => return conclude(commands::why::run(&paths, args)),
        Command::Check(args) => check::run(&paths, args),
        Command::SupportBundle { file } => commands::support_bundle::run(&paths, file),
        Command::Server(command) => match &command.action {
            None => server::run(&paths, command),
            Some(ServerAction::List(args)) => members::list(&paths, args),
            Some(ServerAction::Remove { id }) => members::remove(&paths, *id),
            Some(ServerAction::Reset { yes }) => commands::reset::run(&paths, *yes),
            Some(ServerAction::RotateSecretsKey) => members::rotate_secrets_key(&paths),
            Some(ServerAction::RotateKeys { finish: false, .. }) => members::rotate_keys(&paths),
            Some(ServerAction::RotateKeys { force, .. }) => members::finish_key_rotation(&paths, *force),
            Some(ServerAction::RevokeNode { node }) => members::revoke_node(&paths, node),
        },
        // From here on single-threaded until the agent is in its namespaces.
        Command::Agent(args) => return conclude(agent::run(&paths, args, invocation.server_port)),
        Command::Kubeconfig(args) => kubeconfig::run(&paths, args, cli.cluster.as_deref()),
        Command::Install(command) => install::install(&paths, command, &invocation),
        Command::Uninstall(args) => install::uninstall(&paths, args),
        Command::Kubectl { args } => kubectl::run(Some(&paths), args),
        Command::Token(args) => token::run(&paths, args),
        Command::PodRange(action) => commands::pod_range::run(&paths, action),
        Command::Backup(args) => backup::save(&paths, args),
        Command::Restore(args) => backup::restore(&paths, args),
        Command::StopPods => {
            agent::stop_pods(&paths);
            Ok(())
        }
        Command::Manual { dir } => manual::run(dir),
        Command::Snapshot(args) => snapshot::run(&paths, args),
        Command::Image(args) => image::run(&paths, args, has_data_dir),
        Command::Volume(args) => volume::run(&paths, args, has_data_dir),
        Command::Oci { .. } => unreachable!("taken before parsing"),
        Command::Completion { shell } => completion::print_script(*shell),
        Command::Monitor(args) => monitor::run(&paths, args),
    };
    match result.and_then(|()| output::finish()) {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => match named_command {
            Some(skiff) => failed(&address_remedies(&error, &skiff)),
            None => failed(&error),
        },
    }
}

/// Returns the directories that the command acts on.
fn select_paths(invocation: &Invocation) -> Result<Paths> {
    let cli = &invocation.cli;
    let base = Paths::resolve(cli.data_dir.clone(), cli.run_dir.clone())?;
    let takes_name = !matches!(
        cli.command,
        Command::Clusters(_)
            | Command::With(_)
            | Command::Envtest(_)
            | Command::Completion { .. }
            | Command::Manual { .. }
    );
    let Some(name) = cli.cluster.as_ref().filter(|_| takes_name) else {
        return Ok(base);
    };
    ensure!(
        !matches!(cli.command, Command::Install(_)),
        "a named cluster cannot be installed as a service"
    );
    // SKIFF_RUN_DIR is ignored here, because it belongs to the unnamed cluster.
    let paths = base.named(name, cli.run_dir.clone().filter(|_| invocation.sets("run-dir")))?;
    let may_be_absent = matches!(
        cli.command,
        Command::Up { .. }
            | Command::Down(_)
            | Command::Server(_)
            | Command::Agent(_)
            | Command::Restore(_)
            | Command::Snapshot(_)
            | Command::Check(_)
    );
    ensure!(
        may_be_absent || paths.data.exists(),
        "there is no cluster named {name}; see `skiff clusters`"
    );
    Ok(paths)
}

/// Refuses a command that would act on another cluster's processes, or in the wrong namespaces.
fn check_command(cli: &Cli, paths: &Paths) -> Result<()> {
    let starts_or_stops = matches!(
        cli.command,
        Command::Up { .. }
            | Command::Down(_)
            | Command::Node(_)
            | Command::Install(_)
            | Command::Uninstall(_)
            | Command::Server(_)
            | Command::Agent(_)
    );
    let enters_namespaces = matches!(
        cli.command,
        Command::With(_) | Command::Exec(_) | Command::Image(_) | Command::Volume(_)
    );
    ensure!(
        !(starts_or_stops || enters_namespaces) || std::env::var_os(exec::MARKER).is_none(),
        "this command needs the host's namespaces: run it outside `skiff exec`"
    );
    local_nodes::command::check_allowed(&cli.command, paths)?;
    if starts_or_stops || matches!(cli.command, Command::Status(_)) {
        process::check_records(&paths.run)?;
    }
    match cli.command {
        Command::Check(_)
        | Command::Clusters(_)
        | Command::With(_)
        | Command::Envtest(_)
        | Command::Completion { .. }
        | Command::Manual { .. } => Ok(()),
        _ => paths.check_pair(),
    }
}

/// Returns the arguments after `oci`, or all of them if the program is invoked under a runtime's name.
fn oci_arguments() -> Option<Vec<std::ffi::OsString>> {
    let mut args = std::env::args_os();
    let program = args.next()?;
    if std::path::Path::new(&program)
        .file_name()
        .and_then(|name| name.to_str())
        .is_some_and(skiff_runtime::cli::is_runtime_name)
    {
        return Some(args.collect());
    }
    (args.next()? == "oci").then(|| args.collect())
}

/// Exits as clap does. An engine that resolved a `skiff-oci` symlink ends up here, and is told why.
fn exit_with_usage(error: &clap::Error) -> ! {
    let args: Vec<_> = std::env::args_os().skip(1).collect();
    let unknown = error.get(ContextKind::InvalidSubcommand).map(ToString::to_string);
    let words = Vec::from_iter(args.iter().map(|word| word.to_str().unwrap_or_default()));
    // Global flags may come before the unknown word. The error of a nested subcommand has a known one before it.
    let start = words.iter().position(|word| Some(*word) == unknown.as_deref());
    let is_subcommand = |word: &&str| Cli::command().find_subcommand(word).is_some();
    let start = start.filter(|start| !words[..*start].iter().any(is_subcommand));
    let meant = start.and_then(|start| foreign::command(&words[start..]));
    if error.kind() == ErrorKind::UnknownArgument
        && let Some(flag) = error.get(ContextKind::InvalidArg).map(ToString::to_string)
        && words.iter().any(|word| ["up", "server", "agent"].contains(word))
        && let Some(advice) = foreign::setting(flag.trim_start_matches('-'))
    {
        eprintln!(
            "error: unexpected argument '{flag}' found\n\n  tip: {advice} ({})",
            foreign::GUIDE
        );
        std::process::exit(error.exit_code())
    }
    if let Some((unknown, meant)) = unknown.zip(meant) {
        eprintln!("error: unrecognized subcommand '{unknown}'\n\n  tip: use 'skiff {meant}'");
        std::process::exit(error.exit_code())
    }
    let _ = error.print();
    if error.use_stderr()
        && args.first().is_some_and(|first| first != "exec")
        && skiff_runtime::cli::is_runtime_command(&args)
    {
        eprintln!(
            "\nThese are arguments of the OCI runtime, `skiff oci`. Give a container engine the `skiff-oci` binary or a hard \
             link of that name: a symlink loses its name when the engine resolves it."
        );
    }
    std::process::exit(error.exit_code())
}

/// Adds a cluster's name to the commands that an error advises, which would otherwise stop or reset the unnamed cluster. Works on the text,
/// because most such errors come from crates and processes that know no cluster names.
fn address_remedies(error: &anyhow::Error, skiff: &str) -> anyhow::Error {
    let address = |text: String, verb| text.replace(&format!("`skiff {verb}"), &format!("`{skiff} {verb}"));
    anyhow::Error::msg(
        ["down", "server", "volume"]
            .into_iter()
            .fold(output::error_chain(error), address),
    )
}

/// Prints the whole chain of an error once, here where it is handled.
fn failed(error: &anyhow::Error) -> ExitCode {
    eprintln!("skiff: {}", output::error_chain(error));
    ExitCode::FAILURE
}

/// Ends a command that chooses its own exit code.
fn conclude(result: Result<i32>) -> ExitCode {
    match result {
        Ok(code) => exit_code(code),
        Err(error) => failed(&error),
    }
}

fn exit_code(code: i32) -> ExitCode {
    ExitCode::from(u8::try_from(code).unwrap_or(1))
}
