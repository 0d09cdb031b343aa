//! Less common fields of a pod, and unusual spellings of common ones.

use std::{fs, os::unix::fs::PermissionsExt as _};

use anyhow::{Result, ensure};
use serde_json::{Value, json};
use skiff_tests::{Cluster, Namespace, User, container_status, shell_pod};

use crate::{has, same};

skiff_tests::cases! {
    shared:
        volumes_nest_and_paths_may_be_spelled_in_any_way,
        an_image_is_mounted_as_a_volume,
        a_restricted_user_has_its_token_its_file_capabilities_and_enough_descriptors,
        ids_out_of_range_are_refused_with_the_reason,
        a_restart_rule_runs_the_init_container_again_and_its_env_file_is_read_again;
}

/// Waits until the container `main` waits for this reason, and returns the message.
fn wait_held(ns: &Namespace<'_>, name: &str, reason: &str) -> Result<String> {
    let message = |pod: &_| {
        let waiting = container_status(pod, "main")?.state.clone()?.waiting?;
        if waiting.reason? == reason {
            waiting.message
        } else {
            None
        }
    };
    let pod = ns.wait_pod(name, reason, |pod| message(pod).is_some())?;
    Ok(message(&pod).unwrap_or_default())
}

fn with_volumes(mut pod: Value, volumes: Value, mounts: Value) -> Value {
    pod["spec"]["volumes"] = volumes;
    pod["spec"]["containers"][0]["volumeMounts"] = mounts;
    pod
}

fn volumes_nest_and_paths_may_be_spelled_in_any_way(cluster: &Cluster) -> Result<()> {
    let ns = cluster.namespace()?;
    let script = "pwd; cat conf d/conf tls/key key /etc/hosts /data; echo; touch cache/x; touch x 2>&1; \
                  stat -Lc '%u %a' d/conf tls/key cache; grep -c 'cache .*noexec' /proc/mounts; \
                  df -k cache | grep -o ' 65536 ' | uniq; echo bye >log";
    let items = json!([{"key": "conf", "path": "./conf"}, {"key": "conf", "path": "d//conf/", "user": 7}]);
    let mut pod = with_volumes(
        shell_pod("p", &cluster.image("v1")?, script),
        json!([
            {"name": "outer", "configMap": {"name": "outer", "items": items}},
            {"name": "inner", "secret": {"secretName": "inner", "defaultUser": 8}},
            {"name": "cache", "emptyDir": {"medium": "Memory", "sizeLimit": "1Gi", "mode": 0o1750}},
        ]),
        json!([
            {"name": "inner", "mountPath": "etc/app/tls"},
            {"name": "inner", "mountPath": "/etc/app/./key", "subPath": "./key/"},
            {"name": "inner", "mountPath": "/etc//hosts", "subPath": "key"},
            {"name": "inner", "mountPath": "/data", "subPath": "..data/key"},
            {"name": "cache", "mountPath": "/etc/app/cache/", "bindMountOptions": ["noexec"]},
            {"name": "outer", "mountPath": "/a/b/../../etc/app/"},
        ]),
    );
    let container = &mut pod["spec"]["containers"][0];
    container["workingDir"] = json!("etc/app");
    container["terminationMessagePath"] = json!("etc/app/log");
    container["resources"] = json!({"limits": {"memory": "64Mi"}});
    ns.apply(&[
        json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": "outer"}, "data": {"conf": "o"}}),
        json!({"apiVersion": "v1", "kind": "Secret", "metadata": {"name": "inner"}, "stringData": {"key": "i"}}),
        pod,
    ])?;
    same(
        ns.wait_succeeded("p")?.as_str(),
        "/etc/app\nooiiii\ntouch: x: Read-only file system\n7 644\n8 644\n0 1750\n1\n 65536 \n",
    )?;
    let status = json!(container_status(&ns.get("p")?, "main"));
    same(&status["state"]["terminated"]["message"], &json!("bye\n"))
}

fn an_image_is_mounted_as_a_volume(cluster: &Cluster) -> Result<()> {
    let ns = cluster.namespace()?;
    let image = cluster.image("v1")?;
    let pod = |name: &str, reference: &str| {
        with_volumes(
            shell_pod(
                name,
                &image,
                "grep -ho Bye /image/bin/serve /part/serve; touch /image/x 2>&1 || true",
            ),
            json!([{"name": "v", "image": {"reference": reference}}]),
            json!([{"name": "v", "mountPath": "/image"}, {"name": "v", "mountPath": "/part", "subPath": "bin"}]),
        )
    };
    ns.apply(&[
        pod("p", &cluster.image("v2")?),
        pod("absent", &cluster.image("absent")?),
        pod("bundle", "bundle:///"),
    ])?;
    same(
        ns.wait_succeeded("p")?.as_str(),
        "Bye\nBye\ntouch: /image/x: Read-only file system\n",
    )?;
    has(&wait_held(&ns, "absent", "ErrImagePull")?, &["hello:absent"])?;
    has(
        &wait_held(&ns, "bundle", "InvalidImageName")?,
        &["cannot be a bundle"],
    )
}

fn a_restricted_user_has_its_token_its_file_capabilities_and_enough_descriptors(
    cluster: &Cluster,
) -> Result<()> {
    let ns = cluster.namespace()?;
    let dir = cluster.home().join(ns.name());
    fs::create_dir(&dir)?;
    fs::set_permissions(&dir, fs::Permissions::from_mode(0o755))?;
    fs::copy("/bin/busybox", dir.join("sh"))?;
    // `cap_net_bind_service=ep`, as a `vfs_cap_data` of revision 2. Source: capabilities(7).
    let capability = [0x0200_0001_u32, 1 << 10, 0, 0, 0].map(u32::to_le_bytes).concat();
    let flags = rustix::fs::XattrFlags::empty();
    rustix::fs::setxattr(dir.join("sh"), "security.capability", &capability, flags)?;
    let script = "/bin/grep CapEff /proc/1/status; stat -Lc '%u %a' /token/t; \
                  grep -cE ' /etc/(hostname|resolv.conf) [^ ]* ro' /proc/mounts; ulimit -Sn";
    let token = json!({"defaultMode": 0o400, "sources": [{"serviceAccountToken": {"path": "t"}}]});
    let mut pod = with_volumes(
        shell_pod("p", &cluster.image("v1")?, script),
        json!([{"name": "host", "hostPath": {"path": dir}}, {"name": "token", "projected": token}]),
        json!([{"name": "host", "mountPath": "/host"}, {"name": "token", "mountPath": "/token"}]),
    );
    // With no_new_privs only the container's own command gets its file capabilities, as with runc.
    pod["spec"]["containers"][0]["command"] = json!(["/host/sh", "-c", script]);
    pod["spec"]["containers"][0]["securityContext"] = json!({
        "runAsUser": 101, "allowPrivilegeEscalation": false, "readOnlyRootFilesystem": true,
        "capabilities": {"drop": ["ALL"], "add": ["NET_BIND_SERVICE"]}, "seLinuxOptions": {"type": "spc_t"},
    });
    let created = ns.kubectl_with_input("create -f -", pod.to_string());
    has(
        &created.stderr,
        &["Warning: spec.containers[0].securityContext.seLinuxOptions: skiff applies no"],
    )?;
    let hard = rustix::process::getrlimit(rustix::process::Resource::Nofile).maximum;
    let open_files = hard.unwrap_or(u64::MAX).min(1 << 20);
    same(
        ns.wait_succeeded("p")?,
        format!("CapEff:\t0000000000000400\n101 600\n2\n{open_files}\n"),
    )
}

fn ids_out_of_range_are_refused_with_the_reason(cluster: &Cluster) -> Result<()> {
    let ns = cluster.namespace()?;
    for (field, file) in [("runAsUser", "/etc/subuid"), ("fsGroup", "/etc/subgid")] {
        let name = field.to_lowercase();
        let mut pod = shell_pod(&name, &cluster.image("v1")?, "true");
        pod["spec"]["securityContext"] = json!({field: 1_000_680_000});
        // Root has all ids, except in a pod's own user namespace.
        let rootless = cluster.user() == User::Ordinary;
        pod["spec"]["hostUsers"] = json!(rootless);
        ns.apply(&[pod])?;
        let cause = if rootless { file } else { "hostUsers: false" };
        has(
            &wait_held(&ns, &name, "CreateContainerConfigError")?,
            &["id 1000680000 is out of range", cause],
        )?;
    }
    Ok(())
}

fn a_restart_rule_runs_the_init_container_again_and_its_env_file_is_read_again(
    cluster: &Cluster,
) -> Result<()> {
    let ns = cluster.namespace()?;
    let image = cluster.image("v1")?;
    let mounts = json!([{"name": "v", "mountPath": "/v"}]);
    let mut pod = with_volumes(
        shell_pod("p", &image, "echo round $ROUND; [ $ROUND = 2 ] || exit 42"),
        json!([{"name": "v", "emptyDir": {}}]),
        mounts.clone(),
    );
    let count = "echo >>/v/rounds; echo \"ROUND='$(wc -l </v/rounds)'\" >/v/env";
    pod["spec"]["initContainers"] = json!([
        {"name": "count", "image": image, "command": ["sh", "-c", count], "volumeMounts": mounts},
        {"name": "sidecar", "image": image, "command": ["sleep", "1000"], "restartPolicy": "Always"},
    ]);
    let container = &mut pod["spec"]["containers"][0];
    let reference = json!({"volumeName": "v", "path": "env", "key": "ROUND"});
    container["env"] = json!([{"name": "ROUND", "valueFrom": {"fileKeyRef": reference}}]);
    container["restartPolicy"] = json!("Never");
    container["restartPolicyRules"] =
        json!([{"action": "RestartAllContainers", "exitCodes": {"operator": "In", "values": [42]}}]);
    ns.apply(&[pod])?;
    same(ns.wait_succeeded("p")?.as_str(), "round 2\n")?;
    let pod = ns.get("p")?;
    for name in ["count", "sidecar", "main"] {
        let restarts = container_status(&pod, name).map(|status| status.restart_count);
        ensure!(restarts == Some(1), "{name} was restarted {restarts:?} times");
    }
    Ok(())
}
