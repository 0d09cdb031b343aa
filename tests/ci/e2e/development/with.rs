//! `skiff with`.

use std::fs;

use anyhow::{Result, ensure};
use skiff_tests::{Lan, User, eventually, shell_pod};

use super::{Named, registry_flag, write_manifest};
use crate::{has, same};

skiff_tests::cases! {
    own: a_failed_command_gets_diagnostics_and_other_clusters_stay;
    ordinary: the_cluster_is_removed_on_any_exit;
}

fn a_failed_command_gets_diagnostics_and_other_clusters_stay(user: User) -> Result<()> {
    let lan = Lan::new()?;
    let host = lan.host(user)?;
    let named = Named(&host);
    host.up("").succeeds()?;
    let mut pod = shell_pod("p", &host.image("v1")?, "echo out of $((6 * 7)); exit 3");
    pod["spec"]["restartPolicy"] = "Never".into();
    let dir = write_manifest(&host, "pod.yaml", &[pod])?;
    let script = "kubectl --kubeconfig $SKIFF_DATA_DIR/kubeconfig get pod p -o name;\n\
                  until kubectl get pod p | grep -q Error; do sleep 0.1; done; exit 9";
    let output = host.skiff([
        "with",
        "--manifests",
        &dir,
        &registry_flag(&host)?,
        "--",
        "sh",
        "-c",
        script,
    ]);
    same(output.stdout.as_str(), "pod/p\n")?;
    has(
        &output.fails(9)?,
        &[
            "pod default/p",
            "exit code 3",
            "out of 42",
            "Pod p in default: Error",
        ],
    )?;
    same(named.list()?.len(), 0)?;
    has(
        &host.skiff("with --name a -- true").fails(1)?,
        &["leave out --name"],
    )?;
    has(&host.kubectl("get pod p").fails(1)?, &["not found"])
}

fn the_cluster_is_removed_on_any_exit(user: User) -> Result<()> {
    let lan = Lan::new()?;
    let host = lan.host(user)?;
    let _named = Named(&host);
    let nothing_is_left = || {
        same(host.processes(), Vec::new())?;
        ensure!(fs::read_dir(host.data_dir().join("clusters"))?.next().is_none());
        Ok(())
    };
    let with = |script| host.skiff(["with", "--", "sh", "-c", script]);
    has(
        &with("/proc/$PPID/exe exec -- kubectl get services").succeeds()?,
        &["kubernetes"],
    )?;
    nothing_is_left()?;
    with("kill -TERM $PPID; exec sleep 1000").fails(143)?;
    nothing_is_left()?;
    has(
        &host.skiff("with --manifests /nowhere -- true").fails(1)?,
        &["/nowhere"],
    )?;
    nothing_is_left()?;
    same(
        with("echo started; kill -KILL $PPID").stdout.as_str(),
        "started\n",
    )?;
    eventually("the removal", nothing_is_left)
}
