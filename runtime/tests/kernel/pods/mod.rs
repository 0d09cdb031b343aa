//! Spawner, supervisor and the containers of a pod.

pub mod isolation;
pub mod lifecycle;
pub mod resources;
pub mod streams;

use std::os::fd::AsFd;

use anyhow::{Context, ensure};
use serde_json::json;
use skiff_runtime::{
    spawner::Spawner,
    supervisor::{Exec, Pod},
};

use crate::world::World;

fn start(world: &World) -> anyhow::Result<(Spawner, Pod)> {
    let spawner = Spawner::start().context("start the spawner")?;
    let pod = spawner.create_pod(&world.sandbox()).context("create a pod")?;
    Ok((spawner, pod))
}

fn exec(args: &[&str], terminal: bool) -> Exec {
    let process = json!({
        "terminal": terminal, "user": {"uid": 0, "gid": 0}, "args": args, "env": ["PATH=/bin"], "cwd": "/",
    });
    Exec {
        container: "a".into(),
        process: serde_json::from_value(process).expect("a process"),
    }
}

/// Reads from a terminal or socket until `text` has come.
pub fn read_until(fd: impl AsFd, text: &str) -> anyhow::Result<String> {
    let mut all = Vec::new();
    let mut buffer = [0; 1024];
    loop {
        let mut polled = [nix::poll::PollFd::new(fd.as_fd(), nix::poll::PollFlags::POLLIN)];
        let ready = nix::poll::poll(&mut polled, 10_000_u16)?;
        let so_far = String::from_utf8_lossy(&all).into_owned();
        ensure!(ready > 0, "{text:?} never came: {so_far:?}");
        let n = nix::unistd::read(fd.as_fd(), &mut buffer).with_context(|| so_far.clone())?;
        ensure!(n > 0, "the end came before {text:?}: {so_far:?}");
        all.extend_from_slice(&buffer[..n]);
        let now = String::from_utf8_lossy(&all).into_owned();
        if now.contains(text) {
            return Ok(now);
        }
    }
}
