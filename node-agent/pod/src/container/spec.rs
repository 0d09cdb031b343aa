//! Builds the OCI runtime configuration of a container. No I/O.

use std::path::Path;

use k8s_openapi::api::core::v1::{Container, Pod, SecurityContext};
use serde_json::{Value, json};
use skiff_objects::PodFacts as _;
use skiff_pod_spec::pod;
use skiff_volume::{Access, Bind, Propagation};

use super::user::User;

/// The default capabilities. Source: the default set of container engines, as Kubernetes documents it by
/// reference ("Set capabilities for a Container").
const DEFAULT_CAPABILITIES: &[&str] = &[
    "CAP_CHOWN",
    "CAP_DAC_OVERRIDE",
    "CAP_FSETID",
    "CAP_FOWNER",
    "CAP_MKNOD",
    "CAP_NET_RAW",
    "CAP_SETGID",
    "CAP_SETUID",
    "CAP_SETFCAP",
    "CAP_SETPCAP",
    "CAP_NET_BIND_SERVICE",
    "CAP_SYS_CHROOT",
    "CAP_KILL",
    "CAP_AUDIT_WRITE",
];

/// Masked paths in /proc and /sys. Source: the defaults of container engines.
const MASKED_PATHS: &[&str] = &[
    "/proc/asound",
    "/proc/acpi",
    "/proc/interrupts",
    "/proc/kcore",
    "/proc/keys",
    "/proc/latency_stats",
    "/proc/timer_list",
    "/proc/timer_stats",
    "/proc/sched_debug",
    "/proc/scsi",
    "/sys/firmware",
    "/sys/devices/virtual/powercap",
];

/// Read-only paths in /proc.
const READ_ONLY_PATHS: &[&str] = &[
    "/proc/bus",
    "/proc/fs",
    "/proc/irq",
    "/proc/sys",
    "/proc/sysrq-trigger",
];

/// The seccomp filter of a container.
#[derive(Clone, Debug, Default)]
pub(crate) enum Filter {
    /// The default profile of container engines, for the container's capabilities.
    #[default]
    Default,
    Unconfined,
    /// A `Localhost` profile, as OCI `linux.seccomp`.
    Profile(Value),
}

/// Everything the configuration depends on.
#[derive(Debug)]
pub(crate) struct Input<'a> {
    pub pod: &'a Pod,
    pub container: &'a Container,
    /// argv.
    pub args: Vec<String>,
    /// Working directory.
    pub cwd: String,
    pub user: User,
    /// Volumes and the files of the pod.
    pub binds: Vec<Bind>,
    /// `/dev/shm` of the pod on the host.
    pub shm: &'a Path,
    /// OCI `linux.resources`.
    pub resources: Value,
    /// OCI `linux.devices`, besides those that every container has.
    pub devices: Vec<Value>,
    /// Whether cgroups can be created.
    pub cgroups: bool,
    /// Whether the agent runs in a user namespace, without privileges on the host.
    pub rootless: bool,
    /// Only user and group 0 exist.
    pub single_id: bool,
    /// Whether the node has namespaces of its own, which the agent's user namespace owns.
    pub is_machine: bool,
    /// A process whose PID namespace the container shares.
    pub pid_of: Option<u32>,
    /// See [`crate::cgroup::oom_score_adj`].
    pub oom_score_adj: i64,
    /// Soft and hard limit of open files.
    pub open_files: u64,
    pub filter: &'a Filter,
    /// Root file system directory (ignored by the runtime in favour of the layers).
    pub root: &'a Path,
}

/// Returns the OCI configuration without `process.env`, which may be large: `json!` copies its arguments at
/// every level.
pub(crate) fn spec(input: &Input<'_>) -> Value {
    let security = input.container.security_context.clone().unwrap_or_default();
    let privileged = security.privileged.unwrap_or(false);
    let mut resources = input.resources.clone();
    // The runtime allows the standard devices. All others need this rule, because CAP_MKNOD can create their
    // nodes.
    resources["devices"] = json!([{"allow": privileged, "access": "rwm"}]);
    let mut linux = json!({
        "namespaces": namespaces(input),
        "resources": resources,
        "maskedPaths": if privileged || unmasked(&security) { json!([]) } else { json!(MASKED_PATHS) },
        "readonlyPaths": if privileged || unmasked(&security) { json!([]) } else { json!(READ_ONLY_PATHS) },
        "devices": input.devices,
    });

    if input
        .binds
        .iter()
        .any(|bind| bind.propagation == Propagation::Bidirectional)
    {
        linux["rootfsPropagation"] = "rshared".into();
    }
    match input.filter {
        Filter::Default if !privileged => linux["seccomp"] = seccomp(&security),
        Filter::Profile(profile) if !privileged => linux["seccomp"] = profile.clone(),
        _ => {}
    }
    json!({
        "ociVersion": "1.2.0",
        "root": {
            "path": input.root,
            "readonly": security.read_only_root_filesystem.unwrap_or(false),
        },
        "process": process(input, &security),
        "mounts": mounts(input, privileged),
        "linux": linux,
        "annotations": {
            (skiff_runtime::VOLATILE_ROOT): "true",
            "io.kubernetes.pod.name": pod::name(input.pod),
            "io.kubernetes.pod.namespace": pod::namespace(input.pod),
            "io.kubernetes.pod.uid": pod::uid(input.pod),
            "io.kubernetes.container.name": input.container.name,
        },
    })
}

/// Returns the default filter for the capabilities that the container may get.
fn seccomp(security: &SecurityContext) -> Value {
    let names = capabilities(security);
    // All names are known ones. The default, no capabilities, gives the strictest filter.
    let set = serde_json::from_value(json!(names)).unwrap_or_default();
    json!(skiff_runtime::default_seccomp_for(&set))
}

fn unmasked(security: &SecurityContext) -> bool {
    security.proc_mount.as_deref() == Some("Unmasked")
}

fn process(input: &Input<'_>, security: &SecurityContext) -> Value {
    let capabilities = capabilities(security);
    // Users other than root lose these sets at exec, except for the program's file capabilities. With
    // no_new_privs those apply only if they were permitted before.
    json!({
        "terminal": input.container.tty.unwrap_or(false),
        "user": {
            "uid": input.user.uid,
            "gid": input.user.gid,
            "additionalGids": input.user.groups,
        },
        "args": input.args,
        "cwd": input.cwd,
        "capabilities": {
            "bounding": capabilities,
            "permitted": capabilities,
            "effective": capabilities,
        },
        "rlimits": [{"type": "RLIMIT_NOFILE", "soft": input.open_files, "hard": input.open_files}],
        "noNewPrivileges": !security.allow_privilege_escalation.unwrap_or(true),
        "oomScoreAdj": input.oom_score_adj,
    })
}

/// Returns the bounding set: the default, plus `add`, minus `drop`.
pub(super) fn capabilities(security: &SecurityContext) -> Vec<String> {
    if security.privileged == Some(true) {
        return all_capabilities();
    }
    let mut set: Vec<String> = DEFAULT_CAPABILITIES
        .iter()
        .map(|name| (*name).to_owned())
        .collect();
    let Some(wanted) = &security.capabilities else {
        return set;
    };
    let full = |name: &String| {
        let name = name.to_uppercase();
        if name.starts_with("CAP_") || name == "ALL" {
            name
        } else {
            format!("CAP_{name}")
        }
    };
    let add: Vec<String> = wanted.add.iter().flatten().map(full).collect();
    let drop: Vec<String> = wanted.drop.iter().flatten().map(full).collect();
    if add.iter().any(|name| name == "ALL") {
        set = all_capabilities();
    }
    if drop.iter().any(|name| name == "ALL") {
        set.clear();
    }
    for name in add {
        if name.parse::<caps::Capability>().is_ok() && !set.contains(&name) {
            set.push(name);
        }
    }
    set.retain(|name| !drop.contains(name));
    set
}

/// Returns the names of all capabilities, in the kernel's order.
fn all_capabilities() -> Vec<String> {
    let mut all = Vec::from_iter(caps::all());
    all.sort_by_key(caps::Capability::index);
    all.iter().map(ToString::to_string).collect()
}

fn namespaces(input: &Input<'_>) -> Value {
    let mut list = vec!["mount"];
    if !super::has_host_pid(input.pod) && input.pid_of.is_none() {
        list.push("pid");
    }
    if !super::has_host_ipc(input.pod) {
        list.push("ipc");
    }
    if !input.pod.uses_host_network() {
        list.push("network");
        list.push("uts");
    }
    if cgroup_access(input).is_some() {
        list.push("cgroup");
    }
    let target = input
        .pid_of
        .map(|pid| json!({ "type": "pid", "path": format!("/proc/{pid}/ns/pid") }));
    list.into_iter()
        .map(|kind| json!({ "type": kind }))
        .chain(target)
        .collect()
}

/// Returns the access to `/sys/fs/cgroup`, if the container has that mount and a cgroup namespace.
fn cgroup_access(input: &Input<'_>) -> Option<&'static str> {
    let security = input.container.security_context.clone().unwrap_or_default();
    if input.cgroups {
        return Some(if security.privileged == Some(true) {
            "rw"
        } else {
            "ro"
        });
    }
    // Without a cgroup of its own, a container is in the agent's, whose usage its programs would take for
    // theirs. A container engine refuses to run without the mount, though. It stays read-only, because the
    // user's other processes may share that cgroup.
    let may_mount = capabilities(&security).iter().any(|name| name == "CAP_SYS_ADMIN");
    // The host's `/sys` includes its cgroups.
    (may_mount && !has_host_sys(input)).then_some("ro")
}

fn has_host_sys(input: &Input<'_>) -> bool {
    input.rootless && !input.is_machine && input.pod.uses_host_network()
}

fn mounts(input: &Input<'_>, privileged: bool) -> Value {
    // Group 5 owns terminals by convention, where it exists.
    let tty = if input.single_id { "gid=0" } else { "gid=5" };
    // Only the owner of a namespace may mount its procfs or mqueue, so the host's mounts are bound instead.
    let processes = if input.rootless && !input.is_machine && super::has_host_pid(input.pod) {
        json!({"destination": "/proc", "type": "none", "source": "/proc",
               "options": ["rbind", "rslave", "nosuid", "noexec", "nodev"]})
    } else {
        json!({"destination": "/proc", "type": "proc", "source": "proc",
               "options": ["nosuid", "noexec", "nodev"]})
    };
    let mut list = vec![
        processes,
        json!({"destination": "/dev", "type": "tmpfs", "source": "tmpfs",
               "options": ["nosuid", "strictatime", "mode=755", "size=65536k"]}),
        json!({"destination": "/dev/pts", "type": "devpts", "source": "devpts",
               "options": ["nosuid", "noexec", "newinstance", "ptmxmode=0666", "mode=0620", tty]}),
    ];
    if !super::has_host_ipc(input.pod) {
        list.push(
            json!({"destination": "/dev/mqueue", "type": "mqueue", "source": "mqueue",
                         "options": ["nosuid", "noexec", "nodev"]}),
        );
    }
    if has_host_sys(input) {
        // sysfs belongs to the network namespace, and the host's is not ours to mount.
        list.push(json!({"destination": "/sys", "type": "none", "source": "/sys",
                         "options": ["rbind", "rslave", "nosuid", "noexec", "nodev", "ro"]}));
    } else {
        let access = if privileged { "rw" } else { "ro" };
        list.push(json!({"destination": "/sys", "type": "sysfs", "source": "sysfs",
                         "options": ["nosuid", "noexec", "nodev", access]}));
    }
    if let Some(access) = cgroup_access(input) {
        list.push(
            json!({"destination": "/sys/fs/cgroup", "type": "cgroup", "source": "cgroup",
                         "options": ["nosuid", "noexec", "nodev", "relatime", access]}),
        );
    }
    list.push(
        json!({"destination": "/dev/shm", "type": "bind", "source": input.shm,
                     "options": ["rbind", "rslave", "nosuid", "nodev", "noexec", "rw"]}),
    );
    // A volume at the path of a standard mount replaces it.
    list.retain(|mount| {
        input
            .binds
            .iter()
            .all(|bind| mount["destination"] != bind.target.as_str())
    });
    // A mount must not hide one that is below it: shorter targets first, order kept otherwise.
    let mut binds: Vec<&Bind> = input.binds.iter().collect();
    binds.sort_by_key(|bind| Path::new(&bind.target).components().count());
    for bind in binds {
        let propagation = match bind.propagation {
            Propagation::HostToContainer => "rslave",
            Propagation::Bidirectional => "rshared",
            Propagation::None => "rprivate",
        };
        let access = match bind.access {
            Access::Write => "rw",
            Access::Read => "ro",
            Access::ReadAll => "rro",
        };
        let mut options = vec![if bind.recursive { "rbind" } else { "bind" }, propagation, access];
        options.extend(&bind.restrictions);
        list.push(
            json!({"destination": bind.target, "type": "bind", "source": bind.source, "options": options}),
        );
    }
    Value::Array(list)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn with<T>(container: Value, check: impl FnOnce(Value) -> T) -> T {
        with_volumes(container, &["/data/deep", "/data"], check)
    }

    fn with_volumes<T>(container: Value, targets: &[&str], check: impl FnOnce(Value) -> T) -> T {
        let pod: Pod = serde_json::from_value(json!({
            "metadata": {"name": "p", "namespace": "n", "uid": "u"},
            "spec": {"containers": [container]}
        }))
        .expect("pod");
        let container = pod.spec.as_ref().expect("spec").containers[0].clone();
        let bind = |target: &&str| Bind {
            source: "/v".into(),
            target: (*target).into(),
            access: Access::Read,
            recursive: false,
            propagation: Propagation::None,
            restrictions: Vec::new(),
        };
        check(spec(&Input {
            pod: &pod,
            container: &container,
            args: vec!["a".into()],
            cwd: "/".into(),
            user: User::default(),
            binds: targets.iter().map(bind).collect(),
            shm: Path::new("/shm"),
            resources: json!({}),
            devices: vec![],
            cgroups: false,
            rootless: true,
            single_id: false,
            is_machine: false,
            pid_of: None,
            oom_score_adj: 0,
            open_files: 1024,
            filter: &Filter::Default,
            root: Path::new("/root"),
        }))
    }

    #[test]
    fn the_configuration_is_one_the_runtime_library_reads() {
        with(json!({"name": "c"}), |spec| {
            serde_json::from_value::<oci_spec::runtime::Spec>(spec).expect("OCI configuration");
        });
    }

    #[test]
    fn a_mount_never_hides_one_below_it() {
        with(json!({"name": "c"}), |spec| {
            let targets: Vec<_> = spec["mounts"].as_array().expect("mounts").iter().collect();
            let at = |path: &str| {
                targets
                    .iter()
                    .position(|m| m["destination"] == path)
                    .expect("mount")
            };
            assert!(at("/data") < at("/data/deep"));
        });
    }

    #[test]
    fn a_volume_takes_the_place_of_a_standard_mount() {
        let sources = |targets: &[&str]| -> Vec<Value> {
            with_volumes(json!({"name": "c"}), targets, |spec| {
                let mounts = spec["mounts"].as_array().expect("mounts").iter();
                let shared = mounts.filter(|mount| mount["destination"] == "/dev/shm");
                shared.map(|mount| mount["source"].clone()).collect()
            })
        };
        assert_eq!(sources(&[]), ["/shm"]);
        assert_eq!(sources(&["/dev/shm"]), ["/v"]);
    }

    #[test]
    fn added_capabilities_outlast_dropping_all_but_not_dropping_by_name() {
        let wanted = json!({"name": "c", "securityContext": {
            "capabilities": {"drop": ["ALL", "KILL"], "add": ["NET_BIND_SERVICE", "CAP_SYS_TIME", "KILL"]}}});
        with(wanted, |spec| {
            let bounding = &spec["process"]["capabilities"]["bounding"];
            assert_eq!(*bounding, json!(["CAP_NET_BIND_SERVICE", "CAP_SYS_TIME"]));
            assert_eq!(spec["linux"]["resources"]["devices"][0]["allow"], false);
        });
    }

    #[test]
    fn without_a_cgroup_only_a_possible_engine_sees_the_agents_and_cannot_write_it() {
        for (security, expected) in [
            (json!({}), None),
            (json!({"privileged": true}), Some(json!("ro"))),
            (json!({"capabilities": {"add": ["SYS_ADMIN"]}}), Some(json!("ro"))),
        ] {
            with(json!({"name": "c", "securityContext": security}), |spec| {
                let mut mounts = spec["mounts"].as_array().expect("mounts").iter();
                let mount = mounts.find(|mount| mount["destination"] == "/sys/fs/cgroup");
                let access = mount.and_then(|mount| mount["options"].as_array()?.last());
                assert_eq!(access, expected.as_ref());
                let namespaces = spec["linux"]["namespaces"].as_array().expect("namespaces");
                assert_eq!(
                    namespaces.contains(&json!({"type": "cgroup"})),
                    expected.is_some()
                );
            });
        }
    }

    #[test]
    fn a_privileged_container_is_neither_masked_nor_filtered() {
        with(
            json!({"name": "c", "securityContext": {"privileged": true}}),
            |spec| {
                assert_eq!(spec["linux"]["maskedPaths"], json!([]));
                assert!(spec["linux"].get("seccomp").is_none());
                assert_eq!(spec["linux"]["resources"]["devices"][0]["allow"], true);
                let bounding = spec["process"]["capabilities"]["bounding"]
                    .as_array()
                    .expect("set");
                assert_eq!(bounding.len(), caps::all().len());
            },
        );
    }

    #[test]
    fn an_unmasked_proc_has_no_masked_or_read_only_paths() {
        for (mode, is_masked) in [("Default", true), ("Unmasked", false)] {
            with(
                json!({"name": "c", "securityContext": {"procMount": mode}}),
                |spec| {
                    for paths in ["maskedPaths", "readonlyPaths"] {
                        assert_eq!(spec["linux"][paths] != json!([]), is_masked, "{mode}");
                    }
                },
            );
        }
    }

    #[test]
    fn a_container_gets_a_terminal_if_it_asks() {
        for has_terminal in [false, true] {
            with(json!({"name": "c", "tty": has_terminal}), |spec| {
                assert_eq!(spec["process"]["terminal"], has_terminal);
            });
        }
    }
}
