//! Settings that cannot be honoured.

use std::fs;

use anyhow::ensure;
use serde_json::{Value, json};

use super::refused;
use crate::{
    Outcome, Test,
    oci::{bundle, output},
    world::World,
};

pub const TESTS: &[Test] = &[
    ("oci_limits_without_their_controller_are_refused", controllers),
    (
        "oci_configuration_that_cannot_be_kept_is_refused",
        refused_configurations,
    ),
];

fn controllers(world: &World) -> Outcome {
    let is_v2 = skiff_runtime::cgroups_available().version == skiff_runtime::Version::V2;
    // Not on v1, and not without cgroups.
    if !is_v2 {
        let text = refused(world, |v| {
            v["linux"]["resources"] = json!({"unified": {"memory.high": "1000000"}});
        })?;
        if skiff_runtime::cgroups_available().version == skiff_runtime::Version::None {
            // No limit is ignored silently.
            let text = refused(world, |v| {
                v["linux"]["resources"] = json!({"memory": {"limit": 100_000_000}});
            })?;
            ensure!(text.contains("rootless needs no limits"), "{text}");
        }
        ensure!(text.contains("unified") || text.contains("cgroups"), "{text}");
    }
    let there = |name: &str| {
        if is_v2 {
            let controllers = fs::read_to_string("/sys/fs/cgroup/cgroup.controllers").unwrap_or_default();
            return controllers.split_whitespace().any(|there| there == name);
        }
        fs::read_to_string("/proc/self/mountinfo")
            .unwrap_or_default()
            .lines()
            .any(|line| line.contains("- cgroup ") && line.contains(name))
    };
    for (name, resources) in [
        ("net_cls", json!({"network": {"classID": 1_048_577}})),
        (
            "net_prio",
            json!({"network": {"priorities": [{"name": "lo", "priority": 2}]}}),
        ),
        ("rdma", json!({"rdma": {"mlx5_1": {"hcaHandles": 3}}})),
        (
            "hugetlb",
            json!({"hugepageLimits": [{"pageSize": "2MB", "limit": 4_194_304}]}),
        ),
    ] {
        if is_v2 && name.starts_with("net_") {
            // v2 has no equivalent.
            let path = bundle(world, &["true"], |v| v["linux"]["resources"] = resources)?;
            let done = output(&mut world.oci(&["--debug", "run", "--bundle", &path, "a"]))?;
            let told = String::from_utf8_lossy(&done.stderr);
            ensure!(
                done.status.success() && told.contains("ignored: network"),
                "{told}"
            );
        } else if !there(name) {
            refused(world, |v| v["linux"]["resources"] = resources)?;
        }
    }
    Ok(None)
}

fn refused_configurations(world: &World) -> Outcome {
    type Edit = fn(&mut Value);
    let cases: &[(&str, Edit)] = &[
        ("intelRdt", |v| v["linux"]["intelRdt"] = json!({"closID": "x"})),
        ("vm is not supported", |v| {
            v["vm"] = json!({"kernel": {"path": "/x"}})
        }),
        ("selinux", |v| v["process"]["selinuxLabel"] = "a:b:c:s0".into()),
        ("apparmor", |v| v["process"]["apparmorProfile"] = "nope".into()),
        ("ociVersion", |v| v["ociVersion"] = "3.1.0".into()),
        ("invalid rootfs", |v| v["root"]["path"] = "nowhere".into()),
        ("Cwd", |v| v["process"]["cwd"] = "x".into()),
        ("cgroup path", |v| v["linux"]["cgroupsPath"] = "/".into()),
        ("cgroup path", |v| v["linux"]["cgroupsPath"] = "/a/../..".into()),
        ("SCMP_ACT_NOTIFY", |v| {
            v["linux"]["seccomp"] = json!({"defaultAction": "SCMP_ACT_NOTIFY", "listenerPath": "/x"});
        }),
    ];
    for (word, edit) in cases {
        let text = refused(world, edit)?;
        ensure!(
            text.to_lowercase().contains(&word.to_lowercase()),
            "{word}: {text}"
        );
    }
    Ok(None)
}
