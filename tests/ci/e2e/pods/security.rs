//! Container privileges.

use anyhow::Result;
use serde_json::{Value, json};
use skiff_tests::{Cluster, User, eventually, shell_pod};

use crate::{has, same};

skiff_tests::cases! {
    shared:
        a_container_runs_as_the_user_it_asks_for,
        a_read_only_root_can_not_be_written,
        capabilities_are_dropped_and_added,
        devices_of_the_host_are_for_the_privileged,
        the_default_profile_refuses_dangerous_calls,
        a_profile_of_the_node_filters_calls,
        sysctls_are_set_in_the_namespaces_of_the_pod,
        the_namespaces_of_the_host_are_there_for_who_asks,
        only_a_rootless_node_says_what_it_cannot_give,
        a_pod_gets_the_confinement_that_it_asks_for_or_does_not_start;
}

/// Runs a script with this security context and returns what it printed.
fn run(cluster: &Cluster, context: Value, script: &str) -> Result<String> {
    let ns = cluster.namespace()?;
    let mut object = shell_pod("p", &cluster.image("v1")?, script);
    object["spec"]["containers"][0]["securityContext"] = context;
    ns.apply(&[object])?;
    ns.wait_succeeded("p")
}

fn a_container_runs_as_the_user_it_asks_for(cluster: &Cluster) -> Result<()> {
    let context = json!({"runAsUser": 1000, "runAsGroup": 1000});
    has(
        &run(
            cluster,
            context,
            "id -u; id -g; touch /x 2>/dev/null || echo refused",
        )?,
        &["1000\n1000\nrefused\n"],
    )?;
    let ns = cluster.namespace()?;
    let mut object = shell_pod("p", &cluster.image("v1")?, "true");
    object["spec"]["containers"][0]["securityContext"] = json!({"runAsNonRoot": true});
    ns.apply(&[object])?;
    let pod = ns.wait_pod("p", "to be refused", |pod| {
        let waiting =
            skiff_tests::container_status(pod, "main").and_then(|s| s.state.as_ref()?.waiting.as_ref());
        waiting.is_some_and(|waiting| waiting.reason.as_deref() == Some("CreateContainerConfigError"))
    })?;
    let uid = pod.metadata.uid.unwrap_or_default();
    let text = format!(
        "Error: container has runAsNonRoot and image will run as root (pod: \"p_{}({uid})\", container: main)",
        ns.name()
    );
    eventually("the event", || {
        has(&ns.kubectl("get events").succeeds()?, &[&text])
    })
}

fn a_read_only_root_can_not_be_written(cluster: &Cluster) -> Result<()> {
    let text = run(
        cluster,
        json!({"readOnlyRootFilesystem": true}),
        "touch /tmp/x 2>&1; echo then >/dev/null; echo $?",
    )?;
    has(&text, &["Read-only file system", "0\n"])
}

fn capabilities_are_dropped_and_added(cluster: &Cluster) -> Result<()> {
    let script = "grep CapEff /proc/self/status | cut -f2";
    let caps = |context: Value| -> Result<u64> {
        Ok(u64::from_str_radix(run(cluster, context, script)?.trim(), 16)?)
    };
    const NET_ADMIN: u64 = 1 << 12;
    // The fourteen that container engines give by default.
    same(caps(json!({}))?, 0xa80425fb)?;
    same(caps(json!({"capabilities": {"drop": ["ALL"]}}))?, 0)?;
    same(
        caps(json!({"capabilities": {"drop": ["ALL"], "add": ["NET_ADMIN"]}}))?,
        NET_ADMIN,
    )
}

/// Any process with CAP_MKNOD, which containers have by default, can create a node for any device; opening it
/// is another matter.
fn devices_of_the_host_are_for_the_privileged(cluster: &Cluster) -> Result<()> {
    let script = "busybox mknod /tmp/kmsg c 1 11 && (: </tmp/kmsg) && echo opened || echo refused; \
                  test -c /dev/kmsg && echo there || echo none";
    has(&run(cluster, json!({}), script)?, &["refused\nnone\n"])?;
    if cluster.user() == User::Ordinary {
        // A container engine needs this mount even on a node without cgroups, and refuses a hybrid one.
        let mounts = run(cluster, json!({"privileged": true}), "cut -d' ' -f2 /proc/mounts")?;
        has(&mounts, &["/sys/fs/cgroup\n"])?;
        return same(mounts.matches("/sys/fs/cgroup/unified").count(), 0);
    }
    has(
        &run(cluster, json!({"privileged": true}), script)?,
        &["opened\nthere\n"],
    )
}

fn the_default_profile_refuses_dangerous_calls(cluster: &Cluster) -> Result<()> {
    let context = json!({"seccompProfile": {"type": "RuntimeDefault"}});
    let text = run(
        cluster,
        context,
        "grep Seccomp: /proc/self/status; mount -t tmpfs x /tmp 2>&1 || echo refused",
    )?;
    has(&text, &["Seccomp:\t2", "refused"])?;
    let context = json!({"allowPrivilegeEscalation": false});
    has(
        &run(cluster, context, "grep NoNewPrivs /proc/self/status")?,
        &["NoNewPrivs:\t1"],
    )
}

fn a_profile_of_the_node_filters_calls(cluster: &Cluster) -> Result<()> {
    let folder = cluster.data_dir().join("agent/seccomp/profiles");
    std::fs::create_dir_all(&folder)?;
    // To be removed by `skiff down`.
    for made in [folder.parent().unwrap_or(&folder), &folder] {
        cluster.user().own(made)?;
    }
    let profile = json!({"defaultAction": "SCMP_ACT_ALLOW",
        "syscalls": [{"names": ["mkdir", "mkdirat"], "action": "SCMP_ACT_ERRNO"}]});
    let file = folder.join("no-mkdir.json");
    std::fs::write(&file, profile.to_string())?;
    cluster.user().own(&file)?;
    let context = |name: &str| json!({"seccompProfile": {"type": "Localhost", "localhostProfile": name}});
    let text = run(
        cluster,
        context("profiles/no-mkdir.json"),
        "touch /tmp/x && echo touched; mkdir /tmp/y 2>&1 || true; grep Seccomp: /proc/self/status",
    )?;
    has(&text, &["touched", "Operation not permitted", "Seccomp:\t2"])?;
    let text = run(
        cluster,
        json!({"seccompProfile": {"type": "Unconfined"}}),
        "grep Seccomp: /proc/self/status",
    )?;
    has(&text, &["Seccomp:\t0"])?;
    let ns = cluster.namespace()?;
    let mut object = shell_pod("p", &cluster.image("v1")?, "true");
    object["spec"]["containers"][0]["securityContext"] = context("profiles/none.json");
    ns.apply(&[object])?;
    eventually("the event", || {
        has(
            &ns.kubectl("get events").succeeds()?,
            &["cannot load seccomp profile", "profiles/none.json"],
        )
    })
}

fn sysctls_are_set_in_the_namespaces_of_the_pod(cluster: &Cluster) -> Result<()> {
    let ns = cluster.namespace()?;
    let script = "cat /proc/sys/net/ipv4/ip_local_port_range /proc/sys/kernel/shm_rmid_forced /proc/sys/net/ipv4/ping_group_range";
    let mut object = shell_pod("p", &cluster.image("v1")?, script);
    object["spec"]["securityContext"] = json!({"sysctls": [
        {"name": "net.ipv4.ip_local_port_range", "value": "20000 30000"},
        {"name": "kernel.shm_rmid_forced", "value": "1"},
        {"name": "net.ipv4.tcp_slow_start_after_idle", "value": "0"},
        {"name": "net.ipv4.tcp_notsent_lowat", "value": "16384"},
        // A user namespace lacks most of these groups.
        {"name": "net.ipv4.ping_group_range", "value": "0 2147483647"},
    ]});
    ns.apply(&[object])?;
    has(&ns.wait_succeeded("p")?, &["20000\t30000\n1\n0\t"])
}

fn the_namespaces_of_the_host_are_there_for_who_asks(cluster: &Cluster) -> Result<()> {
    let script = "for kind in net ipc uts pid; do readlink /proc/self/ns/$kind; done; hostname";
    let ours = |kind: &str| -> Result<String> {
        Ok(std::fs::read_link(format!("/proc/self/ns/{kind}"))?
            .to_string_lossy()
            .into_owned())
    };
    let namespaces = |spec: Value| -> Result<Vec<String>> {
        let ns = cluster.namespace()?;
        let mut object = shell_pod("p", &cluster.image("v1")?, &script.replace("readlink", "ls -l"));
        for (key, value) in spec.as_object().into_iter().flatten() {
            object["spec"][key] = value.clone();
        }
        ns.apply(&[object])?;
        let text = ns.wait_succeeded("p")?;
        Ok(text
            .lines()
            .map(|line| line.rsplit(' ').next().unwrap_or_default().to_owned())
            .collect())
    };
    let kinds = ["net", "ipc", "uts", "pid"];
    let host: Vec<String> = kinds.iter().map(|kind| ours(kind)).collect::<Result<_>>()?;
    let own = namespaces(json!({}))?;
    for (own, host) in own.iter().zip(&host) {
        anyhow::ensure!(own != host, "{own} is the host's");
    }
    same(own[4].as_str(), "p")?;
    let network = namespaces(json!({"hostNetwork": true}))?;
    same((&network[0], &network[2]), (&host[0], &host[2]))?;
    anyhow::ensure!(network[1] != host[1] && network[3] != host[3], "{network:?}");
    let ipc = namespaces(json!({"hostIPC": true}))?;
    same(&ipc[1], &host[1])?;
    anyhow::ensure!(ipc[0] != host[0] && ipc[3] != host[3], "{ipc:?}");
    let pid = namespaces(json!({"hostPID": true}))?;
    same(&pid[3], &host[3])
}

fn only_a_rootless_node_says_what_it_cannot_give(cluster: &Cluster) -> Result<()> {
    let ns = cluster.namespace()?;
    let mut object = shell_pod("p", &cluster.image("v1")?, "true");
    object["spec"]["containers"][0]["securityContext"] = json!({"privileged": true});
    ns.apply(&[object])?;
    // A node writes the events of a namespace in order, so the warnings come before this one.
    eventually("the start", || {
        has(&ns.kubectl("get events").succeeds()?, &["Container started"])
    })?;
    let events = ns.kubectl("get events --field-selector type=Warning,reason=PrivilegesLimited");
    let has_remedy = events.succeeds()?.contains("`sudo skiff install`");
    same(has_remedy, cluster.user() == User::Ordinary)
}

fn a_pod_gets_the_confinement_that_it_asks_for_or_does_not_start(cluster: &Cluster) -> Result<()> {
    let ns = cluster.namespace()?;
    let image = cluster.image("v1")?;
    let mut users = shell_pod("users", &image, "cat /proc/self/uid_map");
    users["spec"]["hostUsers"] = json!(false);
    let mut profiled = shell_pod("profiled", &image, "cat /proc/self/attr/current");
    profiled["spec"]["securityContext"] = json!({"appArmorProfile": {"type": "RuntimeDefault"}});
    ns.apply(&[users, profiled])?;
    if cluster.user() == User::Root {
        has(&ns.wait_succeeded("users")?, &[" 65536"])?;
    } else {
        eventually("the refusal", || {
            let events = ns.kubectl("get events --field-selector reason=FailedCreatePodSandBox");
            has(&events.succeeds()?, &["cannot give a pod its own user namespace"])
        })?;
        let phase = ns.kubectl("get pod users -o jsonpath={.status.phase}");
        same(phase.succeeds()?.as_str(), "Pending")?;
    }
    // The host decides which of the three happens.
    let is_refused =
        |status: &str| status.contains("Cannot enforce AppArmor") || status.contains("is not loaded");
    let settled = ns.wait_pod("profiled", "to end or be refused", |pod| {
        let status = json!(pod.status);
        status["phase"] == "Succeeded" || is_refused(&status.to_string())
    })?;
    if !is_refused(&json!(settled.status).to_string()) {
        has(&ns.wait_succeeded("profiled")?, &["skiff-default"])?;
    }
    Ok(())
}
