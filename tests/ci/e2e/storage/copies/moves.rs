//! Moves, by command and by a drain.

use std::{fs, os::unix::fs::MetadataExt as _, path::Path};

use anyhow::{Result, ensure};
use rustix::{fs::XattrFlags, process::Signal};
use skiff_tests::{Namespace, User};

use super::{
    Site, files, first_claim, history, in_writer, run_in, start_writer, volume, volume_in_background,
    wait_empty, wait_status, wait_writer,
};
use crate::{has, same};

skiff_tests::cases! {
    ordinary:
        moves_under_writes_lose_no_row,
        metadata_survives_other_id_ranges_and_root;
}

fn moves_under_writes_lose_no_row(user: User) -> Result<()> {
    let site = Site::start(&[user, user])?;
    site.run(|ns| {
        let writer = start_writer(ns, &["data", "wal"])?;
        let sum = in_writer(ns, "head -c 16000000 /dev/urandom | tee /v/data/big | md5sum")?;
        has(&volume(ns, "move data --to nowhere").fails(1)?, &["nowhere"])?;
        has(&volume(ns, "move data --cancel").fails(1)?, &["not moving"])?;
        has(
            &volume(ns, "move data --to host-1").succeeds()?,
            &["already on host-1"],
        )?;

        // At this rate the copy outlasts every deadline of the test.
        ns.kubectl("annotate node host-1 skiff.dev/volume-transfer-rate=128Ki")
            .succeeds()?;
        cancel(&site, ns)?;
        same(ns.wait_ready("db-0")?.metadata.uid, writer.metadata.uid)?;
        resume(&site, ns)?;
        wait_writer(ns, "host-2")?;
        wait_empty(&site.nodes[0])?;

        ns.kubectl("annotate pvc data wal skiff.dev/follow-pod=true")
            .succeeds()?;
        ns.kubectl("drain host-2").succeeds()?;
        wait_writer(ns, "host-1")?;
        for claim in ["data", "wal"] {
            let log = in_writer(ns, &format!("cat /v/{claim}/log"))?;
            same(
                history(&log)?.as_str(),
                "start host-1, stop, start host-2, stop, start host-1",
            )?;
        }
        same(in_writer(ns, "md5sum </v/data/big")?, sum)?;
        wait_empty(&site.nodes[1])
    })
}

fn wait_progress(ns: &Namespace<'_>) -> Result<()> {
    wait_status(ns, "data", "progress", |status| {
        status["activity"]["bytes"].as_u64() > Some(0)
    })
    .map(drop)
}

fn cancel(site: &Site, ns: &Namespace<'_>) -> Result<()> {
    let mover = volume_in_background(ns, "move data --to host-2")?;
    wait_progress(ns)?;
    has(
        &site.server.skiff("status").succeeds()?,
        &["/data: moving to host-2", "/wal: moving to host-2"],
    )?;
    has(
        &volume(ns, "move data --cancel").succeeds()?,
        &["stays on host-1"],
    )?;
    let (code, text) = mover.end()?;
    has(&text, &["stays on node host-1"])?;
    same(code, 1)?;
    wait_empty(&site.nodes[1])
}

/// Interrupts the command, and kills the target's agent and the server.
fn resume(site: &Site, ns: &Namespace<'_>) -> Result<()> {
    let attach = || {
        let mut mover = volume_in_background(ns, "move data --to host-2")?;
        mover
            .line(|line| line.starts_with("moving to host-2"))
            .map(|_| mover)
    };
    let first = attach()?;
    first.interrupt();
    has(&first.end()?.1, &["the move goes on"])?;
    let mut second = attach()?;
    wait_progress(ns)?;
    site.nodes[1].end("agent", Signal::KILL)?;
    second.line(|line| line.ends_with("(retrying)"))?;
    ns.kubectl("annotate node host-1 skiff.dev/volume-transfer-rate-")
        .succeeds()?;
    site.server.end("server", Signal::KILL)?;
    site.server.serve("")?;
    site.nodes[1].join(&site.server, "")?;
    let (code, text) = second.end()?;
    has(&text, &["/data to host-2; it was unavailable for"])?;
    same(code, 0)
}

fn metadata_survives_other_id_ranges_and_root(user: User) -> Result<()> {
    const CREATE: &str = "mkdir -m 2750 dir; echo row >dir/file; ln dir/file hard; ln -s dir/file soft; mkfifo fifo; touch closed
        echo end | dd of=holes bs=1M seek=8 2>/dev/null
        chown -R 999:998 dir; chown -h 7:8 soft; chown 5:6 .; chmod 4711 hard; chmod 0 closed";
    const LIST: &str = "stat -c '%N %F %u:%g %a %h' . * dir/*; md5sum hard holes";
    let site = Site::start(&[user, user, User::Root])?;
    site.run(|ns| {
        ns.apply(&[first_claim("data")])?;
        let listing = run_in(ns, "data", &format!("{CREATE}; {LIST}"))?;
        has(&listing, &["999:998 4711 2"])?;
        // The image's tools know neither extended attributes nor nanoseconds.
        let root = files(&site.nodes[0], "pvc-")?;
        rustix::fs::setxattr(root.join("hard"), "user.note", b"kept", XattrFlags::empty())?;
        let original = times(&root)?;
        for (index, host_uid) in [(1, 3_000_998), (2, 999), (0, 2_000_998)] {
            let node = &site.nodes[index];
            wait_empty(node)?;
            volume(ns, &format!("move data --to {}", node.name())).succeeds()?;
            same(&run_in(ns, "data", LIST)?, &listing)?;
            let root = files(node, "pvc-")?;
            let mut note = [0; 4];
            same(fs::metadata(root.join("hard"))?.uid(), host_uid)?;
            same(&times(&root)?, &original)?;
            rustix::fs::getxattr(root.join("dir/file"), "user.note", &mut note)?;
            same(&note, b"kept")?;
            ensure!(
                fs::metadata(root.join("holes"))?.blocks() < 1024,
                "the hole was filled"
            );
        }
        Ok(())
    })
}

fn times(root: &Path) -> Result<Vec<std::time::SystemTime>> {
    let names = [".", "dir", "hard", "soft", "fifo", "holes"];
    names
        .iter()
        .map(|name| Ok(fs::symlink_metadata(root.join(name))?.modified()?))
        .collect()
}
