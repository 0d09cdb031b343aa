//! Data is deleted only when the user meant that data.

use std::{
    fs,
    os::unix::fs::PermissionsExt as _,
    path::{Path, PathBuf},
};

use anyhow::{Result, ensure};
use rustix::process::Signal;
use serde_json::{Value, json};
use skiff_tests::{Cluster, Disk, DiskKind, Lan, Namespace, Output, Role, User, eventually, run, shell_pod};

use crate::{has, same};

skiff_tests::cases! {
    ordinary:
        a_volume_directory_has_one_node_until_it_is_adopted,
        a_server_is_replaced_while_its_pod_runs_and_a_scripted_purge_keeps_its_volume,
        a_scripted_purge_of_a_single_machine_keeps_only_retained_volumes,
        a_restore_revives_no_deletion_and_undoes_no_retain,
        a_store_that_is_copied_back_revives_no_deletion,
        commands_never_act_on_the_run_directory_of_another_cluster,
        files_of_the_user_in_a_data_directory_stay,
        a_retain_that_the_agent_has_not_seen_survives_a_later_purge,
        a_retain_that_the_agent_has_not_seen_survives_a_restore,
        a_run_directory_of_a_stranger_is_refused,
        a_mounted_store_is_neither_reset_nor_purged,
        an_agent_of_another_cluster_leaves_a_servers_settings_alone;
}

/// A volume with one file.
struct Volume {
    name: String,
    file: PathBuf,
}

impl Volume {
    fn is_intact(&self) -> Result<()> {
        same(fs::read_to_string(&self.file)?.as_str(), "precious\n")
    }

    fn set_policy(&self, cluster: &Cluster, policy: &str) -> Result<()> {
        let patch = json!({"spec": {"persistentVolumeReclaimPolicy": policy}}).to_string();
        cluster
            .kubectl(["patch", "pv", &self.name, "-p", &patch])
            .succeeds()
            .map(drop)
    }

    /// Waits until the volume's node has recorded the policy.
    fn wait_policy(&self, node: &Cluster, policy: &str) -> Result<()> {
        eventually("the recorded policy", || {
            let listed: Vec<Value> = serde_json::from_str(&node.skiff("volume list -o json").succeeds()?)?;
            let is_it = |volume: &Value| volume["name"] == self.name && volume["reclaimPolicy"] == policy;
            ensure!(listed.iter().any(is_it), "{listed:?}");
            Ok(())
        })
    }

    fn wait_event(&self, cluster: &Cluster, parts: &[&str]) -> Result<()> {
        let get = format!("get events -A --field-selector involvedObject.name={}", self.name);
        eventually("an event", || {
            has(&cluster.kubectl(get.as_str()).succeeds()?, parts)
        })
    }

    fn wait_reclaimed(&self, cluster: &Cluster) -> Result<()> {
        let get = format!("get pv {} --ignore-not-found", self.name);
        eventually("the volume to go", || {
            same(cluster.kubectl(get.as_str()).succeeds()?.as_str(), "")
        })?;
        ensure!(!self.file.exists(), "its data is left");
        Ok(())
    }
}

/// Creates a claim and a running pod of each name. `node` is the cluster's only one.
fn volumes<const N: usize>(ns: &Namespace<'_>, node: &Cluster, names: [&str; N]) -> Result<[Volume; N]> {
    let mut objects = Vec::new();
    for name in names {
        let spec = json!({"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "1Mi"}}});
        objects.push(json!({"apiVersion": "v1", "kind": "PersistentVolumeClaim", "metadata": {"name": name}, "spec": spec}));
        let script = "test -e /v/file || echo precious >/v/file; exec sleep 1000";
        let mut pod = shell_pod(name, &node.image("v1")?, script);
        pod["spec"]["terminationGracePeriodSeconds"] = json!(1);
        pod["spec"]["volumes"] = json!([{"name": "v", "persistentVolumeClaim": {"claimName": name}}]);
        pod["spec"]["containers"][0]["volumeMounts"] = json!([{"name": "v", "mountPath": "/v"}]);
        objects.push(pod);
    }
    ns.apply(&objects)?;
    let mut found = Vec::new();
    for claim in names {
        ns.wait_ready(claim)?;
        let name = ns
            .kubectl(format!("get pvc {claim} -o jsonpath={{.spec.volumeName}}"))
            .succeeds()?;
        let path = ns
            .kubectl(format!("get pv {name} -o jsonpath={{.spec.local.path}}"))
            .succeeds()?;
        let file = Path::new(&path).join("file");
        let volume = Volume { name, file };
        eventually("the file", || volume.is_intact())?;
        volume.wait_policy(node, "Delete")?;
        found.push(volume);
    }
    found
        .try_into()
        .map_err(|_| anyhow::anyhow!("a volume for each name"))
}

fn a_volume_directory_has_one_node_until_it_is_adopted(user: User) -> Result<()> {
    let first = Cluster::new(user)?;
    let second = Cluster::new(user)?;
    let disk = first.home().join("disk");
    let option = format!("--volume-dir {}", disk.display());
    first.up(option.as_str()).succeeds()?;
    let ns = first.namespace()?;
    let [volume] = volumes(&ns, &first, ["data"])?;
    // On another machine, the first node's data directory has the path of the second's.
    let marker = disk.join("skiff-volumes.json");
    let [from, to] = [&first, &second].map(|cluster| cluster.data_dir().display().to_string());
    fs::write(&marker, fs::read_to_string(&marker)?.replace(&from, &to))?;
    has(
        &second.up(option.as_str()).fails(1)?,
        &["shared", "skiff volume adopt"],
    )?;
    second.skiff("down --purge --yes").succeeds()?;
    volume.is_intact()?;

    // A copy of a data directory has the node's ID, but not its pods.
    let copy = first.home().join("copy");
    let script = "mkdir -p $1/agent && cp -a $0/agent/volume-*.json $1/agent";
    run(user
        .command("sh")?
        .args(["-c", script])
        .args([&first.data_dir(), &copy]))?
    .succeeds()?;
    let purge_copy = format!("--data-dir {} down --purge --yes", copy.display());
    has(
        &without_run_dir(&first, &purge_copy)?.succeeds()?,
        &["may belong to another node"],
    )?;
    volume.is_intact()?;

    first.down().succeeds()?;
    let adopt = format!("volume adopt {}", disk.display());
    has(&second.skiff(adopt.as_str()).fails(1)?, &["--yes"])?;
    second.skiff(format!("{adopt} --yes")).succeeds()?;
    let delete = format!("volume delete {} --yes", volume.name);
    has(
        &first.skiff(delete.as_str()).fails(1)?,
        &["belongs to another node"],
    )?;
    has(
        &first.skiff("down --purge --yes").succeeds()?,
        &["belongs to another node"],
    )?;
    volume.is_intact()?;
    second.skiff(delete).succeeds()?;
    second.skiff("down --purge").succeeds()?;
    same(fs::read_dir(&disk)?.count(), 0)
}

fn a_server_is_replaced_while_its_pod_runs_and_a_scripted_purge_keeps_its_volume(user: User) -> Result<()> {
    let lan = Lan::new()?;
    let first = lan.host(user)?;
    let second = lan.host(user)?;
    first.serve("")?;
    let join = format!(
        "--join {} --token {}",
        first.url(),
        first.skiff("token --server").succeeds()?.trim()
    );
    second.serve(join.as_str())?;
    let agent = format!("agent --local-server {}", second.node_options().join(" "));
    second.start(agent.as_str())?;
    first.wait_nodes_ready(&[&second])?;
    let ns = first.namespace()?;
    let [volume] = volumes(&ns, &second, ["data"])?;
    let container = || {
        ns.kubectl("get pod data -o jsonpath={.status.containerStatuses[0].containerID}")
            .succeeds()
    };
    let before = container()?;
    let answers = || {
        eventually("the pod", || {
            has(&ns.kubectl("exec data -- cat /v/file").succeeds()?, &["precious"])
        })
    };

    has(
        &second.skiff("server reset").fails(1)?,
        &["the server is running"],
    )?;
    first.skiff("server remove 2").succeeds()?;
    second.end("server", Signal::TERM)?;
    has(&second.skiff("server reset").succeeds()?, &["server.old"])?;
    has(&second.skiff("server").fails(1)?, &["was reset", "--join"])?;
    second.end("agent", Signal::TERM)?;
    second.start(agent.as_str())?;
    answers()?;
    second.serve(join.as_str())?;
    has(&first.skiff("server list -o json").succeeds()?, &["\"id\": 3"])?;
    second.end("agent", Signal::TERM)?;
    second.start(agent.as_str())?;
    answers()?;
    same(container()?, before)?;

    // The first server has no quorum without this one. The advice must not be one that deletes the volume.
    eventually("two voters", || {
        same(
            second.skiff("server list").succeeds()?.matches(" voter ").count(),
            2,
        )
    })?;
    let refusal = second.skiff("down --purge").fails(1)?;
    has(&refusal, &["loses the quorum", "down --yes"])?;
    ensure!(!refusal.contains("pass --yes"), "{refusal}");
    second.skiff("down --yes").succeeds()?;
    has(
        &second.skiff("down --purge").succeeds()?,
        &["may live on elsewhere", "--yes"],
    )?;
    volume.is_intact()
}

fn a_scripted_purge_of_a_single_machine_keeps_only_retained_volumes(user: User) -> Result<()> {
    let cluster = Cluster::start(user)?;
    let ns = cluster.namespace()?;
    let [retained, scratch] = volumes(&ns, &cluster, ["retained", "scratch"])?;
    retained.set_policy(&cluster, "Retain")?;
    has(
        &cluster.skiff("down --purge").succeeds()?,
        &["policy is Retain", "--yes"],
    )?;
    ensure!(!scratch.file.exists() && !cluster.data_dir().join("store").exists());
    cluster.up("").succeeds()?;
    has(&cluster.skiff("down --purge").succeeds()?, &[&retained.name])?;
    retained.is_intact()
}

fn a_restore_revives_no_deletion_and_undoes_no_retain(user: User) -> Result<()> {
    let cluster = Cluster::start(user)?;
    let ns = cluster.namespace()?;
    let [pending, retained, plain] = volumes(&ns, &cluster, ["pending", "retained", "plain"])?;
    ns.kubectl("delete pvc pending --wait=false").succeeds()?;
    let backup = cluster.home().join("backup").display().to_string();
    cluster.skiff(["backup", &backup]).succeeds()?;
    retained.set_policy(&cluster, "Retain")?;
    retained.wait_policy(&cluster, "Retain")?;
    cluster.down().succeeds()?;
    has(&cluster.skiff("server reset").fails(1)?, &["--yes"])?;
    cluster.skiff("server reset --yes").succeeds()?;
    has(&cluster.up("").fails(1)?, &["was reset"])?;
    // Without the old store, only the node knows of the later policy.
    skiff_sys::tree::remove(cluster.data_dir().join("server.old"))?;
    cluster.skiff(["restore", &backup]).succeeds()?;
    cluster.up("").succeeds()?;
    pending.wait_event(&cluster, &["VolumeRetained", "about to be deleted"])?;
    retained.wait_event(&cluster, &["VolumeRetained", "is kept"])?;

    ns.kubectl("delete pods,pvc --all").succeeds()?;
    plain.wait_reclaimed(&cluster)?;
    retained.wait_event(&cluster, &["VolumeFailedDelete"])?;
    retained.is_intact()?;
    pending.is_intact()?;
    pending.set_policy(&cluster, "Delete")?;
    pending.wait_reclaimed(&cluster)?;
    cluster
        .skiff(["volume", "delete", &retained.name, "--yes"])
        .succeeds()?;
    retained.wait_reclaimed(&cluster)
}

fn a_store_that_is_copied_back_revives_no_deletion(user: User) -> Result<()> {
    let cluster = Cluster::start(user)?;
    let ns = cluster.namespace()?;
    let [volume] = volumes(&ns, &cluster, ["data"])?;
    ns.kubectl("delete pvc data --wait=false").succeeds()?;
    cluster.down().succeeds()?;
    let store = cluster.data_dir().join("store");
    let copy = cluster.home().join("store");
    run(user.command("cp")?.arg("-a").args([&store, &copy]))?.succeeds()?;
    skiff_sys::tree::remove(&store)?;
    fs::rename(copy, store)?;
    cluster.up("").succeeds()?;
    ns.kubectl("delete pod data").succeeds()?;
    volume.wait_event(&cluster, &["VolumeRetained"])?;
    let get = format!("get pv {}", volume.name);
    eventually("the release", || {
        has(
            &cluster.kubectl(get.as_str()).succeeds()?,
            &["Retain", "Released"],
        )
    })?;
    volume.is_intact()
}

/// Runs `skiff` without the cluster's `SKIFF_RUN_DIR`.
fn without_run_dir(cluster: &Cluster, words: &str) -> Result<Output> {
    run(cluster.skiff_command(words)?.env_remove("SKIFF_RUN_DIR"))
}

fn commands_never_act_on_the_run_directory_of_another_cluster(user: User) -> Result<()> {
    let cluster = Cluster::start(user)?;
    let ns = cluster.namespace()?;
    let [volume] = volumes(&ns, &cluster, ["data"])?;
    let at = |name: &str| cluster.home().join(name).display().to_string();
    cluster
        .skiff(["volume", "export", &volume.name, &at("tar")])
        .succeeds()?;
    let import = format!("volume import {} {} --replace", volume.name, at("tar"));
    let purge_other = format!("--data-dir {} down --purge --yes", at("other"));
    let elsewhere = format!("--run-dir {} {import}", at("run"));
    has(
        &without_run_dir(&cluster, &import)?.fails(1)?,
        &["in use by a pod"],
    )?;
    has(
        &cluster.skiff(elsewhere.as_str()).fails(1)?,
        &["pass that --run-dir"],
    )?;
    has(
        &cluster.skiff(purge_other.as_str()).fails(1)?,
        &["pass that --data-dir"],
    )?;
    without_run_dir(&cluster, &purge_other)?.succeeds()?;
    without_run_dir(&cluster, "status")?.succeeds()?;

    for (flag, dir) in [
        ("--run-dir", cluster.data_dir()),
        ("--data-dir", cluster.run_dir()),
    ] {
        let mut mistaken = cluster.skiff_command(format!("{flag} {} down", dir.display()))?;
        mistaken
            .env("SKIFF_DATA_DIR", at("other"))
            .env_remove("SKIFF_RUN_DIR");
        has(&run(&mut mistaken)?.fails(1)?, &["directory, not a"])?;
    }

    // Release 0.2.0 kept no records.
    fs::remove_file(cluster.data_dir().join("run-dir.json"))?;
    fs::remove_file(cluster.run_dir().join("owner.json"))?;
    has(&without_run_dir(&cluster, &import)?.fails(1)?, &["cannot tell"])?;
    has(&cluster.skiff(purge_other).fails(1)?, &["pass that --data-dir"])?;
    has(&ns.kubectl("exec data -- cat /v/file").succeeds()?, &["precious"])?;

    // Pods outlive the monitor, the agent and the server.
    for role in [Role::Monitor, Role::Agent, Role::Server] {
        for process in cluster.processes_with(role) {
            process.kill();
            eventually("its end", || same(process.is_alive(), false))?;
        }
    }
    has(
        &without_run_dir(&cluster, "down --purge --yes")?.fails(1)?,
        &["belongs to a pod"],
    )?;
    volume.is_intact()
}

fn files_of_the_user_in_a_data_directory_stay(user: User) -> Result<()> {
    let cluster = Cluster::new(user)?;
    let data = cluster.data_dir();
    let script =
        "mkdir -p $0 && cd $0 && mkdir logs store && echo {} | tee cluster.json logs/app.log store/stock";
    run(user.command("sh")?.args(["-c", script]).arg(&data))?.succeeds()?;
    has(&cluster.up("").fails(1)?, &["is not a skiff directory"])?;
    has(
        &cluster.skiff("down --purge --yes").fails(1)?,
        &["is not a skiff directory"],
    )?;
    fs::remove_file(data.join("cluster.json"))?;
    fs::remove_file(data.join("store/stock"))?;
    let nested = format!("--run-dir {}", data.display());
    has(&cluster.up(nested).fails(1)?, &["separate --run-dir"])?;
    cluster.up("").succeeds()?;
    cluster.skiff("down --purge --yes").succeeds()?;
    same(fs::read_dir(&data)?.count(), 1)?;
    Ok(fs::remove_file(data.join("logs/app.log"))?)
}

fn an_agent_of_another_cluster_leaves_a_servers_settings_alone(user: User) -> Result<()> {
    let lan = Lan::new()?;
    let ours = lan.host(user)?;
    let other = lan.host(user)?;
    ours.serve("--cluster-domain ours.test")?;
    other.serve("")?;
    let settings = || fs::read_to_string(ours.data_dir().join("cluster.json"));
    let before = settings()?;
    let token = other.skiff("token").succeeds()?;
    let join = format!("agent --join {} --token {}", other.url(), token.trim());
    has(&ours.skiff(join).fails(1)?, &["holds a server", "--data-dir"])?;
    same(settings()?, before)
}

fn a_retain_that_the_agent_has_not_seen_survives_a_later_purge(user: User) -> Result<()> {
    let cluster = Cluster::start(user)?;
    let ns = cluster.namespace()?;
    let [volume] = volumes(&ns, &cluster, ["data"])?;
    for role in [Role::Monitor, Role::Agent] {
        for process in cluster.processes_with(role) {
            process.kill();
            eventually("its end", || same(process.is_alive(), false))?;
        }
    }
    volume.set_policy(&cluster, "Retain")?;
    for server in cluster.processes_with(Role::Server) {
        server.kill();
        eventually("its end", || same(server.is_alive(), false))?;
    }
    has(&cluster.skiff("down --purge").succeeds()?, &["policy is Retain"])?;
    volume.is_intact()
}

fn a_retain_that_the_agent_has_not_seen_survives_a_restore(user: User) -> Result<()> {
    let lan = Lan::new()?;
    let [server, node] = [lan.host(user)?, lan.host(user)?];
    server.serve("")?;
    node.join(&server, "")?;
    let ns = server.namespace()?;
    let [retained, plain] = volumes(&ns, &node, ["retained", "plain"])?;
    let backup = server.home().join("backup").display().to_string();
    server.skiff(["backup", &backup, "--objects-only"]).succeeds()?;
    node.end("agent", Signal::TERM)?;
    retained.set_policy(&server, "Retain")?;

    // The store that is replaced has the later policies. Without it, any volume may have been retained.
    for (has_old_store, expected) in [(true, "Retain Delete"), (false, "Retain Retain")] {
        server.end("server", Signal::TERM)?;
        server.skiff("server reset --yes").succeeds()?;
        if !has_old_store {
            skiff_sys::tree::remove(server.data_dir().join("server.old"))?;
        }
        server.skiff(["restore", &backup]).succeeds()?;
        server.serve("")?;
        let policies = "jsonpath={.items[*].spec.persistentVolumeReclaimPolicy}";
        let found = server.kubectl(["get", "pv", &retained.name, &plain.name, "-o", policies]);
        same(found.succeeds()?.as_str(), expected)?;
    }
    retained.wait_event(&server, &["VolumeRetained", "may have been retained"])
}

fn a_run_directory_of_a_stranger_is_refused(user: User) -> Result<()> {
    const OTHER_UID: u32 = 47_999;
    skiff_tests::need_root()?;
    let cluster = Cluster::new(user)?;
    let own = cluster.home().join("own");
    let planted = cluster.home().join("planted");
    let script = "mkdir $0 $1 && touch $0/file $1/server.foreground.json && ln -s $0 $1/agent";
    run(user.command("sh")?.args(["-c", script]).args([&own, &planted]))?.succeeds()?;
    std::os::unix::fs::chown(&planted, Some(OTHER_UID), None)?;
    let down = format!("--run-dir {} down", planted.display());
    has(&cluster.skiff(down).fails(1)?, &["belongs to user 47999"])?;
    ensure!(own.join("file").exists());
    Ok(())
}

fn a_mounted_store_is_neither_reset_nor_purged(user: User) -> Result<()> {
    let cluster = Cluster::start(user)?;
    cluster.down().succeeds()?;
    let store = cluster.data_dir().join("store");
    let disk = Disk::mount(&store, DiskKind::Memory, 1)?;
    let files = ["FORMAT", "log"].map(|name| store.join(name));
    files.iter().try_for_each(|file| fs::write(file, ""))?;
    fs::set_permissions(&store, fs::Permissions::from_mode(0o777))?;
    has(
        &cluster.skiff("server reset --yes").fails(1)?,
        &["is a mount point"],
    )?;
    ensure!(!cluster.data_dir().join("server.resetting").exists());
    cluster.skiff("down --purge --yes").fails(1)?;
    ensure!(files.iter().all(|file| file.exists()));
    drop(disk);
    cluster.skiff("down --purge --yes").succeeds()?;
    same(cluster.data_dir().exists(), false)
}
