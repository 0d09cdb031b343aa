//! Device nodes, device rules and network devices.

use anyhow::ensure;
use serde_json::{Value, json};

use super::{refused, run};
use crate::{Outcome, Test, oci::ok, world::World};

pub const TESTS: &[Test] = &[
    ("oci_devices_are_made_as_asked", devices),
    ("oci_devices_can_be_denied", device_rules),
    (
        "oci_network_devices_come_in_with_their_addresses",
        network_devices,
    ),
];

fn devices(world: &World) -> Outcome {
    let rootless = world.rootless;
    let out = run(
        world,
        "stat -c '%F %a %u %t:%T' /dev/pipe /dev/own /dev/full; echo x > /dev/own && echo written; ls -l /dev | grep -c '^l'",
        |v| {
            let mut own = json!({"path": "/dev/own", "type": "c", "major": 1, "minor": 3});
            if !rootless {
                own["fileMode"] = 0o660.into();
                own["uid"] = 5.into();
            }
            let mut default = own.clone();
            default["path"] = "/dev/full".into();
            default["minor"] = 7.into();
            v["linux"]["devices"] =
                json!([{"path": "/dev/pipe", "type": "p", "fileMode": 0o620}, own, default]);
        },
    )?;
    let lines: Vec<_> = out.lines().collect();
    ensure!(lines[0].starts_with("fifo 620 0"), "{out}");
    ensure!(
        lines[1]
            == if rootless {
                "character special file 666 65534 1:3"
            } else {
                "character special file 660 5 1:3"
            },
        "{out}"
    );
    ensure!(lines[2] == lines[1].replace("1:3", "1:7"), "{out}");
    ensure!(lines[3] == "written" && lines[4] == "5", "{out}");
    // A different file at the path is neither accepted as the device nor replaced.
    let text = refused(world, |v| {
        v["linux"]["devices"] = json!([{"path": "/etc/passwd", "type": "c", "major": 1, "minor": 3}]);
    })?;
    ensure!(text.contains("a different file"), "{text}");
    let text = refused(world, |v| {
        v["linux"]["devices"] = json!([{"path": "/dev/x", "type": "a", "major": 1, "minor": 3}]);
    })?;
    ensure!(text.contains("is valid only in cgroup device rules"), "{text}");
    Ok(None)
}

fn device_rules(world: &World) -> Outcome {
    if !skiff_runtime::cgroups_available().has("devices") {
        return Ok(Some(
            "no devices controller (v2's filter has a test of its own)".into(),
        ));
    }
    let fuse = |rules: Value| {
        move |v: &mut Value| {
            v["linux"]["devices"] = json!([{"path": "/dev/fuse", "type": "c", "major": 10, "minor": 229}]);
            v["linux"]["resources"] = json!({ "devices": rules });
        }
    };
    let script = "(: < /dev/fuse) 2>&1; : < /dev/null && echo null; (: > /dev/fuse) 2>&1; true";
    let out = run(world, script, fuse(json!([])))?;
    ensure!(
        out.matches("Operation not permitted").count() == 2 && out.contains("null"),
        "{out}"
    );
    let rule = json!([{"allow": true, "type": "c", "major": 10, "minor": 229, "access": "r"}]);
    let out = run(world, script, fuse(rule))?;
    ensure!(out.matches("Operation not permitted").count() == 1, "{out}");
    let out = run(world, script, fuse(json!([{"allow": true, "access": "rwm"}])))?;
    ensure!(!out.contains("Operation not permitted"), "{out}");
    Ok(None)
}

fn network_devices(world: &World) -> Outcome {
    if world.rootless {
        let text = refused(world, |v| v["linux"]["netDevices"] = json!({"lo": {}}))?;
        ensure!(text.contains("without a NET namespace"), "{text}");
        let text = refused(world, |v| {
            v["linux"]["netDevices"] = json!({"lo": {}});
            let namespaces = v["linux"]["namespaces"].as_array_mut().expect("namespaces");
            namespaces.push(json!({"type": "network"}));
        })?;
        ensure!(text.contains("not supported for rootless"), "{text}");
        return Ok(None);
    }
    // This network namespace stands in for the host, and takes the devices with it when the test ends.
    nix::sched::unshare(nix::sched::CloneFlags::CLONE_NEWNET)?;
    ip(&["link", "add", "given", "type", "veth", "peer", "name", "peer"])?;
    ip(&["addr", "add", "169.254.77.1/32", "dev", "given"])?;
    let address = || ip(&["addr", "show", "dev", "given"]);
    // Its name inside is taken: it stays where it is, with its address.
    let give = |name: &str| json!({"given": {"name": name}});
    let text = refused(world, |v| v["linux"]["netDevices"] = give("lo"))?;
    ensure!(text.contains("already has a network device"), "{text}");
    ensure!(address()?.contains("169.254.77.1/32"));
    // The device also stays on the host if the creation fails for another reason.
    refused(world, |v| {
        v["linux"]["netDevices"] = give("ctr0");
        v["process"]["args"] = json!(["/nope"]);
    })?;
    ensure!(address()?.contains("169.254.77.1/32"));
    refused(world, |v| v["linux"]["netDevices"] = json!({"nope0": {}}))?;
    let out = run(world, "ip addr show dev ctr0", |v| {
        v["linux"]["netDevices"] = give("ctr%d");
    })?;
    ensure!(out.contains("169.254.77.1/32") && out.contains(",UP"), "{out}");
    // A virtual device ends with the namespace it is in.
    ensure!(address().is_err());
    Ok(None)
}

fn ip(args: &[&str]) -> anyhow::Result<String> {
    ok(std::process::Command::new("/bin/busybox").arg("ip").args(args))
}
