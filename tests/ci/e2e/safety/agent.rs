//! The agent under faults of its own: hung filesystems and floods of Events. Its test of panics is
//! `fatal::tests`.

use std::{fs, path::Path, process::Command};

use anyhow::{Context as _, Result, ensure};
use k8s_openapi::api::core::v1::{Event, Pod};
use kube::api::ListParams;
use rustix::process::Signal;
use serde_json::{Value, json};
use skiff_tests::{
    Background, Cluster, Namespace, Process, Role, User, container_status, eventually, is_ready, need, run,
    shell_pod,
};

use crate::has;

skiff_tests::cases! {
    shared: similar_events_are_combined;
    root: a_hung_host_path_stops_only_the_pods_that_use_it, a_frozen_data_disk_stops_neither_the_lease_nor_probes;
    ordinary: extreme_values_in_a_pod_do_not_end_the_agent;
}

fn events(ns: &Namespace<'_>, pod: &str, reason: &str) -> Result<Vec<Event>> {
    let selector = ListParams::default().fields(&format!("involvedObject.name={pod},reason={reason}"));
    Ok(ns.cluster().block_on(ns.api::<Event>().list(&selector))?.items)
}

fn wait_event(
    ns: &Namespace<'_>,
    pod: &str,
    reason: &str,
    condition: impl Fn(&Event) -> bool,
) -> Result<Event> {
    eventually(&format!("a {reason} event of {pod}"), || {
        events(ns, pod, reason)?
            .into_iter()
            .find(&condition)
            .context("there is none")
    })
}

fn says(event: &Event, text: &str) -> bool {
    event
        .message
        .as_ref()
        .is_some_and(|message| message.contains(text))
}

fn similar_events_are_combined(cluster: &Cluster) -> Result<()> {
    let ns = cluster.namespace()?;
    let mut pod = shell_pod("sick", &cluster.image("v1")?, "sleep 1000");
    let command = ["sh", "-c", "cat /proc/sys/kernel/random/uuid; exit 1"];
    pod["spec"]["containers"][0]["readinessProbe"] =
        json!({"exec": {"command": command}, "periodSeconds": 1});
    ns.apply(&[pod])?;
    wait_event(&ns, "sick", "Unhealthy", |event| {
        says(event, "(combined from similar events): ") && event.count >= Some(3)
    })?;
    let count = events(&ns, "sick", "Unhealthy")?.len();
    ensure!(count == 10, "{count} events");
    ns.kubectl("delete pod sick").succeeds()?;
    wait_event(&ns, "sick", "Killing", |_| true).map(drop)
}

fn agent(cluster: &Cluster) -> Result<Process> {
    cluster.processes_with(Role::Agent).pop().context("the agent")
}

fn extreme_values_in_a_pod_do_not_end_the_agent(user: User) -> Result<()> {
    let cluster = Cluster::start(user)?;
    let ns = cluster.namespace()?;
    let first = agent(&cluster)?;
    let script = "trap exit TERM; touch /tmp/up; sleep 1000 & wait";
    let mut patient = shell_pod("patient", &cluster.image("v1")?, script);
    patient["spec"]["containers"][0]["livenessProbe"] = json!({"exec": {"command": ["test", "!", "-e", "/tmp/up"]},
        "periodSeconds": 1, "failureThreshold": 1, "terminationGracePeriodSeconds": i64::MAX});
    // Each variable is twice as long as the one before.
    let doubled = |n: u32| json!({"name": format!("V{}", n + 1), "value": format!("$(V{n})$(V{n})")});
    let mut doubling = shell_pod("doubling", &cluster.image("v1")?, "true");
    doubling["spec"]["containers"][0]["env"] = (0..24).map(doubled).collect();
    ns.apply(&[patient, doubling])?;
    ns.wait_pod("patient", "is stopped", |pod| {
        container_status(pod, "main").is_some_and(|main| {
            main.state
                .as_ref()
                .is_some_and(|state| state.terminated.is_some())
        })
    })?;
    wait_event(&ns, "doubling", "Failed", |event| says(event, "larger than"))?;
    ensure!(first.is_alive(), "the agent has ended");
    Ok(())
}

/// A shell script in the agent's mount namespace, whose mounts the host does not see. `$1` is `dir`.
fn in_mounts_of(agent: &Process, script: &str, dir: &Path) -> Result<Command> {
    let mut command = Command::new(need("nsenter")?);
    command
        .args([
            "--mount",
            "--target",
            &agent.pid.to_string(),
            "sh",
            "-ec",
            script,
            "sh",
        ])
        .arg(dir);
    Ok(command)
}

/// A pod that is ready while `/dev/shm/sick` does not exist.
fn probed_pod(cluster: &Cluster, name: &str) -> Result<Value> {
    let mut pod = shell_pod(name, &cluster.image("v1")?, "sleep 1000");
    let exec = json!({"command": ["test", "!", "-e", "/dev/shm/sick"]});
    pod["spec"]["containers"][0]["readinessProbe"] =
        json!({"exec": exec, "periodSeconds": 1, "timeoutSeconds": 10, "failureThreshold": 1});
    Ok(pod)
}

/// Checks that the lease is renewed, that the probe of a [`probed_pod`] runs, and that DNS learns of a new
/// Service.
fn check_node_works(ns: &Namespace<'_>, pod: &str) -> Result<()> {
    let renewed = || {
        ns.cluster()
            .kubectl("-n kube-node-lease get leases -o jsonpath={..renewTime}")
            .succeeds()
    };
    let before = renewed()?;
    ns.kubectl("create service clusterip new --tcp 80").succeeds()?;
    let lookup = format!(
        "exec {pod} -- nslookup -type=a new.{}.svc.cluster.local",
        ns.name()
    );
    let address = ns.cluster_address("new")?.ip();
    eventually("the name of the Service", || {
        has(&ns.kubectl(&*lookup).succeeds()?, &[&address.to_string()])
    })?;
    ns.kubectl(format!("exec {pod} -- touch /dev/shm/sick"))
        .succeeds()?;
    ns.wait_pod(pod, "fails its probe", |pod| !is_ready(pod))?;
    eventually("a renewal of the lease", || {
        ensure!(renewed()? != before, "it is still of {before}");
        Ok(())
    })
}

fn a_hung_host_path_stops_only_the_pods_that_use_it(user: User) -> Result<()> {
    if !Path::new("/dev/fuse").exists() {
        return Err(skiff_tests::UnmetNeed("FUSE".into()).into());
    }
    let cluster = Cluster::start(user)?;
    let ns = cluster.namespace()?;
    let first = agent(&cluster)?;
    let dir = cluster.home().join("hung");
    fs::create_dir(&dir)?;
    // The script is a FUSE daemon that never answers. Its exit aborts all requests.
    let script = r#"exec 3<>/dev/fuse
        mount -inc -t fuse -o fd=3,rootmode=40000,user_id=0,group_id=0,allow_other hung "$1"; echo mounted; exec sleep 1000"#;
    let mut daemon = Background::start(&mut in_mounts_of(&first, script, &dir)?)?;
    daemon.line(|line| line == "mounted")?;

    let pod_with = |name: &str, volumes: Value| -> Result<Value> {
        let mut pod = shell_pod(name, &cluster.image("v1")?, "sleep 1000");
        pod["spec"]["volumes"] = volumes;
        Ok(pod)
    };
    // The pods have more paths than the agent runs calls at once.
    let volume =
        |number| json!({"name": format!("v{number}"), "hostPath": {"path": dir.join(format!("{number}"))}});
    let mut pods = ["a", "b", "c", "d"]
        .into_iter()
        .map(|name| pod_with(name, (0..40).map(volume).collect()))
        .collect::<Result<Vec<_>>>()?;
    for name in ["sub-a", "sub-b"] {
        let mut pod = pod_with(
            name,
            json!([{"name": "home", "hostPath": {"path": cluster.home()}}]),
        )?;
        pod["spec"]["containers"][0]["volumeMounts"] =
            json!([{"name": "home", "mountPath": "/mnt", "subPath": "hung/x"}]);
        pods.push(pod);
    }
    ns.apply(&pods)?;
    ns.wait_pod("sub-b", "has reached the node", |pod| {
        container_status(pod, "main").is_some()
    })?;
    ns.apply(&[probed_pod(&cluster, "healthy")?])?;
    ns.wait_ready("healthy")?;
    check_node_works(&ns, "healthy")?;

    wait_event(&ns, "d", "FailedMount", |event| says(event, "has not responded"))?;
    let threads = fs::read_dir(format!("/proc/{}/task", first.pid))?.count();
    ensure!(
        (42..100).contains(&threads),
        "{threads} threads for 42 hung calls"
    );
    ns.kubectl("delete pod a --wait=false").succeeds()?;
    ns.wait_gone::<Pod>("a")?;

    first.signal(Signal::TERM);
    eventually("the next agent", || {
        // The first agent's main thread exits. Its other threads may wait in the kernel, uninterruptibly, for
        // a lock that a hung call of its successor holds.
        let has_exited = fs::read_link(format!("/proc/{}/exe", first.pid)).is_err();
        ensure!(
            has_exited && agent(&cluster)? != first,
            "the first one still runs"
        );
        Ok(())
    })?;
    eventually("the adopted pod", || {
        ns.kubectl("exec healthy -- rm -f /dev/shm/sick").succeeds()
    })?;
    let pod = ns.wait_ready("healthy")?;
    ensure!(container_status(&pod, "main").is_some_and(|main| main.restart_count == 0));
    drop(daemon);
    eventually("the last threads of the first agent", || {
        crate::same(first.is_alive(), false)
    })
}

/// Runs a command when it is dropped.
struct Finally(Command);

impl Drop for Finally {
    fn drop(&mut self) {
        let _ = run(&mut self.0);
    }
}

fn a_frozen_data_disk_stops_neither_the_lease_nor_probes(user: User) -> Result<()> {
    if !Path::new("/dev/loop-control").exists() {
        return Err(skiff_tests::UnmetNeed("loop devices".into()).into());
    }
    need("fsfreeze")?;
    let cluster = Cluster::start(user)?;
    let ns = cluster.namespace()?;
    let agent = agent(&cluster)?;
    let dir = cluster.data_dir().join("agent/pods");
    let image = cluster.home().join("disk");
    fs::create_dir_all(&dir)?;
    fs::File::create(&image)?.set_len(64 << 20)?;
    run(Command::new(need("mkfs.ext4")?).arg("-q").arg(&image))?.succeeds()?;
    run(in_mounts_of(&agent, r#"mount -o loop "$2" "$1""#, &dir)?.arg(&image))?.succeeds()?;
    let _unmount = Finally(in_mounts_of(&agent, r#"umount -l "$1""#, &dir)?);
    let with_volumes = |name| -> Result<Value> {
        let mut pod = probed_pod(&cluster, name)?;
        let labels = json!({"items": [{"path": "labels", "fieldRef": {"fieldPath": "metadata.labels"}}]});
        pod["spec"]["volumes"] =
            json!([{"name": "scratch", "emptyDir": {}}, {"name": "info", "downwardAPI": labels}]);
        pod["spec"]["containers"][0]["volumeMounts"] = json!([{"name": "info", "mountPath": "/info"}]);
        Ok(pod)
    };
    ns.apply(&[with_volumes("old")?])?;
    ns.wait_ready("old")?;

    let thaw = Finally(in_mounts_of(&agent, r#"fsfreeze --unfreeze "$1""#, &dir)?);
    run(&mut in_mounts_of(&agent, r#"fsfreeze --freeze "$1""#, &dir)?)?.succeeds()?;
    ns.apply(&[with_volumes("a")?, with_volumes("b")?, with_volumes("c")?])?;
    // Each label asks for another update of the volume while the first one hangs.
    for round in 0..3 {
        ns.kubectl(format!("label pod old --overwrite round={round}"))
            .succeeds()?;
    }
    check_node_works(&ns, "old")?;
    ensure!(!is_ready(&ns.get("a")?), "the disk was not frozen");

    drop(thaw);
    for name in ["a", "b", "c"] {
        ns.wait_ready(name)?;
    }
    eventually("the last label", || {
        has(
            &ns.kubectl("exec old -- cat /info/labels").succeeds()?,
            &[r#"round="2""#],
        )
    })?;
    ns.kubectl("delete pods --all").succeeds().map(drop)
}
