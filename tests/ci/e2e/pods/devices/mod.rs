//! Devices from CDI files and from plugins. The stand-in nodes have no driver, so a permitted `open` fails
//! with ENXIO.

use std::{
    fs,
    os::unix::fs::{PermissionsExt as _, chown},
    path::Path,
    process::Command,
};

use anyhow::Result;
use k8s_openapi::api::core::v1::Pod;
use rustix::fs::{CWD, FileType, Mode, makedev, mknodat};
use serde_json::{Value, json};
use skiff_tests::{
    Cluster, Namespace, Role, User, container_status, eventually, is_ready, need_grpc_python, need_root, run,
    shell_pod,
};
use tempfile::TempDir;

use super::wait_failed;
use crate::{has, same};

skiff_tests::cases! {
    own: cdi_devices_are_allocated_without_a_plugin, plugins_allocate_devices_across_restarts;
}

const GPU: &str = "nvidia.com/gpu";
const STICK: &str = "example.com/stick";
/// A major number that is reserved for local use.
const MAJOR: u32 = 60;
/// The group that stands in for `render`.
const GROUP: u32 = 4242;
/// Prints the stand-in devices that the container may open.
const PROBE: &str = "cd /dev; echo $(for d in nvidia? stick-?; do (: <$d >$d) 2>&1 | grep -q 'No such device' && echo $d; done)";

struct Machine {
    cluster: Cluster,
    dir: TempDir,
}

impl Machine {
    fn start(user: User) -> Result<Self> {
        need_root()?;
        // /tmp is often mounted nodev.
        let dir = TempDir::with_prefix_in("skiff-devices-", "/var/tmp")?;
        fs::set_permissions(&dir, fs::Permissions::from_mode(0o755))?;
        let nodes = [
            ("nvidia0", 0o660),
            ("nvidia1", 0o666),
            ("nvidiactl", 0o666),
            ("stick-a", 0o666),
            ("stick-b", 0o660),
            ("stick-c", 0o660),
            ("closed", 0o600),
        ];
        for (minor, (name, mode)) in (0..).zip(nodes) {
            let path = dir.path().join(name);
            mknodat(
                CWD,
                &path,
                FileType::CharacterDevice,
                Mode::empty(),
                makedev(MAJOR, minor),
            )?;
            chown(&path, None, Some(GROUP))?;
            fs::set_permissions(&path, fs::Permissions::from_mode(mode))?;
        }
        let machine = Self {
            cluster: Cluster::new(user)?,
            dir,
        };
        machine.write("library", "driver\n")?;
        machine.write("gpus.yaml", include_str!("gpus.yaml"))?;
        machine.up()?;
        let class = json!({"apiVersion": "node.k8s.io/v1", "kind": "RuntimeClass", "metadata": {"name": "nvidia"}, "handler": "nvidia"});
        machine
            .cluster
            .kubectl_with_input("create -f -", class.to_string())
            .succeeds()?;
        Ok(machine)
    }

    /// Starts the cluster, as a member of [`GROUP`].
    fn up(&self) -> Result<()> {
        let port = self.cluster.port();
        let dir = self.dir.path().display();
        let plain = self.cluster.skiff_command(format!(
            "up --port {port} --node-name one --cdi-dir {dir} --device-share a.test/shared=1000"
        ))?;
        let mut up = Command::new(plain.get_program());
        up.args(plain.get_args().map(|word| {
            word.to_string_lossy()
                .replace("--init-groups", &format!("--groups={GROUP}"))
        }));
        for (name, value) in plain.get_envs() {
            match value {
                Some(value) => up.env(name, value),
                None => up.env_remove(name),
            };
        }
        run(up.current_dir("/"))?.succeeds().map(drop)
    }

    fn write(&self, name: &str, text: &str) -> Result<()> {
        Ok(fs::write(
            self.dir.path().join(name),
            text.replace("/HOST", &self.dir.path().to_string_lossy()),
        )?)
    }

    fn define(&self, kind: &str, edits: Value) -> Result<()> {
        let spec = json!({"cdiVersion": "0.6.0", "kind": kind, "devices": [{"name": "one", "containerEdits": edits}]});
        self.write(&format!("{}.json", kind.replace('/', "-")), &spec.to_string())
    }

    fn wait_counts(&self, resource: &str, capacity: &str, allocatable: &str) -> Result<()> {
        let nodes = kube::Api::<k8s_openapi::api::core::v1::Node>::all(self.cluster.client());
        eventually(resource, || {
            let status = json!(self.cluster.block_on(nodes.get("one"))?.status);
            same(
                json!([status["capacity"][resource], status["allocatable"][resource]]),
                json!([capacity, allocatable]),
            )
        })
    }

    /// Returns a pod whose container is not root, and exits when `/dev/shm/stop` appears.
    fn pod(&self, name: &str, limits: Value) -> Result<Value> {
        let script = "trap exit TERM; until rm /dev/shm/stop 2>/dev/null; do sleep 0.1; done";
        let mut pod = shell_pod(name, &self.cluster.image("v1")?, script);
        let spec = &mut pod["spec"];
        spec["restartPolicy"] = json!("Always");
        spec["runtimeClassName"] = json!("nvidia");
        spec["securityContext"] = json!({"runAsUser": 1000, "runAsGroup": 1000});
        spec["containers"][0]["resources"] = json!({"limits": limits});
        spec["containers"][0]["env"] =
            json!([{"name": "NVIDIA_VISIBLE_DEVICES", "value": "all"}, {"name": "OF_POD", "value": "1"}]);
        Ok(pod)
    }

    /// Returns the pod of `plugin.py`, which runs on the host's Python.
    fn plugin(&self) -> Result<Value> {
        let mut pod = self.pod("plugin", json!({}))?;
        let paths = ["/usr", "/lib", "/lib64"]
            .into_iter()
            .filter(|path| Path::new(path).exists());
        let paths = paths
            .chain([
                "/var/lib/kubelet/device-plugins",
                "/var/lib/kubelet/plugins_registry",
            ])
            .zip('a'..);
        let spec = &mut pod["spec"];
        spec["securityContext"] = json!({});
        spec["terminationGracePeriodSeconds"] = json!(0);
        spec["volumes"] = paths
            .clone()
            .map(|(path, name)| json!({"name": name, "hostPath": {"path": path}}))
            .collect();
        let container = &mut spec["containers"][0];
        container["volumeMounts"] = paths.map(|(path, name)| json!({"name": name, "mountPath": path, "readOnly": !path.starts_with("/var")})).collect();
        container["command"] = json!([
            need_grpc_python()?,
            "-c",
            include_str!("plugin.py"),
            self.dir.path()
        ]);
        Ok(pod)
    }
}

/// Checks the output of a script in a pod, once that is ready.
fn prints(ns: &Namespace<'_>, pod: &str, script: &str, expected: &str) -> Result<()> {
    ns.wait_ready(pod)?;
    same(
        ns.exec(pod, Some("main"), &["sh", "-c", script])?.trim(),
        expected,
    )
}

fn wait_restarts(ns: &Namespace<'_>, pod: &str, count: i32) -> Result<Pod> {
    ns.wait_pod(pod, "to restart", |pod| {
        is_ready(pod) && container_status(pod, "main").is_some_and(|status| status.restart_count == count)
    })
}

fn cdi_devices_are_allocated_without_a_plugin(user: User) -> Result<()> {
    let machine = Machine::start(user)?;
    let ns = machine.cluster.namespace()?;
    let with_gpu = |name| machine.pod(name, json!({GPU: 1}));
    machine.wait_counts(GPU, "2", "2")?;
    let mut without = machine.pod("without", json!({}))?;
    without["metadata"]["annotations"] = json!({"cdi.k8s.io/a": "nvidia.com/gpu=all"});
    without["spec"]["securityContext"] = json!({});
    ns.apply(&[with_gpu("first")?, without])?;
    let script = format!("{PROBE}; cat /opt/libcuda.so; echo $NVIDIA_VISIBLE_DEVICES");
    prints(&ns, "first", &script, "nvidia0\ndriver\nvoid")?;
    prints(
        &ns,
        "without",
        &format!("mknod /dev/nvidia0 c {MAJOR} 0; {PROBE}"),
        "",
    )?;

    let mut second = with_gpu("second")?;
    // A rootless node starts no pod with its own users.
    let host_users = user == User::Ordinary;
    second["spec"]["hostUsers"] = json!(host_users);
    ns.apply(&[second])?;
    if user == User::Root {
        ns.wait_pod("second", "to be refused", |pod| {
            json!(pod.status)
                .to_string()
                .contains("cannot run with hostUsers")
        })?;
    } else {
        prints(&ns, "second", &script, "nvidia1\ndriver\nvoid")?;
    }
    let mut forced = with_gpu("forced")?;
    forced["spec"]["nodeName"] = json!("one");
    ns.apply(&[forced, with_gpu("third")?])?;
    wait_failed(&ns, "forced", "OutOfnvidia.com/gpu")?;
    ns.kubectl("delete pod second").succeeds()?;
    prints(&ns, "third", PROBE, "nvidia1")?;

    machine.write("broken.yaml", "kind: [")?;
    machine.define(
        "a.test/closed",
        json!({"deviceNodes": [{"path": "/HOST/closed"}]}),
    )?;
    machine.define(
        "a.test/shared",
        json!({"deviceNodes": [{"path": "/dev/stick-a", "hostPath": "/HOST/stick-a"}]}),
    )?;
    machine.wait_counts("a.test/shared", "1k", "1k")?;
    machine.wait_counts("a.test/closed", "1", if user == User::Root { "1" } else { "0" })?;
    let sharing = |name| machine.pod(name, json!({"a.test/shared": 2}));
    let mut right = sharing("right")?;
    right["spec"]["hostUsers"] = json!(host_users);
    ns.apply(&[sharing("left")?, right])?;
    prints(&ns, "left", PROBE, "stick-a")?;
    prints(&ns, "right", PROBE, "stick-a")?;
    if user == User::Ordinary {
        host_paths_are_opened_through_the_groups_of_the_user(&machine, &ns)?;
        pods_hear_the_remedy_for_a_device_that_they_lack(&machine, &ns)?;
    }
    eventually("the event", || {
        has(
            &machine
                .cluster
                .kubectl("get events --all-namespaces")
                .succeeds()?,
            &["gives no GPU", "DeviceUnavailable", "broken.yaml"],
        )
    })?;
    fs::remove_file(machine.dir.path().join("gpus.yaml"))?;
    machine.wait_counts(GPU, "0", "0")
}

fn pods_hear_the_remedy_for_a_device_that_they_lack(machine: &Machine, ns: &Namespace<'_>) -> Result<()> {
    // The device of a file's own edits does not count for allocation, like one that a plugin names.
    let spec = json!({
        "cdiVersion": "0.6.0", "kind": "a.test/half",
        "containerEdits": {"deviceNodes": [{"path": "/dev/closed", "hostPath": "/HOST/closed"}]},
        "devices": [{"name": "one", "containerEdits": {"env": ["A=1"]}}],
    });
    machine.write("half.json", &spec.to_string())?;
    machine.wait_counts("a.test/half", "1", "1")?;
    let pending = machine.pod("pending", json!({"a.test/closed": 1}))?;
    let mut bound = machine.pod("bound", json!({"a.test/closed": 1}))?;
    bound["spec"]["nodeName"] = json!("one");
    ns.apply(&[pending, bound, machine.pod("half", json!({"a.test/half": 1}))?])?;
    let command = format!(
        "`sudo setfacl -m \"u:$USER:rw\" {}/closed`",
        machine.dir.path().display()
    );
    let mut expected = Vec::from(["pending", "bound", "half"].map(|pod| (pod, command.as_str())));
    if Path::new("/dev/kmsg").exists() {
        let mut privileged = machine.pod("privileged", json!({}))?;
        privileged["spec"]["runtimeClassName"].take();
        let container = &mut privileged["spec"]["containers"][0];
        container["securityContext"] = json!({"privileged": true});
        container["env"] = json!([{"name": "SOURCE", "value": "/dev/kmsg"}]);
        ns.apply(&[privileged])?;
        expected.push(("privileged", "`hostPath: {path: /dev/kmsg}`"));
    }
    for (pod, text) in expected {
        let events = format!("get events --field-selector type=Warning,involvedObject.name={pod}");
        eventually("the remedy", || {
            has(&ns.kubectl(events.as_str()).succeeds()?, &[text])
        })?;
    }
    Ok(())
}

fn host_paths_are_opened_through_the_groups_of_the_user(machine: &Machine, ns: &Namespace<'_>) -> Result<()> {
    let with = |name: &str, source: &Path, target: &str, groups: &[u32]| {
        let mut pod = machine.pod(name, json!({}))?;
        let spec = &mut pod["spec"];
        spec["securityContext"]["supplementalGroups"] = json!(groups);
        spec["volumes"] = json!([{"name": "v", "hostPath": {"path": source}}]);
        spec["containers"][0]["volumeMounts"] = json!([{"name": "v", "mountPath": target}]);
        anyhow::Ok(pod)
    };
    let dir = machine.dir.path();
    let stick = machine.dir.path().join("stick-b");
    ns.apply(&[
        with("node", &stick, "/dev/stick-b", &[GROUP])?,
        with("directory", dir, "/dev/host", &[GROUP])?,
        with("unasked", &stick, "/dev/stick-b", &[])?,
    ])?;
    prints(ns, "node", PROBE, "stick-b")?;
    let in_directory = PROBE.replace("cd /dev", "cd /dev/host").replace("nvidia? ", "");
    prints(ns, "directory", &in_directory, "stick-a stick-b stick-c")?;
    prints(ns, "unasked", PROBE, "")?;
    eventually("the events", || {
        let texts = ["name that group in supplementalGroups"];
        has(&ns.kubectl("get events").succeeds()?, &texts)
    })
}

fn plugins_allocate_devices_across_restarts(user: User) -> Result<()> {
    need_grpc_python()?;
    let machine = Machine::start(user)?;
    let cluster = &machine.cluster;
    let ns = machine.cluster.namespace()?;
    let logged = |line: &str| anyhow::Ok(ns.kubectl("logs plugin").succeeds()?.matches(line).count());
    machine.define("k8s.example.com/extra", json!({"env": ["EXTRA=cdi"]}))?;
    ns.apply(&[machine.pod("early", json!({GPU: 1}))?])?;
    prints(&ns, "early", PROBE, "nvidia0")?;
    ns.apply(&[machine.plugin()?])?;
    prints(&ns, "plugin", PROBE, "nvidia0 nvidia1")?;
    eventually("the registration", || {
        has(
            &ns.kubectl("logs plugin").succeeds()?,
            &["not supported", "is invalid", "registered"],
        )
    })?;
    machine.wait_counts(STICK, "3", "3")?;

    let mut both = machine.pod("both", json!({GPU: 1, STICK: 1}))?;
    both["spec"]["initContainers"] = json!([{"name": "init", "image": cluster.image("v1")?, "command": ["true"], "resources": {"limits": {STICK: 2}}}]);
    ns.apply(&[both])?;
    let script = format!("{PROBE}; cat /firmware; echo $STICKS $EXTRA");
    let has_its_devices = || prints(&ns, "both", &script, "nvidia1 stick-b\ndriver\nb cdi");
    has_its_devices()?;
    same(
        logged("Allocate b,c\nPreStart b,c\nAllocate b\nPreStart b\nAllocate GPU-1\n")?,
        1,
    )?;

    cluster
        .processes_with(Role::Agent)
        .iter()
        .for_each(|agent| agent.kill());
    eventually("the second registration", || same(logged("registered")?, 2))?;
    ns.apply(&[machine.pod("late", json!({STICK: 1}))?])?;
    prints(&ns, "late", PROBE, "stick-a")?;
    ns.end_container("exec both -c main -- touch /dev/shm/stop")?;
    wait_restarts(&ns, "both", 1)?;
    has_its_devices()?;
    same((logged("Allocate b\n")?, logged("PreStart b\n")?), (1, 2))?;
    let wait_health = |pod: &str, id: &str, health: &str| {
        let wanted = json!({"name": STICK, "resources": [{"resourceID": id, "health": health}]});
        ns.wait_pod(pod, health, |pod| {
            let status = json!(pod.status);
            let all = status["containerStatuses"][0]["allocatedResourcesStatus"].as_array();
            all.is_some_and(|all| all.contains(&wanted))
        })
    };
    wait_health("late", "a", "Healthy")?;
    ns.kubectl("exec plugin -- touch /dev/shm/a").succeeds()?;
    wait_health("late", "a", "Unhealthy")?;
    machine.wait_counts(STICK, "3", "2")?;

    if user == User::Ordinary {
        cluster.down().succeeds()?;
        machine.up()?;
        wait_restarts(&ns, "both", 2)?;
        has_its_devices()?;
        same(logged("Allocate b\n")?, 1)?;
    }
    ns.kubectl("delete pod plugin").succeeds()?;
    machine.wait_counts(STICK, "3", "0")?;
    wait_health("both", "b", "Unhealthy")?;
    machine.wait_counts(GPU, "2", "0")
}
