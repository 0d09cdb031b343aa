//! `skiff oci`: the names, nesting and ownership of containers' cgroups.

use std::{fs, path::Path, process::Command};

use anyhow::{Context, ensure};
use serde_json::json;

use crate::{
    Outcome, Test,
    commands::{limit, without_cgroups},
    oci::{bundle, detached, ok, output, state},
    peers::with_users,
    world::World,
};

pub const TESTS: &[Test] = &[
    ("oci_delete_leaves_containers_below_alone", nested_cgroups),
    ("oci_shorter_period_below_a_limited_parent", shorter_period),
    ("oci_default_cgroup_is_found_by_the_id", cgroup_name),
    ("oci_cgroup_v2_belongs_to_who_may_write_there", delegated),
];

fn nested_cgroups(world: &World) -> Outcome {
    if let Some(reason) = without_cgroups() {
        return Ok(Some(reason));
    }
    let group = format!("/skiff-test-{}", std::process::id());
    let run = |id: &str, group: &str| {
        let path = bundle(world, &["sleep", "1000"], |v| {
            v["linux"]["cgroupsPath"] = group.into();
        })?;
        detached(&mut world.oci(&["run", "--detach", "--bundle", &path, id]))
    };
    run("a", &group)?;
    if skiff_runtime::cgroups_available().version == skiff_runtime::Version::V2 {
        // Only a cgroup without processes passes controllers on, so the first process moves to a leaf, as
        // systemd does.
        let leaf = format!("/sys/fs/cgroup{group}/init");
        fs::create_dir(&leaf)?;
        fs::write(
            format!("{leaf}/cgroup.procs"),
            state(world, "a")?["pid"].to_string(),
        )?;
    }
    run("b", &format!("{group}/b"))?;
    let done = output(&mut world.oci(&["delete", "--force", "a"]))?;
    let text = String::from_utf8_lossy(&done.stderr).into_owned();
    let other = state(world, "b")?["status"].clone();
    detached(&mut world.oci(&["delete", "--force", "b"]))?;
    ensure!(other == "running", "{other}");
    ensure!(
        !done.status.success() && text.contains("unable to remove container's cgroup"),
        "{text}"
    );
    // The container stays listed, and is deleted once that is possible.
    detached(&mut world.oci(&["delete", "a"]))?;
    Ok(None)
}

/// With the parent limited to half a CPU, changes 500 of 1000 ms to 3 of 10 ms: quota and period cannot be
/// written in arbitrary order.
fn shorter_period(world: &World) -> Outcome {
    if skiff_runtime::cgroups_available().version != skiff_runtime::Version::V1 {
        return Ok(Some(
            without_cgroups().unwrap_or_else(|| "cgroup v2 takes both numbers at once".into()),
        ));
    }
    let top = format!("/skiff-test-{}", std::process::id());
    for (id, cgroup, period) in [("parent", top.clone(), 100_000), ("a", top + "/a", 1_000_000)] {
        let path = bundle(world, &["sleep", "1000"], |v| {
            v["linux"]["cgroupsPath"] = cgroup.into();
            v["linux"]["resources"] = json!({
                "cpu": {"quota": period / 2, "period": period}, "devices": [{"allow": false, "access": "rwm"}],
            });
        })?;
        detached(&mut world.oci(&["run", "--detach", "--bundle", &path, id]))?;
    }
    let pid = state(world, "a")?["pid"].as_u64().context("a pid")?;
    let devices = limit(pid, "devices", "devices.list", "")?;
    ensure!(devices.contains("c 10:200 rwm"), "{devices}");
    let update = |quota| ["update", "--cpu-period", "10000", "--cpu-quota", quota, "a"];
    ensure!(!output(&mut world.oci(&update("6000")))?.status.success());
    ok(&mut world.oci(&update("3000")))?;
    for (file, value) in [("cpu.cfs_quota_us", "3000"), ("cpu.cfs_period_us", "10000")] {
        let held = limit(pid, "cpu", file, "")?;
        ensure!(held == value, "{file}: {held}");
    }
    let file = world.dir.path().join("resources.json");
    fs::write(
        &file,
        r#"{"devices":[{"allow":true,"access":"rwm"}],"pids":{"limit":9}}"#,
    )?;
    ok(world.oci(&["update", "-r"]).arg(&file).arg("a"))?;
    ensure!(limit(pid, "pids", "pids.max", "")? == "9");
    // The device rules are unchanged.
    ensure!(limit(pid, "devices", "devices.list", "")? == devices);
    detached(&mut world.oci(&["delete", "-f", "a"]))?;
    detached(&mut world.oci(&["delete", "-f", "parent"]))?;
    Ok(None)
}

fn cgroup_name(world: &World) -> Outcome {
    let available = skiff_runtime::cgroups_available();
    if let (skiff_runtime::Version::None, reason) = (available.version, available.reason) {
        return Ok(Some(reason.unwrap_or_default()));
    }
    let id = format!("found-{}", std::process::id());
    let path = bundle(world, &["sleep", "1000"], |_| ())?;
    detached(&mut world.oci(&["run", "--detach", "--bundle", &path, &id]))?;
    let pid = state(world, &id)?["pid"].as_u64().context("a pid")?;
    let member = fs::read_to_string(format!("/proc/{pid}/cgroup"))?;
    detached(&mut world.oci(&["delete", "-f", &id]))?;
    // On a hybrid host the v2 hierarchy is unused; named hierarchies belong to service managers.
    let is_hybrid = member.lines().count() > 1;
    let mut known = member
        .lines()
        .filter(|line| !(is_hybrid && line.starts_with("0::") || line.contains(":name=")));
    ensure!(
        known.all(|line| line.ends_with(&format!("-{id}.scope"))),
        "{member}"
    );
    Ok(None)
}

fn delegated(world: &World) -> Outcome {
    if world.rootless {
        return Ok(Some("an ordinary user's cgroups are the user's anyway".into()));
    }
    let view = Path::new(env!("CARGO_MANIFEST_DIR")).join("../tests/lib/cgroup-view.sh");
    let oci = |args: &[&str]| {
        let inner = world.oci(args);
        let mut command = Command::new(&view);
        command
            .arg("v2")
            .arg(inner.get_program())
            .args(inner.get_args())
            .env("SKIFF_TEST", &world.mark);
        command
    };
    if output(Command::new(&view).args(["v2", "true"]))?.status.code() == Some(77) {
        return Ok(Some("this host has no cgroup v2".into()));
    }
    for (writable, own_namespace, owner) in [(true, true, 0), (true, false, 65534), (false, true, 65534)] {
        let mut prepared = Ok(());
        let path = bundle(world, &["stat", "-c", "%u", "/sys/fs/cgroup"], |v| {
            prepared = with_users(world, v);
            let namespaces = v["linux"]["namespaces"].as_array_mut().expect("namespaces");
            namespaces.retain(|n| n["type"] != "cgroup");
            if own_namespace {
                namespaces.push(json!({"type": "cgroup"}));
            }
            let mounts = v["mounts"].as_array_mut().expect("mounts");
            mounts.retain(|mount| mount["destination"] != "/sys/fs/cgroup");
            let mut options = vec!["nosuid", "noexec", "nodev"];
            options.extend((!writable).then_some("ro"));
            mounts.push(
                json!({"destination": "/sys/fs/cgroup", "type": "cgroup", "source": "cgroup",
                "options": options}),
            );
        })?;
        prepared?;
        let out = ok(&mut oci(&["run", "--bundle", &path, "a"]))?;
        ensure!(out == format!("{owner}\n"), "{writable} {own_namespace}: {out}");
    }
    Ok(None)
}
