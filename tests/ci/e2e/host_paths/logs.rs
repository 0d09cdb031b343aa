//! A real log collector, with the mounts of Fluent Bit's chart.

use std::{fs, path::Path};

use anyhow::{Context as _, Result, ensure};
use serde_json::{Value, json};
use skiff_tests::{ImageArchive, User, eventually, shell_pod};

use super::{in_pod, on_host, on_own_machine};
use crate::same;

skiff_tests::cases! {
    ordinary: syslog_ng_ships_every_line_of_two_nodes_across_rotation;
}

/// Lines of 4 KiB in one burst. Each burst fills a log file once.
const BURST: usize = 2600;

/// Writes the start of each line to a file with the name of its link, and keeps its positions in `/var/log`.
const CONFIG: &str = r#"@version: current
log {
    source { wildcard-file(base-dir("/var/log/containers") filename-pattern("app-*.log") flags(no-parse) follow-freq(0.1)); };
    destination { file("/out/$(basename ${FILE_NAME})" template("$(substr \"${MESSAGE}\" 31 15)\n")); };
    flags(flow-control);
};
"#;

fn collector() -> Value {
    let host_path = |name, path, kind| json!({"name": name, "hostPath": {"path": path, "type": kind}});
    let mount = |name, path, read_only| json!({"name": name, "mountPath": path, "readOnly": read_only});
    let args = "-F -e --no-caps -f /config/conf -R /var/log/positions -p /pid -c /control";
    let container = json!({
        "name": "main", "image": "localhost/syslog-ng:v1", "args": args.split(' ').collect::<Vec<_>>(),
        "volumeMounts": [
            mount("log", "/var/log", false), mount("docker", "/var/lib/docker/containers", true), mount("id", "/etc/machine-id", true),
            mount("config", "/config", true), mount("out", "/out", false),
        ],
    });
    let volumes = [
        host_path("log", "/var/log", ""),
        host_path("docker", "/var/lib/docker/containers", ""),
        host_path("id", "/etc/machine-id", "File"),
        json!({"name": "config", "configMap": {"name": "config"}}),
        host_path("out", "/var/lib/out", "Directory"),
    ];
    let labels = json!({"app": "collector"});
    json!({
        "apiVersion": "apps/v1", "kind": "DaemonSet", "metadata": {"name": "collector"},
        "spec": {
            "selector": {"matchLabels": labels},
            "template": {"metadata": {"labels": labels}, "spec": {"containers": [container], "volumes": volumes}},
        },
    })
}

fn syslog_ng_ships_every_line_of_two_nodes_across_rotation(user: User) -> Result<()> {
    let script = Path::new(env!("CARGO_MANIFEST_DIR")).join("e2e/host_paths/syslog-ng-image.sh");
    let image = ImageArchive::build(&script, &[])?;
    on_own_machine(user, "--nodes 2", |host| {
        on_host("mkdir -m 777 /var/lib/out; mkdir -m 710 /var/lib/docker")?;
        image.import(host, "localhost/syslog-ng:v1")?;
        let ns = host.namespace()?;
        let config = json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": "config"}, "data": {"conf": CONFIG}});
        ns.apply(&[config, collector()])?;
        ns.kubectl("rollout status daemonset/collector").succeeds()?;
        for node in 1..=2 {
            let name = format!("app-{node}");
            let mut pod = shell_pod(
                &name,
                &host.image("v1")?,
                "echo 000000; trap exit TERM; sleep 1000 & wait",
            );
            pod["spec"]["nodeName"] = format!("node-{node}").into();
            ns.apply(&[pod])?;
            let pod = ns.wait_ready(&name)?;
            let id = skiff_tests::container_status(&pod, "main")
                .and_then(|status| status.container_id.as_ref()?.strip_prefix("skiff://"));
            let shipped = format!(
                "/var/lib/out/{name}_{}_main-{}.log",
                ns.name(),
                id.context("an ID")?
            );
            let has_arrived = |last: usize| {
                let expected: String = (0..=last).map(|line| format!("stdout F {line:06}\n")).collect();
                eventually("every line, once and in order", || {
                    let found = fs::read_to_string(&shipped)?;
                    ensure!(
                        found == expected,
                        "{} lines after line {last}",
                        found.lines().count()
                    );
                    Ok(())
                })
            };
            has_arrived(0)?;
            for last in [BURST, 2 * BURST] {
                let first = last - BURST + 1;
                in_pod(
                    &ns,
                    &name,
                    &format!("printf '%06d%4090s\\n' $(seq {first} {last} | sed 's/$/ x/') >/proc/1/fd/1"),
                )?;
                has_arrived(last)?;
            }
        }
        let count = |name| {
            on_host(&format!(
                "find {} -name '{name}' 2>/dev/null | wc -l",
                host.data_dir().display()
            ))
        };
        same(&*count("0.log.2")?, "2\n")?;
        ns.kubectl("delete pod app-1 app-2").succeeds()?;
        eventually("the removal of the links", || same(&*count("app-*.log")?, "0\n"))
    })
}
