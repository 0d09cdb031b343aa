//! Limits of an ordinary user's pods. They need cgroup v2 and a systemd that delegates, which the machines
//! that run these tests often lack: the test asks for a guest that has both.
//!
//! Booting one takes minutes, so the test is reported as skipped unless `SKIFF_VM_DIR` names the folder of
//! `vm-run.sh`, normally `tests/release-checks/vm`. `tests/release-checks/vm/all` runs it.

use std::{fs, path::Path, process::Command};

use anyhow::{Context, Result};
use skiff_tests::{kubectl_versions, need, run};

use crate::{has, same};

skiff_tests::cases! {
    plain: an_ordinary_user_has_limits_where_systemd_delegates;
}

/// The script that runs in the guest. The test checks its output.
const SCRIPT: &str = r#"
cd "$(dirname "$0")"; mkdir -p out; exec >out/log 2>&1
export PATH=$PWD:$PATH:/usr/sbin SKIFF_DATA_DIR=$HOME/data SKIFF_RUN_DIR=/tmp/run KUBECONFIG=$HOME/data/kubeconfig
skiff check
skiff up --eviction-hard 'memory.available<600Mi'
skiff status
skiff image import layout --name example.test/hello:v1
pod() {
    kubectl apply --validate=false -f - <<POD
{"apiVersion": "v1", "kind": "Pod", "metadata": {"name": "$1"}, "spec": {"restartPolicy": "Never", "containers": [{
    "name": "main", "image": "example.test/hello:v1", "command": ["sh", "-c", "$2"],
    "resources": {"limits": {"memory": "32Mi", "cpu": "500m"}}}]}}
POD
    kubectl wait "pod/$1" --for=jsonpath="{.status.phase}=$3" --timeout=120s
    kubectl logs "$1"
}
files='cd /sys/fs/cgroup && echo limits: $(cat memory.max) $(cat cpu.max)'
pod first "$files" Succeeded
# The next agent has a scope of its own.
kill -9 "$(sed 's/.*"pid":\([0-9]*\).*/\1/' $SKIFF_RUN_DIR/agent.json)"
pod second "$files" Succeeded
pod greedy 'x=0123456789abcdef; while true; do x=$x$x; done' Failed
kubectl get pod greedy -o 'jsonpath={.status.containerStatuses[0].state.terminated.reason}'
pod resized 'sleep 1000' Running
kubectl patch pod resized --subresource resize -p '{"spec": {"containers": [{"name": "main", "resources": {
    "limits": {"memory": "64Mi", "cpu": "750m"}, "requests": {"memory": "64Mi", "cpu": "750m"}}}]}}'
kubectl wait pod/resized --for=jsonpath='{.status.containerStatuses[0].resources.limits.memory}=64Mi' --timeout=120s
kubectl exec resized -- sh -c "$files"
# This series comes only from a cgroup.
kubectl get --raw "/api/v1/nodes/$(kubectl get pod resized -o 'jsonpath={.spec.nodeName}')/proxy/metrics/cadvisor" | grep cfs_periods
# Without a limit, a pod can put the guest under memory pressure.
kubectl apply --validate=false -f - <<POD
{"apiVersion": "v1", "kind": "Pod", "metadata": {"name": "hog"}, "spec": {
    "volumes": [{"name": "m", "emptyDir": {"medium": "Memory"}}],
    "containers": [{"name": "main", "image": "example.test/hello:v1", "volumeMounts": [{"name": "m", "mountPath": "/m"}],
    "command": ["sh", "-c", "dd if=/dev/zero of=/m/f bs=1M count=680; sleep 1000"]}]}}
POD
kubectl wait pod/hog --for=jsonpath='{.status.phase}=Failed' --timeout=120s
kubectl get pod hog resized -o 'jsonpath={range .items[*]}{.metadata.name}: {.status.phase} {.status.reason}{"\n"}{end}'
skiff down --purge
find /sys/fs/cgroup -name 'kubepods*' | sed 's/^/left: /'
"#;

fn an_ordinary_user_has_limits_where_systemd_delegates() -> Result<()> {
    let Some(folder) = std::env::var_os("SKIFF_VM_DIR") else {
        skiff_test_skip::unavailable(
            "needs a guest with cgroup v2 and systemd: run tests/release-checks/vm/all",
        );
        return Ok(());
    };
    let work = tempfile::tempdir()?;
    let given = work.path().join("in");
    let taken = work.path().join("out");
    fs::create_dir(&given)?;
    let program = skiff_tests::skiff_binary();
    run(Command::new(need("strip")?)
        .arg("-o")
        .arg(given.join("skiff"))
        .arg(program))?
    .succeeds()?;
    let kubectl = match kubectl_versions().pop() {
        Some((_, path)) => path,
        None => need("kubectl")?,
    };
    fs::copy(kubectl, given.join("kubectl")).context("copy kubectl")?;
    let recipe = Path::new(env!("CARGO_MANIFEST_DIR")).join("../lib/hello-image.sh");
    run(Command::new("bash").arg(recipe).arg(&given).arg("-"))?.succeeds()?;
    fs::write(given.join("script"), SCRIPT)?;
    let output = Command::new("bash")
        .arg(Path::new(&folder).join("vm-run.sh"))
        .args(["-e", "tcg", "-m", "1500", "-t", "500", "-i"])
        .arg(&given)
        .arg("-o")
        .arg(&taken)
        .args(["--", "bash", "script"])
        .output()
        .context("run the guest")?;
    let log = fs::read_to_string(taken.join("log"))
        .with_context(|| String::from_utf8_lossy(&output.stderr).into_owned())?;
    println!("{log}");
    has(
        &log,
        &[
            "version 2, delegated to you",
            "limits of cpu, memory and pids are enforced",
            "OOMKilled",
            "limits: 67108864 75000 100000",
            "hog: Failed Evicted",
            "resized: Running",
            r#"container_cpu_cfs_periods_total{container="main""#,
        ],
    )?;
    same(log.matches("limits: 33554432 50000 100000").count(), 2)?;
    same(log.contains("left: "), false)
}
