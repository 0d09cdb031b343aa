//! `skiff oci`: the settings of `config.json`.

pub mod devices;
pub mod hooks;
pub mod namespaces;
pub mod process;
pub mod refusals;

use anyhow::ensure;
use serde_json::Value;

use crate::{
    oci::{bundle, ok, output},
    world::World,
};

fn run(world: &World, script: &str, edit: impl FnOnce(&mut Value)) -> anyhow::Result<String> {
    let path = bundle(world, &["sh", "-c", script], edit)?;
    ok(&mut world.oci(&["run", "--bundle", &path, "a"]))
}

/// Runs a container that must be rejected, and returns the error.
fn refused(world: &World, edit: impl FnOnce(&mut Value)) -> anyhow::Result<String> {
    let path = bundle(world, &["true"], edit)?;
    let done = output(&mut world.oci(&["run", "--bundle", &path, "a"]))?;
    ensure!(!done.status.success(), "not refused");
    ensure!(
        ok(&mut world.oci(&["list", "-q"]))?.is_empty(),
        "something is left of it"
    );
    Ok(String::from_utf8_lossy(&done.stderr).into_owned())
}
