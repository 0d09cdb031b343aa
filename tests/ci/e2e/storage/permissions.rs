//! The access of containers to their volumes: modes and owners, mount options, and folders of the host.

use std::{
    fs,
    os::unix::fs::{MetadataExt as _, PermissionsExt as _, chown},
    path::Path,
    process::Command,
};

use anyhow::{Context, Result, ensure};
use serde_json::{Value, json};
use skiff_tests::{Cluster, Namespace, UnmetNeed, User, eventually, shell_pod};

use super::local::{claim, claim_spec, user_of};
use crate::{has, same};

skiff_tests::cases! {
    shared:
        projected_files_have_their_modes_and_owners,
        an_image_volume_obeys_its_pull_policy,
        a_static_volume_has_its_mount_options_and_its_group,
        a_foreign_folder_gets_the_command_that_cures_it;
    ordinary: a_default_acl_above_the_data_changes_no_mode_in_a_pod;
}

fn a_default_acl_above_the_data_changes_no_mode_in_a_pod(user: User) -> Result<()> {
    let cluster = Cluster::new(user)?;
    // The owner and one named user may do anything, and others may read, as on GitHub's runners.
    let data = cluster.data_dir();
    let above = data.parent().context("a parent")?;
    let owner = above.metadata()?.uid();
    let entries = [(1, 7, !0), (2, 7, owner), (4, 5, !0), (16, 7, !0), (32, 5, !0)];
    let entries = entries.map(|(tag, rights, id)| [[tag, 0, rights, 0], id.to_le_bytes()].concat());
    let acl = [vec![2, 0, 0, 0], entries.concat()].concat();
    let set = rustix::fs::setxattr(
        above,
        "system.posix_acl_default",
        &acl,
        rustix::fs::XattrFlags::empty(),
    );
    if set == Err(rustix::io::Errno::NOTSUP) {
        return Err(UnmetNeed("the file system has no ACLs".to_owned()).into());
    }
    set?;
    cluster.up("").succeeds()?;
    let ns = cluster.namespace()?;
    let script = "umask 077; touch /new /scratch/new; stat -c %a /new /scratch/new";
    let mut object = shell_pod("p", &cluster.image("v1")?, script);
    object["spec"]["volumes"] = json!([{"name": "scratch", "emptyDir": {}}]);
    object["spec"]["containers"][0]["volumeMounts"] = json!([{"name": "scratch", "mountPath": "/scratch"}]);
    ns.apply(&[object])?;
    same(ns.wait_succeeded("p")?.as_str(), "600\n600\n")
}

/// Creates a `hostPath` volume and its claim `data`, and returns the volume's name.
fn bind_folder(ns: &Namespace<'_>, folder: &Path, annotations: Value, options: &[&str]) -> Result<String> {
    let name = ns.name().to_owned();
    let mut wanted = claim_spec("ReadWriteOnce");
    wanted["storageClassName"] = json!("");
    wanted["volumeName"] = json!(name);
    let spec = json!({"accessModes": ["ReadWriteOnce"], "capacity": {"storage": "1Mi"}, "hostPath": {"path": folder},
        "mountOptions": options});
    let metadata = json!({"name": name, "annotations": annotations});
    ns.apply(&[
        json!({"apiVersion": "v1", "kind": "PersistentVolume", "metadata": metadata, "spec": spec}),
        claim("data", wanted),
    ])?;
    ns.kubectl("wait pvc/data --for=jsonpath={.status.phase}=Bound")
        .succeeds()?;
    Ok(name)
}

fn remove_volume(ns: &Namespace<'_>, name: &str) -> Result<()> {
    ns.kubectl("delete pods,pvc --all").succeeds()?;
    ns.kubectl(["delete", "pv", name]).succeeds().map(drop)
}

fn projected_files_have_their_modes_and_owners(cluster: &Cluster) -> Result<()> {
    let ns = cluster.namespace()?;
    let script = "cd /v; stat -Lc '%n %u %a' */*; cat down/cpu; echo; cut -d. -f2 all/token";
    let mut pod = shell_pod("p", &cluster.image("v1")?, script);
    let name = json!({"path": "name", "fieldRef": {"fieldPath": "metadata.name"}});
    let cpu = json!({"path": "cpu", "mode": 0o404, "user": 4,
        "resourceFieldRef": {"containerName": "main", "resource": "requests.cpu", "divisor": "1m"}});
    let volumes = json!([
        {"name": "all", "projected": {"defaultMode": 0o440, "defaultUser": 1, "sources": [
            {"configMap": {"name": "absent", "optional": true}},
            {"secret": {"name": "absent", "optional": true}},
            {"downwardAPI": {"items": [name]}},
            {"serviceAccountToken": {"path": "token", "user": 2, "audience": "vault", "expirationSeconds": 700}},
        ]}},
        {"name": "down", "downwardAPI": {"defaultMode": 0o444, "defaultUser": 3, "items": [name, cpu]}},
        {"name": "map", "configMap": {"name": "m", "defaultMode": 0o500, "defaultUser": 5}},
        {"name": "no-map", "configMap": {"name": "absent", "optional": true}},
        {"name": "no-secret", "secret": {"secretName": "absent", "optional": true}},
        {"name": "secret", "secret": {"secretName": "s", "items": [{"key": "a", "path": "b", "mode": 0o600}]}},
    ]);
    let mount = |name: &str| json!({"name": name, "mountPath": format!("/v/{name}")});
    let mounts = ["all", "down", "map", "no-map", "no-secret", "secret"].map(mount);
    pod["spec"]["volumes"] = volumes;
    pod["spec"]["containers"][0]["volumeMounts"] = json!(mounts);
    pod["spec"]["containers"][0]["resources"] = json!({"requests": {"cpu": "7m"}});
    ns.apply(&[
        json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": "m"}, "data": {"a": ""}}),
        json!({"apiVersion": "v1", "kind": "Secret", "metadata": {"name": "s"}, "stringData": {"a": "", "c": ""}}),
        pod,
    ])?;
    let output = ns.wait_succeeded("p")?;
    let (files, token) = output.trim().rsplit_once('\n').context("the token")?;
    same(
        files,
        "all/name 1 440\nall/token 2 440\ndown/cpu 4 404\ndown/name 3 444\nmap/a 5 500\nsecret/b 0 600\n7",
    )?;
    let claims = base64::Engine::decode(&base64::engine::general_purpose::URL_SAFE_NO_PAD, token)?;
    let claims: Value = serde_json::from_slice(&claims)?;
    let [issued, expires] = ["iat", "exp"].map(|time| claims[time].as_i64().unwrap_or_default());
    same((&claims["aud"], expires - issued), (&json!(["vault"]), 700))
}

fn an_image_volume_obeys_its_pull_policy(cluster: &Cluster) -> Result<()> {
    let ns = cluster.namespace()?;
    let mut pod = shell_pod("p", &cluster.image("v1")?, "true");
    let image = json!({"reference": cluster.image("absent")?, "pullPolicy": "Never"});
    pod["spec"]["volumes"] = json!([{"name": "v", "image": image}]);
    pod["spec"]["containers"][0]["volumeMounts"] = json!([{"name": "v", "mountPath": "/v"}]);
    ns.apply(&[pod])?;
    eventually("the reason", || {
        has(&ns.kubectl("get pod p").succeeds()?, &["ErrImageNeverPull"])
    })
}

fn a_static_volume_has_its_mount_options_and_its_group(cluster: &Cluster) -> Result<()> {
    let ns = cluster.namespace()?;
    let folder = cluster.home().join(ns.name());
    fs::create_dir_all(folder.join("sub"))?;
    fs::copy("/bin/busybox", folder.join("sub/true"))?;
    let annotations =
        json!({"volume.beta.kubernetes.io/mount-options": "ro,nodev", "pv.beta.kubernetes.io/gid": "4321"});
    let volume = bind_folder(&ns, &folder, annotations, &["noexec"])?;
    let script = "exec 2>&1; id -G; /v/sub/true; /sub/true; touch /v/new; grep -c ' /v .*nodev' /proc/mounts";
    let mut pod = user_of(&ns, "data", "p", script)?;
    pod["spec"]["containers"][0]["volumeMounts"] =
        json!([{"name": "v", "mountPath": "/v"}, {"name": "v", "mountPath": "/sub", "subPath": "sub"}]);
    ns.apply(&[pod])?;
    has(
        &ns.wait_succeeded("p")?,
        &[
            " 4321\n",
            " /v/sub/true: Permission denied",
            " /sub/true: Permission denied",
            "Read-only file system\n1\n",
        ],
    )?;

    // A volume's status dates each change of its phase.
    let status = |field: &str| {
        ns.kubectl(format!("get pv {volume} -o jsonpath={{.status.{field}}}"))
            .succeeds()
    };
    let earlier = "2001-01-01T00:00:00Z";
    let patch = json!({"status": {"lastPhaseTransitionTime": earlier}}).to_string();
    ns.kubectl(["patch", "pv", &volume, "--subresource=status", "-p", &patch])
        .succeeds()?;
    same(status("lastPhaseTransitionTime")?.as_str(), earlier)?;
    ns.kubectl("delete pods,pvc --all").succeeds()?;
    eventually("the release", || same(status("phase")?.as_str(), "Released"))?;
    ensure!(status("lastPhaseTransitionTime")?.as_str() > earlier);
    remove_volume(&ns, &volume)
}

fn a_foreign_folder_gets_the_command_that_cures_it(cluster: &Cluster) -> Result<()> {
    const STRANGER: u32 = 54_321;
    let ns = cluster.namespace()?;
    let folder = cluster.home().join(format!("{} it's", ns.name()));
    for (name, mode) in [
        ("", 0o755),
        ("sub", 0o755),
        ("closed", 0o700),
        ("closed/sub", 0o777),
    ] {
        let dir = folder.join(name);
        fs::create_dir(&dir)?;
        fs::set_permissions(&dir, fs::Permissions::from_mode(mode))?;
        chown(&dir, Some(STRANGER), Some(STRANGER))?;
    }
    let volume = bind_folder(&ns, &folder, json!({}), &[])?;
    let writer = |name: &str, uid: u32, sub_path: &str| {
        let mut pod = user_of(&ns, "data", name, &format!("touch /v/{name} 2>&1 || true"))?;
        pod["spec"]["securityContext"] = json!({"runAsUser": uid});
        pod["spec"]["containers"][0]["volumeMounts"][0]["subPath"] = json!(sub_path);
        anyhow::Ok(pod)
    };
    let events = |reason: &str, pod: &str| {
        let selector = format!("--field-selector=reason={reason},involvedObject.name={pod}");
        ns.kubectl(["get", "events", &selector, "-o", "jsonpath={.items[*].message}"])
            .succeeds()
    };
    let warnings = |pod: &str| events("HostPathNotWritable", pod);
    if cluster.user() == User::Root {
        ns.apply(&[writer("root", 0, "")?])?;
        same(ns.wait_succeeded("root")?.as_str(), "")?;
        same(warnings("root")?.as_str(), "")?;
        return remove_volume(&ns, &volume);
    }
    // The node itself cannot create the sub-paths `new` and `newer`.
    for (name, uid, sub_path, end) in [
        ("user", 1001, "sub", "s/sub\""),
        ("root", 0, "new", "s/new\""),
        ("deep", 1001, "newer/sub", "s/newer/sub\""),
    ] {
        ns.apply(&[writer(name, uid, sub_path)?])?;
        let command = eventually("the warning", || {
            let message = warnings(name)?;
            let (_, rest) = message.split_once("`sudo ").context("a command")?;
            anyhow::Ok(rest.split_once('`').context("its end")?.0.to_owned())
        })?;
        // The command is run only if it names the folder of this test.
        ensure!(command.contains(ns.name()) && command.ends_with(end), "{command}");
        ensure!(
            Command::new("sh").args(["-c", &command]).status()?.success(),
            "{command}"
        );
        let cured = format!("{name}-cured");
        ns.apply(&[writer(&cured, uid, sub_path)?])?;
        same(ns.wait_succeeded(&cured)?.as_str(), "")?;
        same(warnings(&cured)?.as_str(), "")?;
    }
    same(fs::metadata(&folder)?.uid(), STRANGER)?;
    ns.apply(&[writer("hidden", 1001, "closed/sub")?])?;
    eventually("the warning", || {
        has(
            &events("HostPathNotReadable", "hidden")?,
            &["`sudo setfacl -m u:", "s/closed\"`"],
        )
    })?;
    remove_volume(&ns, &volume)
}
