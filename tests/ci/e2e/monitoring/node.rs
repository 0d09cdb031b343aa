//! A node's usage figures, and who may read them.

use std::{fs, process::Command};

use anyhow::{Context as _, Result, ensure};
use base64::{Engine as _, prelude::BASE64_STANDARD};
use jiff::Timestamp;
use serde_json::{Value, json};
use skiff_tests::{Cluster, Namespace, User, eventually, need, pod, run, shell_pod};

use crate::{has, same};

skiff_tests::cases! {
    own: a_node_reports_usage_to_those_who_may_read_it;
}

const HELD_BYTES: u64 = 16 << 20;

fn a_node_reports_usage_to_those_who_may_read_it(user: User) -> Result<()> {
    let cluster = Cluster::start_with(user, "--node-name=n1 --kubelet-address=127.0.0.1")?;
    let ns = cluster.namespace()?;
    let outcome = usage(&ns)
        .and_then(|()| terminations(&ns))
        .and_then(|()| access(&ns));
    outcome.with_context(|| cluster.last_words())
}

fn usage(ns: &Namespace<'_>) -> Result<()> {
    let image = ns.cluster().image("v1")?;
    let container =
        |name, script: &str| json!({"name": name, "image": image, "command": ["sh", "-c", script]});
    // All the work is in children that are gone before the next sample.
    let mut busy = container("busy", "while :; do /bin/busybox true; done");
    busy["resources"] = json!({"limits": {"cpu": "200m", "memory": "64Mi"}});
    let hold =
        format!("x=$(head -c {HELD_BYTES} /dev/zero | tr '\\0' x); touch /tmp/full; sleep 1000 & wait");
    let mut idle = container("idle", &hold);
    let is_full = json!({"command": ["test", "-e", "/tmp/full"]});
    idle["startupProbe"] = json!({"exec": is_full, "periodSeconds": 1, "failureThreshold": 60});
    ns.apply(&[pod(
        "load",
        json!({"terminationGracePeriodSeconds": 0, "containers": [busy, idle]}),
    )])?;
    ns.wait_ready("load")?;

    let get = |path: &str| ns.cluster().get_raw(&format!("/api/v1/nodes/n1/proxy/{path}"));
    let summary = || Ok::<Value, anyhow::Error>(serde_json::from_str(&get("stats/summary")?)?);
    let number = |summary: &Value, path: &str| {
        let found = summary.pointer(path).and_then(Value::as_u64);
        found.with_context(|| format!("{path} is missing in {summary:#}"))
    };
    let first = summary()?;
    same(&first["pods"][0]["podRef"]["name"], &json!("load"))?;
    for (path, plausible) in [
        ("/node/cpu/usageNanoCores", 1..u64::MAX),
        ("/node/memory/workingSetBytes", HELD_BYTES..u64::MAX),
        ("/node/fs/availableBytes", 1..u64::MAX),
        ("/pods/0/memory/workingSetBytes", HELD_BYTES..8 * HELD_BYTES),
        ("/pods/0/network/rxBytes", 0..1 << 20),
        ("/pods/0/ephemeral-storage/usedBytes", 1..HELD_BYTES),
        ("/pods/0/containers/0/cpu/usageNanoCores", 0..2_500_000_000),
        ("/pods/0/containers/0/memory/workingSetBytes", 1..HELD_BYTES),
        ("/pods/0/containers/1/memory/rssBytes", HELD_BYTES..8 * HELD_BYTES),
    ] {
        ensure!(
            plausible.contains(&number(&first, path)?),
            "{path} is not in {plausible:?}: {first:#}"
        );
    }

    // The CPU time of an exec counts for its container, and stays after its end.
    let idle_cpu = "/pods/0/containers/1/cpu/usageCoreNanoSeconds";
    let spin = "until [ -e /tmp/stop ]; do :; done";
    let exec = ns.kubectl_in_background(["exec", "load", "-c", "idle", "--", "sh", "-c", spin])?;
    let during = eventually("CPU usage of both containers", || {
        let now = summary()?;
        ensure!(
            number(&now, "/pods/0/containers/0/cpu/usageNanoCores")? > 0,
            "{now:#}"
        );
        ensure!(
            number(&now, idle_cpu)? > number(&first, idle_cpu)? + 50_000_000,
            "{now:#}"
        );
        number(&now, idle_cpu)
    });
    ns.kubectl("exec load -c idle -- touch /tmp/stop").succeeds()?;
    same(exec.end()?.0, 0)?;
    let ended = Timestamp::now();
    let after = eventually("a later sample", || {
        let now = summary()?;
        ensure!(serde_json::from_value::<Timestamp>(now["node"]["cpu"]["time"].clone())? > ended);
        number(&now, idle_cpu)
    })?;
    ensure!(after >= during?, "the CPU time went back to {after}");

    let cadvisor = get("metrics/cadvisor")?;
    has(
        &cadvisor,
        &[
            r#"container_spec_cpu_quota{container="busy""#,
            r#"pod="load",interface="eth0"} "#,
        ],
    )?;
    let condition = r#"jsonpath={.status.conditions[?(@.type=="CgroupLimits")].status}"#;
    if ns.kubectl(["get", "node", "n1", "-o", condition]).succeeds()? == "True" {
        has(
            &cadvisor,
            &[r#"container_cpu_cfs_throttled_periods_total{container="busy""#],
        )?;
    }
    ns.kubectl("delete pod load --wait=false").succeeds().map(drop)
}

fn terminations(ns: &Namespace<'_>) -> Result<()> {
    ns.apply(&[shell_pod("fails", &ns.cluster().image("v1")?, "exit 42")])?;
    eventually("the count", || {
        let count = r#"kubelet_terminated_containers_total{container_type="container",exit_code="42",reason="Error"} 1"#;
        has(&ns.cluster().get_raw("/api/v1/nodes/n1/proxy/metrics")?, &[count])
    })
}

fn access(ns: &Namespace<'_>) -> Result<()> {
    let nodes = "--resource-name=n1 --resource-name=n1:10250 --resource-name=https:n1:1";
    let mut bearers = Vec::new();
    for name in ["metrics", "stats", "proxy"] {
        let account = format!("{}:{name}", ns.name());
        ns.kubectl(["create", "serviceaccount", name]).succeeds()?;
        let rule = format!("--verb=get --resource=nodes/{name}");
        ns.kubectl(format!("create clusterrole {name} {rule} {nodes}"))
            .succeeds()?;
        ns.kubectl(format!(
            "create clusterrolebinding {name} --clusterrole={name} --serviceaccount={account}"
        ))
        .succeeds()?;
        bearers.push(format!(
            "--oauth2-bearer {}",
            ns.kubectl(["create", "token", name]).succeeds()?
        ));
    }
    let for_others = format!(
        "--oauth2-bearer {}",
        ns.kubectl("create token metrics --audience=vault").succeeds()?
    );
    let home = ns.cluster().home();
    let certificate = |name: &str, pem: &[u8]| {
        fs::write(home.join(name), pem).map(|()| format!("--cert {}", home.join(name).display()))
    };
    let mut pem = Vec::new();
    for part in ["certificate", "key"] {
        let data = ns.kubectl(format!(
            "config view --raw -o jsonpath={{.users[0].user.client-{part}-data}}"
        ));
        pem.extend(BASE64_STANDARD.decode(data.succeeds()?)?);
    }
    let admin = certificate("admin.pem", &pem)?;
    let key = rcgen::KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256)?;
    let mut params = rcgen::CertificateParams::default();
    params
        .distinguished_name
        .push(rcgen::DnType::OrganizationName, "system:masters");
    let foreign = certificate(
        "foreign.pem",
        (params.self_signed(&key)?.pem() + &key.serialize_pem()).as_bytes(),
    )?;

    let curl = need("curl")?;
    let port = ns
        .kubectl("get node n1 -o jsonpath={.status.daemonEndpoints.kubeletEndpoint.Port}")
        .succeeds()?;
    let metrics = &*bearers[0];
    let stats = &*bearers[1];
    for (options, path, expected) in [
        ("", "healthz", "401"),
        ("--oauth2-bearer nonsense", "metrics", "401"),
        (&for_others, "metrics", "401"),
        // The handshake fails.
        (&foreign, "metrics", "000"),
        (metrics, "metrics", "skiff_pods|200"),
        (metrics, "metrics/resource", "node_cpu_usage_seconds_total|200"),
        (metrics, "stats/summary", "subresource=stats|403"),
        (stats, "metrics/cadvisor", "subresource=metrics|403"),
        (
            stats,
            "stats/summary?only_cpu_and_memory=true",
            "usageNanoCores|200",
        ),
        (metrics, "healthz", "subresource=healthz|403"),
        (&admin, "healthz", "ok|200"),
        (&admin, "pods", "404"),
        (&admin, "exec/default/load/idle?command=id", "404"),
        (&format!("{admin} -X POST"), "metrics", "405"),
    ] {
        let mut command = Command::new(&curl);
        command.args(["-sk", "--noproxy", "*", "--max-time", "30", "-w", "%{http_code}"]);
        command
            .args(options.split_whitespace())
            .arg(format!("https://127.0.0.1:{port}/{path}"));
        let answer = run(&mut command)?.stdout;
        let (text, code) = expected.split_once('|').unwrap_or(("", expected));
        ensure!(
            answer.contains(text) && answer.ends_with(code),
            "/{path}: expected {expected}, not {answer}"
        );
    }

    let reader = format!("--as=system:serviceaccount:{}:proxy", ns.name());
    for (node, path, text) in [
        ("n1", "ingress", "routes"),
        ("n1:10250", "stats/summary", "nodeName"),
        ("https:n1:1", "metrics/cadvisor", "machine_memory_bytes"),
    ] {
        let url = format!("/api/v1/nodes/{node}/proxy/{path}");
        has(&ns.kubectl(["get", "--raw", &url, &reader]).succeeds()?, &[text])?;
    }
    Ok(())
}
