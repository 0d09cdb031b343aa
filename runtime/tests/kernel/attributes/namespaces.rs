//! Time offsets, sysctls and joined namespaces.

use std::fs;

use anyhow::{Context, ensure};
use serde_json::{Value, json};

use super::{refused, run};
use crate::{
    Outcome, Test,
    oci::{bundle, detached, ok, state},
    peers::with_users,
    world::World,
};

pub const TESTS: &[Test] = &[
    ("oci_time_namespace_has_its_offsets", time),
    ("oci_sysctls_are_set_in_own_namespaces_only", sysctls),
    ("oci_namespace_of_another_kind_is_refused", wrong_namespace),
];

fn time(world: &World) -> Outcome {
    let out = run(
        world,
        "cut -d. -f1 /proc/uptime; readlink /proc/self/ns/time",
        |v| {
            let namespaces = v["linux"]["namespaces"].as_array_mut().expect("namespaces");
            namespaces.push(json!({"type": "time"}));
            v["linux"]["timeOffsets"] = json!({
                "boottime": {"secs": 864_000_000_u64, "nanosecs": 5}, "monotonic": {"secs": 100},
            });
        },
    )?;
    let mut lines = out.lines();
    let uptime: u64 = lines.next().context("a line")?.parse()?;
    ensure!(uptime > 864_000_000, "{out}");
    let own = fs::read_link("/proc/self/ns/time")?;
    ensure!(lines.next() != own.to_str(), "{out}");
    // In a user namespace too.
    let mut prepared = Ok(());
    let out = run(world, "cat /proc/self/timens_offsets", |v| {
        prepared = with_users(world, v);
        let namespaces = v["linux"]["namespaces"].as_array_mut().expect("namespaces");
        namespaces.push(json!({"type": "time"}));
        v["linux"]["timeOffsets"] = json!({"monotonic": {"secs": 100, "nanosecs": 5}});
    })?;
    prepared?;
    let monotonic: Vec<_> = out
        .lines()
        .next()
        .unwrap_or_default()
        .split_whitespace()
        .collect();
    ensure!(monotonic == ["monotonic", "100", "5"], "{out}");
    // Joined by path, it is the same one.
    let path = bundle(world, &["sleep", "1000"], |v| {
        let namespaces = v["linux"]["namespaces"].as_array_mut().expect("namespaces");
        namespaces.push(json!({"type": "time"}));
        v["linux"]["timeOffsets"] = json!({"boottime": {"secs": 864_000_000_u64}});
    })?;
    detached(&mut world.oci(&["run", "--detach", "--bundle", &path, "a"]))?;
    let out = ok(&mut world.oci(&["exec", "a", "cut", "-d.", "-f1", "/proc/uptime"]))?;
    ensure!(out.trim().parse::<u64>()? > 864_000_000, "{out}");
    let pid = state(world, "a")?["pid"].as_u64().context("a pid")?;
    let rootless = world.rootless;
    let path = bundle(world, &["cut", "-d.", "-f1", "/proc/uptime"], |v| {
        let namespaces = v["linux"]["namespaces"].as_array_mut().expect("namespaces");
        namespaces.push(json!({"type": "time", "path": format!("/proc/{pid}/ns/time")}));
        if rootless {
            for namespace in namespaces.iter_mut().filter(|n| n["type"] == "user") {
                namespace["path"] = format!("/proc/{pid}/ns/user").into();
            }
            v["linux"]["uidMappings"] = Value::Null;
            v["linux"]["gidMappings"] = Value::Null;
        }
    })?;
    let out = ok(&mut world.oci(&["run", "--bundle", &path, "b"]))?;
    ensure!(out.trim().parse::<u64>()? > 864_000_000, "{out}");
    detached(&mut world.oci(&["delete", "-f", "a"]))?;
    Ok(None)
}

fn sysctls(world: &World) -> Outcome {
    let out = run(
        world,
        "cat /proc/sys/net/ipv4/ip_unprivileged_port_start /proc/sys/kernel/shmmni /proc/sys/fs/mqueue/msg_max",
        |v| {
            let namespaces = v["linux"]["namespaces"].as_array_mut().expect("namespaces");
            if !namespaces.iter().any(|n| n["type"] == "network") {
                namespaces.push(json!({"type": "network"}));
            }
            v["linux"]["sysctl"] = json!({
                "net.ipv4.ip_unprivileged_port_start": "7", "kernel/shmmni": "99", "fs.mqueue.msg_max": "11",
            });
        },
    )?;
    ensure!(out == "7\n99\n11\n", "{out}");
    let text = refused(world, |v| v["linux"]["sysctl"] = json!({"vm.swappiness": "1"}))?;
    ensure!(text.contains("is not in a separate kernel namespace"), "{text}");
    let text = refused(world, |v| {
        v["linux"]["namespaces"]
            .as_array_mut()
            .expect("namespaces")
            .retain(|n| n["type"] != "network");
        v["linux"]["sysctl"] = json!({"net.ipv4.ip_forward": "1"});
    })?;
    ensure!(text.contains("hosts network namespace"), "{text}");
    Ok(None)
}

fn wrong_namespace(world: &World) -> Outcome {
    let text = refused(world, |v| {
        for namespace in v["linux"]["namespaces"].as_array_mut().expect("namespaces") {
            if namespace["type"] == "uts" {
                namespace["path"] = "/proc/self/ns/ipc".into();
            }
        }
    })?;
    ensure!(text.contains("is not a uts namespace"), "{text}");
    let text = refused(world, |v| {
        for namespace in v["linux"]["namespaces"].as_array_mut().expect("namespaces") {
            if namespace["type"] == "ipc" {
                namespace["path"] = "/etc/passwd".into();
            }
        }
    })?;
    ensure!(text.contains("is not a ipc namespace"), "{text}");
    let text = refused(world, |v| {
        let namespaces = v["linux"]["namespaces"].as_array_mut().expect("namespaces");
        namespaces.push(json!({"type": "ipc"}));
    })?;
    ensure!(text.contains("listed twice"), "{text}");
    Ok(None)
}
