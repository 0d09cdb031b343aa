//! Standby copies and failover.

use std::fs;

use anyhow::{Context as _, Result};
use jiff::Timestamp;
use rustix::process::Signal;
use serde_json::json;
use skiff_tests::{Namespace, User, eventually};

use super::{
    Site, copies, files, history, in_writer, start_writer, volume, wait_empty, wait_status, wait_writer,
};
use crate::{has, same};

skiff_tests::cases! {
    ordinary: a_standby_takes_over_and_the_old_owner_sets_its_copy_aside;
}

/// Waits until the standby copy on `node` has every write so far. Returns the volume's name.
fn wait_standby(ns: &Namespace<'_>, node: &str) -> Result<String> {
    let now = Timestamp::now();
    let status = wait_status(ns, "data", "the standby copy", |status| {
        let standby = &status["standbys"][0];
        standby["node"] == node && standby["time"].as_str().and_then(|time| time.parse().ok()) > Some(now)
    })?;
    Ok(status["volume"].as_str().context("the volume")?.into())
}

fn a_standby_takes_over_and_the_old_owner_sets_its_copy_aside(user: User) -> Result<()> {
    let site = Site::start(&[user; 3])?;
    let [first, second, third] = [0, 1, 2].map(|index| &site.nodes[index]);
    site.run(|ns| {
        start_writer(ns, &["data"])?;
        in_writer(ns, "touch /v/data/early")?;
        ns.kubectl("annotate pvc data skiff.dev/standby-interval=1s skiff.dev/standby-node=host-2 skiff.dev/quiesce=stop").succeeds()?;
        nodes_keep_to_their_part(ns, &wait_standby(ns, "host-2")?)?;
        let unconfirmed = volume(ns, "failover data");
        has(&unconfirmed.stdout, &["the standby copy on host-2 has the data of", "s old)"])?;
        has(&unconfirmed.fails(1)?, &["--yes"])?;

        // The pod outlives its agent, as behind a partition. The patch saves the wait for the node's lease.
        first.end("agent", Signal::KILL)?;
        fs::write(files(first, "pvc-")?.join("late"), "only here")?;
        ns.kubectl(r#"patch node host-1 --subresource=status -p {"status":{"conditions":[{"type":"Ready","status":"Unknown"}]}}"#).succeeds()?;
        eventually("the diagnosis", || {
            let why = site.server.skiff(format!("why -n {} pvc/data", ns.name()));
            has(&why.stdout, &["FailoverAvailable", "skiff volume failover"])
        })?;
        ns.kubectl("taint node host-1 node.kubernetes.io/out-of-service:NoExecute").succeeds()?;
        wait_writer(ns, "host-2")?;
        same(in_writer(ns, "ls /v/data")?.as_str(), "early\nlog\n")?;
        has(&volume(ns, "status data").succeeds()?, &["failed over from node host-1 to host-2, with the data of"])?;
        ns.kubectl("annotate --overwrite pvc data skiff.dev/standby-node=host-3").succeeds()?;

        first.join(&site.server, "")?;
        let aside = eventually("the copy to be set aside", || files(first, "-aside-"))?;
        has(&first.skiff("volume list").succeeds()?, &["-aside-"])?;

        wait_standby(ns, "host-3")?;
        has(&volume(ns, "failover data --yes").succeeds()?, &["failed over to host-3, with the data of"])?;
        wait_writer(ns, "host-3")?;
        let starts = history(&in_writer(ns, "cat /v/data/log")?)?.replace("stop, ", "");
        same(starts.as_str(), "start host-1, start host-2, start host-3")?;
        ns.kubectl("annotate pvc data skiff.dev/standby-node-").succeeds()?;
        wait_standby(ns, "host-2")?;

        ns.kubectl("delete statefulset/db pvc/data").succeeds()?;
        eventually("the volume to go", || same(ns.kubectl("get pv -o name").succeeds()?.as_str(), ""))?;
        wait_empty(third)?;
        for node in [first, second] {
            eventually("the other copies to go", || same(copies(node)?.len(), 1))?;
            files(node, "-aside-")?;
        }
        same(fs::read_to_string(aside.join("late"))?.as_str(), "only here")
    })
}

/// `host-2` has the standby copy, and `host-3` has no part in the volume.
fn nodes_keep_to_their_part(ns: &Namespace<'_>, volume: &str) -> Result<()> {
    let by = |node: &str, words: &str| {
        ns.kubectl(format!("--as=system:node:{node} --as-group=system:nodes {words}"))
    };
    let patch = |metadata| {
        format!(
            "patch pv {volume} --type=merge -p {}",
            json!({"metadata": metadata})
        )
    };
    let watched = "get pv -l member.volume.skiff.dev/host-2";
    has(&by("host-2", watched).succeeds()?, &[volume])?;
    for (node, words) in [
        ("host-3", watched.into()),
        ("host-3", format!("get pv {volume}")),
        ("host-2", patch(json!({"labels": {"skiff.dev/node": "host-2"}}))),
        (
            "host-2",
            patch(json!({"annotations": {"report.volume.skiff.dev/host-1": "{}"}})),
        ),
    ] {
        has(&by(node, &words).fails(1)?, &["Forbidden"])?;
    }
    Ok(())
}
