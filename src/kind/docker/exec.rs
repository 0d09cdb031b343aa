//! `docker exec` in a node.
//!
//! This process stays on the machine and copies the streams. Its child enters the node, and that child's
//! child is the command.
//!
//! The first child stays outside the node's PID namespace, so no pod can reach it.

use std::{
    ffi::OsString,
    os::{
        fd::{AsFd as _, AsRawFd as _, BorrowedFd},
        unix::process::CommandExt as _,
    },
    path::Path,
    process::Command,
};

use anyhow::{Context as _, Result};
use nix::unistd::{Gid, Group, Uid, User, setsid};
use rustix::io::{FdFlags, fcntl_dupfd_cloexec, fcntl_setfd};

use super::{args::ExecArgs, node::Node, streams};
use crate::{
    commands::exec::report_not_started,
    kind::{child, tools::broker},
    local_nodes::machine,
};

/// The name under which skiff takes a terminal in a node, and then becomes the command.
pub const TERMINAL_HELPER: &str = "skiff-terminal";
/// Scripts use the lower numbers for redirections of their own.
const MIN_BROKER_DESCRIPTOR: i32 = 64;

/// Runs the command, and returns its exit code.
pub fn run(node: &Node, args: &ExecArgs) -> Result<i32> {
    node.check_running()?;
    let broker = broker::start(&node.cluster, node.number)?;
    let (relay, ends) = streams::open(args)?;
    let stdio = ends.each_ref().map(|end| end.as_fd());
    let keep = [stdio[0], stdio[1], stdio[2], broker.as_fd()];
    let entered = node.fork(&keep, || {
        child::redirect(stdio)?;
        for end in stdio {
            fcntl_setfd(end, FdFlags::CLOEXEC)?;
        }
        // As with Docker, a signal for the caller's process group does not end the command.
        setsid()?;
        execute(node, args, broker.as_fd())
    })?;
    drop((ends, broker));
    if args.detach {
        return Ok(0);
    }
    relay.copy_during(|| entered.wait())
}

/// Runs the command from a process that has entered the node.
fn execute(node: &Node, args: &ExecArgs, broker: BorrowedFd<'_>) -> Result<i32> {
    let words = &args.words[1..];
    let has_terminal = args.tty && !args.detach;
    let mut command = Command::new(if has_terminal {
        machine::PROGRAM.as_ref()
    } else {
        &*words[0]
    });
    command.env_clear().env("HOME", "/root");
    if has_terminal {
        command.arg0(TERMINAL_HELPER).args(words).env("TERM", "xterm");
    } else {
        command.args(&words[1..]).process_group(0);
    }
    if let Some(user) = &args.user {
        set_user(&mut command, user).with_context(|| format!("find the user {user:?}"))?;
    }
    let broker = fcntl_dupfd_cloexec(broker, MIN_BROKER_DESCRIPTOR)?;
    fcntl_setfd(&broker, FdFlags::empty())?;
    command
        .env("PATH", machine::PATH)
        .env("HOSTNAME", &node.name)
        .env(broker::VARIABLE, broker.as_raw_fd().to_string())
        .envs(args.env.iter().filter_map(|entry| variable(entry)));
    let dir = args.workdir.as_deref().unwrap_or(Path::new("/"));
    if let Err(error) = std::env::set_current_dir(dir) {
        eprintln!("Error: change to the directory {dir:?}: {error}");
        return Ok(126);
    }
    Ok(match command.status() {
        Ok(status) => crate::process::exit_code(status),
        Err(error) => report_not_started(&words[0], &error),
    })
}

/// Makes standard input the controlling terminal of a new session, and replaces this process with a command.
/// A shell's job control needs that session's leader to be in the node.
pub fn take_terminal(words: &[OsString]) -> Result<i32> {
    let (program, arguments) = words.split_first().context("no command")?;
    setsid()?;
    rustix::process::ioctl_tiocsctty(std::io::stdin()).context("take the terminal")?;
    let error = Command::new(program).args(arguments).exec();
    Ok(report_not_started(program, &error))
}

/// Reads `NAME=VALUE`. A name alone takes the caller's value, if there is one.
fn variable(entry: &str) -> Option<(&str, OsString)> {
    match entry.split_once('=') {
        Some((name, value)) => Some((name, value.into())),
        None => Some((entry, std::env::var_os(entry)?)),
    }
}

/// Gives a command the IDs and the home directory of `USER[:GROUP]`, which are numbers or names in the node.
fn set_user(command: &mut Command, text: &str) -> Result<()> {
    let (user, group) = text.split_once(':').unwrap_or((text, ""));
    let (uid, account) = match user.parse().map(Uid::from_raw) {
        Ok(uid) => (uid, User::from_uid(uid)?),
        Err(_) => {
            let account = User::from_name(user)?.context("the node has no such user")?;
            (account.uid, Some(account))
        }
    };
    let gid = match group.parse() {
        Ok(gid) => Gid::from_raw(gid),
        Err(_) if group.is_empty() => account.as_ref().map_or(Gid::from_raw(0), |account| account.gid),
        Err(_) => {
            let found = Group::from_name(group)?;
            found.context("the node has no such group")?.gid
        }
    };
    let home = account.map_or("/".into(), |account| account.dir);
    command.uid(uid.as_raw()).gid(gid.as_raw()).env("HOME", home);
    Ok(())
}
