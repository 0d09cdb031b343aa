//! `Bidirectional` mounts, and the kubelet's directory.

use anyhow::{Context as _, Result};
use serde_json::json;
use skiff_tests::{Role, User, eventually};

use super::{has_event, in_pod, mounting, on_host, on_own_machine, start};
use crate::same;

skiff_tests::cases! {
    own: mounts_propagate_and_leave_the_hosts_kubelet_and_disks_alone,
        a_pod_with_the_hosts_dev_has_a_terminal_and_leaves_no_mount;
}

fn mounts_propagate_and_leave_the_hosts_kubelet_and_disks_alone(user: User) -> Result<()> {
    on_own_machine(user, "", |host| {
        on_host(
            "cd /var/lib; mkdir -p kubelet/pods/foreign mnt/disk mnt/a mnt/b mnt/late
             mount -t tmpfs disk mnt/disk; touch mnt/disk/data",
        )?;
        let machine = || on_host("find /var/lib; grep -v ' /tmp/' /proc/self/mounts");
        let before = machine()?;
        let ns = host.namespace()?;
        let mut bare = mounting(&ns, "bare", &[("/var", "/v", "None")])?;
        bare["spec"]["automountServiceAccountToken"] = false.into();
        bare["spec"]["containers"][0]["securityContext"] = json!({"runAsUser": 65534, "runAsGroup": 65534});
        ns.apply(&[bare])?;
        let bare = ns.wait_ready("bare")?.metadata.uid.context("a uid")?;
        let mut sidecar = mounting(&ns, "sidecar", &[])?;
        sidecar["spec"]["volumes"] = json!([{"name": "v0", "emptyDir": {}}]);
        sidecar["spec"]["containers"][0]["volumeMounts"] = json!([
            {"name": "v0", "mountPath": "/s", "mountPropagation": "Bidirectional"},
            {"name": "v0", "mountPath": "/t", "mountPropagation": "HostToContainer"},
            {"name": "v0", "mountPath": "/u", "mountPropagation": "None"},
        ]);
        ns.apply(&[sidecar])?;
        let uid = ns.wait_ready("sidecar")?.metadata.uid.context("a uid")?;
        // The pod leaves this mount behind, and must still be deleted.
        in_pod(
            &ns,
            "sidecar",
            "touch /s/file; mkdir /s/m; mount -t tmpfs m /s/m; touch /s/m/x; ls /t/m/x; test ! -e /u/m/x",
        )?;

        start(
            &ns,
            "watcher",
            &[
                ("/var/lib/kubelet", "/k", "HostToContainer"),
                ("/var/lib/mnt", "/m", "HostToContainer"),
            ],
        )?;
        has_event(&ns, "watcher", &["HostPathOfAnotherKubelet"])?;
        let shown = format!(
            "test ! -e /k/pods/foreign; ls /k/pods/{bare} /k/pods/{uid}/volumes/kubernetes.io~empty-dir/v0/file"
        );
        eventually("another pod's volume", || in_pod(&ns, "watcher", &shown))?;

        crate::has(
            &ns.kubectl("exec bare -- ls /v/lib/kubelet/pods").fails(1)?,
            &["Permission denied"],
        )?;

        host.processes_with(Role::Agent).pop().context("an agent")?.kill();
        start(
            &ns,
            "driver",
            &[
                ("/", "/host", "Bidirectional"),
                ("/var/lib/mnt", "/m", "Bidirectional"),
                ("/var/lib/mnt/disk", "/m/disk", "Bidirectional"),
            ],
        )?;
        eventually("the new agent's streams", || in_pod(&ns, "driver", "true"))?;
        in_pod(
            &ns,
            "driver",
            "cd /host/var/lib; mkdir kubelet/plugins/p
             for dir in /m/a mnt/b kubelet/plugins/p; do mount -t tmpfs pod $dir; touch $dir/x; done",
        )?;
        in_pod(&ns, "watcher", "ls /m/a/x /m/b/x /k/plugins/p/x")?;
        on_host("mount -t tmpfs late /var/lib/mnt/late; touch /var/lib/mnt/late/x")?;
        in_pod(&ns, "driver", "ls /m/late/x /m/disk/data")?;

        ns.kubectl("delete pod driver sidecar").succeeds()?;
        in_pod(
            &ns,
            "watcher",
            &format!("test ! -e /k/pods/{uid}; ls /m/a/x /m/disk/data"),
        )?;
        if user == User::Root {
            on_host("cd /var/lib/mnt; ls a/x b/x; umount a b")?;
        } else {
            has_event(&ns, "driver", &["MountPropagationLimited", "rootless"])?;
        }
        on_host("umount /var/lib/mnt/late")?;
        same(machine()?, before)
    })
}

fn a_pod_with_the_hosts_dev_has_a_terminal_and_leaves_no_mount(user: User) -> Result<()> {
    on_own_machine(user, "", |host| {
        let mounts = || on_host("grep ' /dev' /proc/self/mounts");
        let before = mounts()?;
        let ns = host.namespace()?;
        let mut pod = mounting(&ns, "driver", &[("/dev", "/dev", "Bidirectional")])?;
        pod["spec"]["hostIPC"] = true.into();
        pod["spec"]["containers"][0]["tty"] = true.into();
        ns.apply(&[pod])?;
        ns.wait_ready("driver")?;
        crate::has(&in_pod(&ns, "driver", "readlink /proc/1/fd/1")?, &["/dev/pts/"])?;
        same(mounts()?, before)
    })
}
