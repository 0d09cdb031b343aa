//! `skiff with`: a throw-away cluster for one command.
//!
//! A keeper process in a session of its own starts the cluster, and removes it when the keeper's standard
//! input closes. The cluster is therefore also removed if `skiff with` and its process group are killed.

pub(super) mod diagnostics;

use std::{
    fs::{self, File},
    io,
    os::unix::fs::DirBuilderExt as _,
    process::Stdio,
};

use anyhow::{Context as _, Result, ensure};
use rustix::process::{Pid, Signal, getpgrp, kill_process};
use skiff_support::remedy;
use tokio::{io::AsyncReadExt as _, process::Command};

use super::{down, exec};
use crate::{
    args::WithArgs,
    choice::Selectors,
    executor::{self, Signals},
    paths::{Paths, named},
    process,
    settings::{self, CONFIG_VARIABLE, GivenSettings, Source},
    teardown::PurgeArgs,
};

/// How long the purge waits for another command that holds the cluster's lock.
const LOCK_TIMEOUT: std::time::Duration = std::time::Duration::from_secs(10);

/// The variable that tells the processes of a cluster that `skiff with` will delete it.
pub const TEMPORARY_VARIABLE: &str = "SKIFF_TEMPORARY";

/// Runs the command, removes the cluster, and returns the command's exit code. `base` has the directories of
/// the unnamed cluster.
pub fn run(base: &Paths, selectors: &Selectors, args: &WithArgs, given: &GivenSettings) -> Result<i32> {
    let name_source = selectors.name.as_ref().map(|name| name.source);
    let run_dir_source = selectors.run_dir.as_ref().map(|dir| dir.source);
    ensure!(
        ![name_source, run_dir_source].contains(&Some(Source::Flag)),
        "`skiff with` creates and deletes a cluster of its own: leave out --name and --run-dir"
    );
    let name = format!("with-{:08x}", rand::random::<u32>());
    let paths = base.named(&name, None)?;
    let mut keeper = Command::new(process::own_program());
    keeper
        .args(["keep", "--", &format!("--timeout={}", args.up.timeout)])
        .args(args.up.size.arguments())
        .args(settings::arguments(&given.alone()?.chosen, |_| true))
        .env(CONFIG_VARIABLE, "/dev/null")
        .stdin(Stdio::piped())
        .stdout(Stdio::piped());
    let mut command = Command::new(&args.command[0]);
    command
        .args(&args.command[1..])
        .env("KUBECONFIG", paths.admin_kubeconfig());
    // The cluster is selected by its directories, so that a script that uses these variables cannot reach the
    // unnamed cluster.
    for child in [&mut keeper, &mut command] {
        child
            .env("SKIFF_DATA_DIR", &paths.data)
            .env("SKIFF_RUN_DIR", &paths.run)
            .env_remove(named::VARIABLE);
    }

    executor::runtime()?.block_on(async {
        let mut signals = Signals::listen()?;
        let mut keeper = keeper.spawn().context("start the cluster's keeper")?;
        let mut ready = keeper.stdout.take().context("read from the cluster's keeper")?;
        let code = tokio::select! {
            signal = signals.next() => 128 + signal.as_raw(),
            read = ready.read_u8() => match read {
                Ok(_) => supervise(command, &mut signals, &paths).await?,
                // `skiff up` has printed the reason.
                Err(_) => 1,
            },
        };
        // Waiting closes the keeper's standard input.
        let is_removed = keeper.wait().await?.success();
        ensure!(
            is_removed || code != 0,
            "the temporary cluster was not removed: {} deletes it, with its volumes",
            remedy!("down --purge --yes").via(&paths.program())
        );
        Ok(code)
    })
}

/// Runs the command and passes signals on. Prints diagnostics if it fails, unless the user interrupted it.
async fn supervise(mut command: Command, signals: &mut Signals, paths: &Paths) -> Result<i32> {
    let mut child = match command.spawn() {
        Ok(child) => child,
        Err(error) => return Ok(exec::report_not_started(command.as_std().get_program(), &error)),
    };
    let status = loop {
        let signal = tokio::select! {
            status = child.wait() => break status?,
            signal = signals.next() => signal,
        };
        // A terminal sends Ctrl-C to the command too, and a second SIGINT would cut the command's clean-up
        // short.
        if let Some(pid) = child.id().and_then(|pid| Pid::from_raw(pid.cast_signed()))
            && !(signal == Signal::INT && is_in_foreground())
        {
            // The signal fails if the command has exited, which the next wait reports.
            let _ = kill_process(pid, signal);
        }
    };
    let code = process::exit_code(status);
    if ![0, 128 + Signal::INT.as_raw()].contains(&code) {
        eprintln!("skiff: the command exited with {code}; the state of its cluster follows");
        diagnostics::print(paths).await;
    }
    Ok(code)
}

fn is_in_foreground() -> bool {
    File::open("/dev/tty").is_ok_and(|terminal| rustix::termios::tcgetpgrp(terminal) == Ok(getpgrp()))
}

/// The keeper: runs `skiff up OPTIONS`, writes a line, waits for the end of standard input, and purges the
/// cluster.
pub fn keep(paths: &Paths, options: &[String]) -> Result<()> {
    // The call fails only in a group leader, which a new child is not.
    let _ = nix::unistd::setsid();
    // A CI runner that cancels a job signals all of its processes.
    nix::sys::signal::SigSet::from_iter([nix::sys::signal::SIGTERM, nix::sys::signal::SIGINT])
        .thread_block()?;
    // The data directory must be new, so that no other cluster is ever purged.
    let parent = paths.data.parent().unwrap_or(&paths.data);
    let created = crate::paths::create_private_dir(parent);
    let created = created.and_then(|()| fs::DirBuilder::new().mode(0o700).create(&paths.data));
    created.with_context(|| format!("create {:?}", paths.data))?;
    // `skiff up` runs in a child, because `down` needs this process to have no threads.
    let started = std::process::Command::new(process::own_program())
        .arg("--data-dir")
        .arg(named::base(&paths.data).context("the cluster has no name")?)
        .arg("--name")
        .args(paths.data.file_name())
        .arg("--run-dir")
        .arg(&paths.run)
        .arg("up")
        .args(options)
        .env(TEMPORARY_VARIABLE, "1")
        .stdin(Stdio::null())
        .stdout(Stdio::null())
        .status();
    let is_up = started.as_ref().is_ok_and(|status| status.success());
    if is_up {
        crate::output::say!("ready");
    }
    nix::unistd::dup2_stdout(File::create("/dev/null")?)?;
    if is_up {
        // An error ends the input too: the command that owns the cluster is gone.
        let _ = io::copy(&mut io::stdin(), &mut io::sink());
    }
    purge_nested(paths);
    // A command that was left behind with the cluster's lock only delays the end of a temporary cluster.
    let _lock = File::open(&paths.data).and_then(|dir| crate::process::lock(dir, LOCK_TIMEOUT));
    let purge = PurgeArgs {
        purge: true,
        yes: true,
    };
    down::run(paths, &purge)?;
    started.map(drop).context("run `skiff up`")
}

/// Purges the named clusters that the command has created, as with `kind create`. The command's base
/// directory is this cluster's data directory, so nothing would list them afterwards.
fn purge_nested(paths: &Paths) {
    for name in named::names(&paths.data) {
        let purged = std::process::Command::new(process::own_program())
            .args(["down", "--purge", "--yes", "--name", &name])
            .stdin(Stdio::null())
            .status();
        if !purged.is_ok_and(|status| status.success()) {
            let data = named::data_dir(&paths.data, &name);
            eprintln!("skiff: warning: the cluster in {data:?} was not removed");
        }
    }
}
