//! The `skiff` command line: parse, wire, serve, drain. `commands` has one module per command; [`main`] is the table of contents.

mod cli;
mod cluster;
mod commands;
mod config;
mod https;
mod join;
mod kubeconfig;
mod local_server;
mod monitor;
mod output;
mod paths;
mod progress;
mod ranges;
mod server_address;
mod store_origin;
mod text_file;
mod virtual_ip;

use std::process::ExitCode;

use clap::CommandFactory;

use cli::{Cli, Command, ServerAction};
use commands::{
    agent, backup, check, down, image, install, kubectl, manual, members, server, services, snapshot, status,
    token, up, volume,
};
use monitor::process;

fn main() -> ExitCode {
    // The monitor blocks the signals that it reads, and its children inherit the signal mask.
    let _ = nix::sys::signal::SigSet::empty().thread_set_mask();
    skiff_runtime::spawner::serve_if_launched();
    // The OCI runtime has a command line of its own and starts containers: nothing may come before it.
    if let Some(args) = oci_arguments() {
        return exit_code(skiff_runtime::cli::main(&args));
    }
    skiff_sys::names::disable_nss_modules();
    skiff_control::set_commit(env!("SKIFF_COMMIT"));
    let invocation = match config::parse(std::env::args_os().collect()) {
        Ok(invocation) => invocation,
        Err(config::Error::Usage(error)) => exit_with_usage(&error),
        Err(config::Error::File(error)) => return failed(&error),
    };
    let cli = &invocation.cli;
    let paths = match paths::Paths::resolve(cli.data_dir.clone(), cli.run_dir.clone()) {
        Ok(paths) => paths,
        Err(error) => return failed(&error),
    };
    if matches!(
        cli.command,
        Command::Up(_)
            | Command::Down(_)
            | Command::Install(_)
            | Command::Uninstall(_)
            | Command::Status(_)
            | Command::Server(_)
            | Command::Agent(_)
    ) && let Err(error) = process::check_records(&paths.run)
    {
        return failed(&error);
    }
    if !matches!(
        cli.command,
        Command::Check(_) | Command::Completion { .. } | Command::Manual { .. }
    ) && let Err(error) = paths.check_pair()
    {
        return failed(&error);
    }
    let result = match &cli.command {
        Command::Up(args) => up::run(&paths, args),
        Command::Down(args) => down::run(&paths, args),
        Command::Status(args) => status::run(&paths, args),
        Command::Services(args) => services::run(&paths, args),
        Command::Dashboard(args) => commands::dashboard::run(&paths, args),
        Command::Check(args) => check::run(&paths, args),
        Command::SupportBundle { file } => commands::support_bundle::run(&paths, file),
        Command::Server(command) => match &command.action {
            None => server::run(&paths, command),
            Some(ServerAction::List(args)) => members::list(&paths, args),
            Some(ServerAction::Remove { id }) => members::remove(&paths, *id),
            Some(ServerAction::Reset { yes }) => commands::reset::run(&paths, *yes),
            Some(ServerAction::RotateSecretsKey) => members::rotate_secrets_key(&paths),
            Some(ServerAction::RotateKeys { finish, force }) => members::rotate_keys(&paths, *finish, *force),
            Some(ServerAction::RevokeNode { node }) => members::revoke_node(&paths, node),
        },
        // From here on single-threaded until the agent is in its namespaces.
        Command::Agent(args) => {
            return agent::run(&paths, args, invocation.server_port).map_or_else(|e| failed(&e), exit_code);
        }
        Command::Kubeconfig(args) => kubeconfig::run(&paths, args),
        Command::Install(command) => install::install(&paths, command, &invocation),
        Command::Uninstall(args) => install::uninstall(&paths, args),
        Command::Kubectl { args } => kubectl::run(&paths, args),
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
        Command::Image(args) => image::run(&paths, args),
        Command::Volume(args) => volume::run(&paths, args),
        Command::Oci { .. } => unreachable!("taken before parsing"),
        Command::Completion { shell } => {
            let mut script = Vec::new();
            clap_complete::generate(*shell, &mut Cli::command(), "skiff", &mut script);
            output::write(format_args!("{}", String::from_utf8_lossy(&script)));
            Ok(())
        }
        Command::Monitor(args) => monitor::run(&paths, args),
    };
    match result.and_then(|()| output::finish()) {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => failed(&error),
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
    let _ = error.print();
    let args: Vec<_> = std::env::args_os().skip(1).collect();
    if error.use_stderr() && skiff_runtime::cli::is_runtime_command(&args) {
        eprintln!(
            "\nThese are arguments of the OCI runtime, `skiff oci`. Give a container engine the `skiff-oci` binary or a hard \
             link of that name: a symlink loses its name when the engine resolves it."
        );
    }
    std::process::exit(error.exit_code())
}

/// Prints the whole chain of an error once, here where it is handled.
fn failed(error: &anyhow::Error) -> ExitCode {
    eprintln!("skiff: {}", output::error_chain(error));
    ExitCode::FAILURE
}

fn exit_code(code: i32) -> ExitCode {
    ExitCode::from(u8::try_from(code).unwrap_or(1))
}
