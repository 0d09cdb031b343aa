//! Probes of real servers: gRPC health and HTTPS.

use std::{fs, os::unix::fs::PermissionsExt as _};

use anyhow::Result;
use k8s_openapi::api::core::v1::Pod;
use serde_json::{Value, json};
use skiff_tests::{Cluster, container_status, eventually, has_condition, pod, shell_pod};

use super::host;
use crate::{has, same};

skiff_tests::cases! {
    shared:
        a_grpc_server_is_asked_for_its_health,
        an_https_server_is_asked_whatever_its_certificate,
        probes_that_fail_say_what_they_got,
        a_redirect_to_another_host_passes_with_a_warning,
        only_the_readiness_probe_goes_on_while_a_pod_terminates;
}

/// A pod `p` with the test server, which listens for gRPC on 9000 and for HTTPS on 9001.
fn server(cluster: &Cluster, name: &str, probes: Value) -> Result<Value> {
    let dir = cluster.home().join("bin");
    fs::create_dir_all(&dir)?;
    let program = dir.join("skiff-test-server");
    if !program.exists() {
        // The program is copied, because the cluster's user may not be able to read the build directory. The
        // copy is renamed into place, because other tests make it too.
        let copy = tempfile::NamedTempFile::new_in(&dir)?;
        fs::copy(env!("CARGO_BIN_EXE_skiff-test-server"), copy.path())?;
        fs::set_permissions(copy.path(), fs::Permissions::from_mode(0o755))?;
        copy.persist(&program)?;
    }
    let (mut volumes, mut mounts) = host::libraries();
    volumes.push(json!({"name": "server", "hostPath": {"path": dir}}));
    mounts.push(json!({"name": "server", "mountPath": "/server", "readOnly": true}));
    let mut container = json!({
        "name": "main", "image": cluster.image("v1")?, "volumeMounts": mounts,
        "command": ["/server/skiff-test-server", "9000", "9001"],
    });
    for (name, probe) in probes.as_object().into_iter().flatten() {
        container[name] = probe.clone();
    }
    Ok(pod(
        name,
        json!({"terminationGracePeriodSeconds": 0, "volumes": volumes, "containers": [container]}),
    ))
}

fn a_grpc_server_is_asked_for_its_health(cluster: &Cluster) -> Result<()> {
    let ns = cluster.namespace()?;
    let probe = json!({"grpc": {"port": 9000, "service": "app"}, "periodSeconds": 1, "failureThreshold": 1});
    ns.apply(&[server(
        cluster,
        "p",
        json!({"startupProbe": {"tcpSocket": {"port": 9000}, "periodSeconds": 1}, "readinessProbe": probe}),
    )?])?;
    ns.wait_ready("p")?;
    ns.kubectl("exec p -- touch /tmp/sick").succeeds()?;
    ns.wait_pod("p", "not to be ready", |pod| {
        container_status(pod, "main").is_some_and(|status| !status.ready)
    })?;
    eventually("the event", || {
        has(
            &ns.kubectl("get events").succeeds()?,
            &["Readiness probe failed: service unhealthy (responded with \"NOT_SERVING\")"],
        )
    })?;
    ns.kubectl("exec p -- rm /tmp/sick").succeeds()?;
    ns.wait_ready("p")?;
    Ok(())
}

fn an_https_server_is_asked_whatever_its_certificate(cluster: &Cluster) -> Result<()> {
    let ns = cluster.namespace()?;
    let get = json!({"path": "/health", "port": 9001, "scheme": "HTTPS"});
    ns.apply(&[server(
        cluster,
        "p",
        json!({
            "readinessProbe": {"httpGet": get, "periodSeconds": 1},
            "livenessProbe": {"httpGet": get, "periodSeconds": 1, "failureThreshold": 2, "initialDelaySeconds": 1},
        }),
    )?])?;
    ns.wait_ready("p")?;
    // The file disappears with the container.
    ns.kubectl("exec p -- touch /tmp/sick").succeeds()?;
    ns.wait_pod("p", "to be restarted", |pod| {
        container_status(pod, "main").is_some_and(|status| status.restart_count > 0)
    })?;
    ns.wait_ready("p")?;
    eventually("the events", || {
        has(
            &ns.kubectl("get events").succeeds()?,
            &[
                "Liveness probe failed: HTTP probe failed with statuscode: 503",
                "Container main failed liveness probe, will be restarted",
            ],
        )
    })
}

fn probes_that_fail_say_what_they_got(cluster: &Cluster) -> Result<()> {
    let ns = cluster.namespace()?;
    let with = |name: &str, probe: Value| server(cluster, name, json!({"readinessProbe": probe}));
    ns.apply(&[
        with("unknown", json!({"grpc": {"port": 9000, "service": "other"}}))?,
        with("no-tls", json!({"httpGet": {"port": 9000, "scheme": "HTTPS"}}))?,
        with(
            "missing",
            json!({"httpGet": {"port": 9001, "scheme": "HTTPS", "path": "none"}}),
        )?,
        with("closed", json!({"tcpSocket": {"port": 9002}}))?,
        with("no-grpc", json!({"grpc": {"port": 9002}}))?,
        with(
            "command",
            json!({"exec": {"command": ["sh", "-c", "echo bad news; exit 1"]}}),
        )?,
        with("no-command", json!({"exec": {"command": ["nonsense"]}}))?,
        with("no-port", json!({"tcpSocket": {"port": "web"}}))?,
        with(
            "slow",
            json!({"exec": {"command": ["sleep", "1000"]}, "timeoutSeconds": 2}),
        )?,
        with(
            "grpc-tls",
            json!({"grpc": {"port": 9000, "service": "app", "mode": "TLS"}}),
        )?,
    ])?;
    eventually("the refused handshake", || {
        let events = ns.kubectl("get events --field-selector involvedObject.name=grpc-tls");
        has(
            &events.succeeds()?,
            &["failed to connect service", "corrupt message"],
        )
    })?;
    eventually("the events", || {
        let events = ns.kubectl("get events").succeeds()?;
        has(
            &events,
            &[
                "Readiness probe failed: error: health rpc probe failed: ",
                "unknown service",
                "Readiness probe failed: Get \"https://",
                "Readiness probe failed: HTTP probe failed with statuscode: 404",
                ":9002: connect: connection refused",
                "Readiness probe failed: timeout: failed to connect service",
                "Readiness probe failed: bad news",
                "command timed out: \"sleep 1000\" timed out after 2s",
                "Readiness probe errored and resulted in unknown state: exec: \"nonsense\": executable file not found",
                "Readiness probe errored and resulted in unknown state: the container has no port named \"web\"",
            ],
        )
    })
}

fn a_redirect_to_another_host_passes_with_a_warning(cluster: &Cluster) -> Result<()> {
    let ns = cluster.namespace()?;
    let answer = r"HTTP/1.0 302 Found\r\nLocation: http://elsewhere.test/\r\nContent-Length: 5\r\n\r\nmoved";
    let script = format!(
        r#"nc -ll -p 8080 -e sh -c 'while read line && test ${{#line}} -gt 1; do :; done; printf "{answer}"'"#
    );
    let mut object = shell_pod("p", &cluster.image("v1")?, &script);
    object["spec"]["containers"][0]["readinessProbe"] =
        json!({"httpGet": {"port": 8080}, "periodSeconds": 1});
    ns.apply(&[object])?;
    ns.wait_ready("p")?;
    eventually("the event", || {
        let warning = "Readiness probe warning: Probe terminated redirects, Response body: moved";
        has(&ns.kubectl("get events").succeeds()?, &[warning])
    })
}

fn only_the_readiness_probe_goes_on_while_a_pod_terminates(cluster: &Cluster) -> Result<()> {
    let ns = cluster.namespace()?;
    let is_ready = |pod: &Pod| has_condition(pod, "Ready");
    let script = "trap 'echo draining' TERM; touch /tmp/ok; while :; do sleep 0.1; done";
    let probe = |script: &str| json!({"exec": {"command": ["sh", "-c", script]}, "periodSeconds": 1, "timeoutSeconds": 30, "failureThreshold": 1});
    let mut object = shell_pod("p", &cluster.image("v1")?, script);
    object["spec"]["containers"][0]["readinessProbe"] = probe("test -f /tmp/ok");
    object["spec"]["containers"][0]["livenessProbe"] = probe("touch /tmp/probed");
    ns.apply(&[object])?;
    ns.wait_ready("p")?;
    ns.kubectl("delete pod p --grace-period=900 --wait=false")
        .succeeds()?;
    eventually("the signal", || {
        has(&ns.kubectl("logs p").succeeds()?, &["draining"])
    })?;
    same(is_ready(&ns.get("p")?), true)?;
    ns.kubectl("exec p -- rm /tmp/ok").succeeds()?;
    ns.wait_pod("p", "not to be ready", |pod| !is_ready(pod))?;
    ns.kubectl("exec p -- rm -f /tmp/probed").succeeds()?;
    // Each change of readiness takes one period, in which a liveness probe would run too.
    ns.kubectl("exec p -- touch /tmp/ok").succeeds()?;
    ns.wait_pod("p", "to be ready again", is_ready)?;
    ns.kubectl("exec p -- rm /tmp/ok").succeeds()?;
    ns.wait_pod("p", "not to be ready", |pod| !is_ready(pod))?;
    ns.kubectl("exec p -- test ! -e /tmp/probed").succeeds()?;
    ns.kubectl("delete pod p --grace-period=1").succeeds()?;
    Ok(())
}
