//! `skiff exec`: runs a command of the host in the pod network.

use std::{ffi::OsStr, io, os::unix::process::CommandExt as _, process::Command};

use anyhow::{Result, ensure};

use crate::{
    args::ExecArgs,
    paths::Paths,
    process,
    topology::{paths_of, serving_node},
};

/// The environment variable that marks the command. skiff commands that need the host's namespaces refuse to
/// run while it is set.
pub const MARKER: &str = "SKIFF_IN_EXEC";

/// Replaces this process with the command. Returns an exit code only if that cannot be executed.
pub fn run(paths: &Paths, args: &ExecArgs) -> Result<i32> {
    let node = &paths_of(paths, args.node.or(serving_node(paths)?))?;
    ensure!(
        process::is_running(&node.run, "agent"),
        "no node runs here (start one with {})",
        crate::advice::start(paths)
    );
    skiff_node_agent::host_command::enter(&node.run.join("agent"), &args.namespace)?;
    let mut command = Command::new(&args.command[0]);
    command.args(&args.command[1..]).env(MARKER, "1");
    if paths.admin_kubeconfig().exists() {
        command.env("KUBECONFIG", paths.admin_kubeconfig());
    }
    Ok(report_not_started(&args.command[0], &command.exec()))
}

/// Prints why a program did not start, and returns the exit code that a shell would.
pub fn report_not_started(program: &OsStr, error: &io::Error) -> i32 {
    eprintln!("skiff: run {program:?}: {error}");
    if error.kind() == io::ErrorKind::NotFound {
        127
    } else {
        126
    }
}
