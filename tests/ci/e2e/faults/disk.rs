//! A full disk: writes are refused with the reason, no acknowledged write is lost, and freeing space
//! recovers. The pod that filled it is evicted, or can be deleted.

use std::{fs::File, io::Read as _, process::Command};

use anyhow::{Context as _, Result, ensure};
use base64::{Engine as _, prelude::BASE64_STANDARD};
use k8s_openapi::api::core::v1::{ConfigMap, Pod};
use kube::{Api, api::PostParams};
use serde_json::json;
use skiff_tests::{
    Cluster, Disk, DiskKind, Process, Role, User, eventually, is_ready, need_root, run, shell_pod,
};
use tempfile::TempDir;

use crate::{has, pods::wait_failed, same};

skiff_tests::cases! {
    own: a_full_disk_refuses_writes_and_loses_nothing;
    ordinary:
        backups_to_another_disk_outlast_a_full_disk_and_a_chown,
        a_pod_that_fills_the_disk_is_evicted_or_can_be_deleted;
}

/// The most writes to try. This is more than fit, and makes the test fail if the disk never fills up.
const MAX_WRITES: usize = 2000;

/// A dedicated disk for everything the cluster writes. It is linked from the cluster's directory, not mounted
/// below it: clusters that start meanwhile have it in their mount namespaces too, and must not be taken for
/// this one.
struct SmallDisk<'a> {
    cluster: &'a Cluster,
    run: Option<Disk>,
    disk: Disk,
    _dir: TempDir,
}

impl<'a> SmallDisk<'a> {
    fn mount(cluster: &'a Cluster, user: User) -> Result<Self> {
        let dir = tempfile::Builder::new().prefix("disk-").tempdir_in("/tmp")?;
        let small = Self {
            cluster,
            run: None,
            disk: Disk::mount(dir.path(), DiskKind::Memory, 96)?,
            _dir: dir,
        };
        user.own(small.disk.path())?;
        let data = cluster.data_dir();
        let state = data.parent().context("the folder above")?;
        std::fs::remove_dir(state)?;
        std::os::unix::fs::symlink(small.disk.path(), state)?;
        Ok(small)
    }

    /// Gives the run directory a file system of its own, as `/run` is.
    fn without_run_dir(mut self, user: User) -> Result<Self> {
        let dir = self.disk.path().join("run");
        std::fs::create_dir(&dir)?;
        self.run = Some(Disk::mount(&dir, DiskKind::Memory, 8)?);
        user.own(&dir)?;
        Ok(self)
    }
}

impl Drop for SmallDisk<'_> {
    fn drop(&mut self) {
        let _ = self.disk.clear();
        // Running processes keep the disk busy.
        self.cluster.skiff("down --purge");
    }
}

/// Returns a ConfigMap of 8 KiB that the log cannot compress.
fn map(number: usize) -> Result<ConfigMap> {
    let mut noise = [0; 6 << 10];
    File::open("/dev/urandom")?.read_exact(&mut noise)?;
    Ok(serde_json::from_value(json!({
        "metadata": {"name": format!("m{number}")},
        "data": {"noise": BASE64_STANDARD.encode(noise)},
    }))?)
}

/// Uses up the space that the log has allocated ahead, and checks the refusal.
fn write_until_refused(mut write: impl FnMut(usize) -> Result<()>) -> Result<()> {
    let refused = (10..MAX_WRITES)
        .find_map(|number| write(number).err())
        .context("the disk is full, and writes are taken for ever")?;
    has(&format!("{refused:#}"), &["no space left"])
}

fn a_full_disk_refuses_writes_and_loses_nothing(user: User) -> Result<()> {
    need_root()?;
    let cluster = Cluster::new(user)?;
    let small = SmallDisk::mount(&cluster, user)?;
    cluster.up("").succeeds()?;
    let maps: Api<ConfigMap> = Api::namespaced(cluster.client_that_asks_once()?, "default");
    let mut acknowledged = Vec::new();
    let mut write = |number: usize| -> Result<()> {
        let map = map(number)?;
        cluster.block_on(maps.create(&PostParams::default(), &map))?;
        acknowledged.push(map);
        Ok(())
    };
    (0..10).try_for_each(&mut write)?;
    small.disk.fill()?;
    write_until_refused(&mut write)?;
    // Reading needs no disk.
    cluster.block_on(maps.get("m0"))?;
    for server in cluster.processes_with(Role::Server) {
        server.kill();
    }
    small.disk.clear()?;
    // Each attempt uses a new name, because an unanswered create may have succeeded.
    let mut names = MAX_WRITES..;
    eventually("writes again", || write(names.next().context("a number")?))?;
    for map in &acknowledged {
        let name = map.metadata.name.as_deref().unwrap_or_default();
        let stored = cluster.block_on(maps.get(name))?;
        same(stored.data, map.data.clone())?;
    }
    Ok(())
}

fn a_pod_that_fills_the_disk_is_evicted_or_can_be_deleted(user: User) -> Result<()> {
    need_root()?;
    let cluster = Cluster::new(user)?;
    let small = SmallDisk::mount(&cluster, user)?;
    let disk = small.disk.path();
    run(Command::new("mount")
        .args(["-o", "remount,nr_inodes=4000"])
        .arg(disk))?
    .succeeds()?;
    cluster
        .up("--eviction-pressure-transition-period=0s")
        .succeeds()?;
    let ns = cluster.namespace()?;
    let image = cluster.image("v1")?;
    let pod = |name: &str, work: &str| {
        let script = format!("trap exit TERM; cd /scratch; while :; do {work}; sleep 0.1; done 2>/dev/null");
        let mut pod = shell_pod(name, &image, &script);
        pod["spec"]["volumes"] = json!([{"name": "scratch", "emptyDir": {}}]);
        pod["spec"]["containers"][0]["volumeMounts"] = json!([{"name": "scratch", "mountPath": "/scratch"}]);
        pod
    };
    let fill = "cat /dev/zero >>file";
    let wait_for_relief = || {
        eventually("the pressure to end", || {
            let pressure = "{.items[0].status.conditions[?(@.type=='DiskPressure')].status}{.items[0].spec.taints[*].key}";
            same(
                cluster
                    .kubectl(["get", "nodes", "-o", &format!("jsonpath={pressure}")])
                    .succeeds()?
                    .as_str(),
                "False",
            )
        })
    };
    ns.apply(&[pod("bystander", "sleep 1")])?;
    ns.wait_ready("bystander")?;

    for (name, work, resource) in [
        ("bytes", fill, "ephemeral-storage"),
        ("inodes", "touch $(seq 4000)", "inodes"),
    ] {
        ns.apply(&[pod(name, work)])?;
        let message = wait_failed(&ns, name, "Evicted")?.message.context("a message")?;
        has(
            &message,
            &[&format!("The node was low on resource: {resource}. ")],
        )?;
        wait_for_relief()?;
    }

    // Nothing evicts a critical pod, and it takes whatever space becomes free.
    let mut critical = pod("critical", fill);
    critical["spec"]["priorityClassName"] = json!("system-node-critical");
    ns.apply(&[critical])?;
    eventually("a full disk", || same(rustix::fs::statvfs(disk)?.f_bavail, 0))?;
    let maps: Api<ConfigMap> = Api::namespaced(cluster.client_that_asks_once()?, ns.name());
    let write = |number| {
        Ok(cluster
            .block_on(maps.create(&PostParams::default(), &map(number)?))
            .map(drop)?)
    };
    write_until_refused(write)?;
    for role in [Role::Server, Role::Agent] {
        cluster.processes_with(role).iter().for_each(Process::kill);
    }
    eventually("the restarted server", || {
        ns.kubectl("get pod critical").succeeds()
    })?;
    ns.kubectl("delete pod critical --wait=false").succeeds()?;
    ns.wait_gone::<Pod>("critical")?;
    wait_for_relief()?;
    ns.kubectl("create configmap afterwards").succeeds()?;
    ensure!(
        is_ready(&ns.get("bystander")?),
        "a pod that uses no disk was evicted"
    );
    Ok(())
}

fn backups_to_another_disk_outlast_a_full_disk_and_a_chown(user: User) -> Result<()> {
    need_root()?;
    let cluster = Cluster::new(user)?;
    let small = SmallDisk::mount(&cluster, user)?.without_run_dir(user)?;
    let dir = tempfile::tempdir_in("/tmp")?;
    user.own(dir.path())?;
    cluster
        .up(format!(
            "--backup-interval 1s --backup-keep 1 --backup-dir {}",
            dir.path().display()
        ))
        .succeeds()?;
    let next_backup = || {
        let since = jiff::Timestamp::now();
        eventually("a backup that replaces the last", || {
            let status: serde_json::Value = serde_json::from_str(&cluster.skiff("status -o json").stdout)?;
            let last: jiff::Timestamp = status["backup"]["lastSuccess"]
                .as_str()
                .context("no backup")?
                .parse()?;
            ensure!(last > since && dir.path().read_dir()?.count() == 1, "{status}");
            Ok(())
        })
    };
    next_backup()?;
    small.disk.fill()?;
    next_backup()?;
    has(&cluster.skiff("status").fails(1)?, &["not healthy"])?;
    small.disk.clear()?;
    run(Command::new("chown")
        .args(["--reference=.", "FORMAT"])
        .current_dir(cluster.data_dir().join("store")))?
    .succeeds()?;
    next_backup()?;
    cluster.down().succeeds()?;
    Ok(())
}
