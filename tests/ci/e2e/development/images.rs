//! Importing a rebuilt image, and pruning the replaced one.

use std::{fs, os::unix::fs::PermissionsExt as _};

use anyhow::{Context, Result};
use skiff_tests::{Host, Lan, User, eventually, run, run_with_input, shell_pod};

use crate::{has, same};

skiff_tests::cases! {
    ordinary:
        a_replaced_image_is_listed_and_pruned_once_no_pod_needs_it,
        an_image_from_an_engine_keeps_its_typed_name;
}

/// Builds an image, saves it as podman does `example/web:v1`, and returns the archive's path. Its layer is
/// unlike those of other tests, whose containers would count as its users.
fn save(host: &Host, version: &str) -> Result<String> {
    let dir = host.home().join(version).display().to_string();
    let script = concat!(env!("CARGO_MANIFEST_DIR"), "/../lib/hello-image.sh");
    host.run("bash", [script, &dir, "-", &dir])?.succeeds()?;
    let copy = format!(
        "--insecure-policy copy oci:{dir}/layout:v1 docker-archive:{dir}.tar:localhost/example/web:v1"
    );
    host.run("skopeo", copy)?.succeeds()?;
    Ok(dir + ".tar")
}

fn a_replaced_image_is_listed_and_pruned_once_no_pod_needs_it(user: User) -> Result<()> {
    let lan = Lan::new()?;
    let host = lan.host(user)?;
    host.up("").succeeds()?;
    let ns = host.namespace()?;
    let first = save(&host, "v1")?;
    let second = save(&host, "v2")?;
    run_with_input(&mut host.skiff_command("image import -")?, &fs::read(first)?)?.succeeds()?;
    let mut pods = [
        shell_pod("done", "localhost/example/web:v1", "true"),
        shell_pod("short", "example/web:v1", "true"),
    ];
    for pod in &mut pods {
        pod["spec"]["restartPolicy"] = "Never".into();
        pod["spec"]["containers"][0]["imagePullPolicy"] = "Never".into();
    }
    ns.apply(&pods)?;
    eventually("the hint", || {
        has(
            &ns.kubectl("describe pod short").succeeds()?,
            &["this node has \"localhost/example/web:v1\""],
        )
    })?;
    eventually("the exit", || {
        has(&ns.kubectl("get pod done").succeeds()?, &["Completed"])
    })?;

    host.skiff(["image", "import", &second, "--name", "first.test/a:v1"])
        .succeeds()?;
    same(
        host.skiff(["image", "import", &second]).succeeds()?.as_str(),
        "imported localhost/example/web:v1\n",
    )?;
    has(&host.skiff("image prune").succeeds()?, &["images: 0"])?;
    has(&host.skiff("image list").succeeds()?, &["(replaced)"])?;
    ns.kubectl("delete pod done").succeeds()?;
    has(&host.skiff("image prune --all").succeeds()?, &["images: 1"])?;
    same(host.skiff("image list").succeeds()?.lines().count(), 3)
}

fn an_image_from_an_engine_keeps_its_typed_name(user: User) -> Result<()> {
    let lan = Lan::new()?;
    let host = lan.host(user)?;
    let archive = save(&host, "v1")?;
    let engine = host.home().join("podman");
    let script = format!("#!/bin/sh\n[ \"$*\" = 'save -- example/web:v1' ] && cat {archive}");
    // A child writes the script, so that no fork of this process holds it open for writing (ETXTBSY).
    run_with_input(std::process::Command::new("tee").arg(&engine), script.as_bytes())?.succeeds()?;
    fs::set_permissions(engine, fs::Permissions::from_mode(0o755))?;
    let path = format!(
        "{}:{}",
        host.home().display(),
        std::env::var("PATH").context("PATH")?
    );
    let import = |name| {
        run(host
            .skiff_command(["image", "import", "--from", "podman", name])?
            .env("PATH", &path))
    };
    has(&import("unknown")?.fails(1)?, &["`podman save` wrote nothing"])?;
    import("example/web:v1")?.succeeds()?;
    host.skiff("image remove example/web:v1").succeeds().map(drop)
}
