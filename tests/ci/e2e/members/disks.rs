//! Disks of members that are full, read-only or damaged, while clients write through all members.

use std::{fs::File, io::Read as _, path::PathBuf, time::Instant};

use anyhow::{Context, Result, ensure};
use k8s_openapi::{ByteString, api::rbac::v1::RoleBinding};
use kube::api::{Api, DeleteParams, ListParams, PostParams};
use serde_json::json;
use skiff_tests::{DiskKind, Members, eventually};

use super::{
    failover::MAX_OUTAGE,
    writers::{Writers, map, maps, refused, takes_writes},
};
use crate::{has, same};

skiff_tests::cases! {
    plain:
        a_member_with_a_full_disk_serves_current_reads_with_current_rights,
        members_whose_disks_are_full_read_only_or_damaged_cost_nobody_a_write,
        a_disk_that_fails_under_the_leader_costs_nobody_a_write;
}

/// Enough for the log's files of 8 MiB; little enough to be filled.
const MEBIBYTES: u32 = 64;

fn members_whose_disks_are_full_read_only_or_damaged_cost_nobody_a_write() -> Result<()> {
    let members = Members::start_on_disks(3, DiskKind::Memory, MEBIBYTES)?;
    let leader = members.leader(0)?;
    let other = (leader + 1) % 3;
    let third = (leader + 2) % 3;
    let writers = Writers::start(&members, &[0, 1, 2], "disks")?;
    writers.more(20)?;

    // Full, for a follower and then for the leader, which hands over.
    for full in [other, leader] {
        let leads = members.leader(third)? == full;
        members.with_disk(full, |disk| disk.fill())?;
        let begun = Instant::now();
        eventually("the full disk to be met", || {
            members.block_on(write_ballast(&members, full))?;
            members
                .block_on(refused(&members, full, "no space left"))
                .map(drop)
        })?;
        let (code, checks) = readiness(&members, full)?;
        ensure!(code == 500, "{code}: {checks}");
        has(&checks, &["[-]disk failed: no space left for the Raft log"])?;
        let gap = writers.gap(begun)?;
        println!("a full disk (leads: {leads}): writes again after {gap:?}");
        skiff_test_skip::record_time("writes-after-full-disk", gap, MAX_OUTAGE);
        eventually("a leader with space", || {
            ensure!(members.leader(third)? != full);
            Ok(())
        })?;
        has(&members.skiff(third, "status").fails(1)?, &["StoreUnwritable"])?;
        writers.more(20)?;
        members.with_disk(full, |disk| disk.clear())?;
        takes_writes(&members, full)?;
        let (code, checks) = readiness(&members, full)?;
        ensure!(code == 200, "{code}: {checks}");
    }

    // On a read-only disk the server reports the problem and exits. It returns once the disk is writable.
    members.kill(other);
    members.with_disk(other, |disk| disk.set_read_only(true))?;
    members.launch(other, "")?;
    ensure!(!members.ended(other)?, "it must not end well");
    has(&members.log_of(other), &["Read-only file system", "data-"])?;
    writers.more(20)?;
    members.with_disk(other, |disk| disk.set_read_only(false))?;
    members.launch(other, "")?;
    members.serves(other)?;

    // The log's tail is damaged while the server is down: any damage is refused with instructions, and they
    // work.
    writers.more(20)?;
    let id = members.id(third, other)?;
    members.kill(third);
    let (newest, data) = newest_segment(&members, third)?;
    let end = data.iter().rposition(|byte| *byte != 0).context("an empty log")? + 1;
    let turned = |at: usize| {
        let mut data = data.clone();
        data[at] ^= 0x10;
        data
    };
    for (damage, damaged) in [
        ("a bit of the last record", turned(end - 1)),
        ("a bit in the middle", turned(end / 2)),
        ("half of it is missing", data[..end / 2].to_vec()),
    ] {
        std::fs::write(&newest, damaged)?;
        let said_before = members.log_of(third).len();
        members.launch(third, "")?;
        ensure!(!members.ended(third)?, "{damage}: it must not serve");
        let said = members.log_of(third)[said_before..].to_owned();
        has(
            &said,
            &["is corrupt", "skiff server remove", "skiff server reset"],
        )
        .context(damage)?;
    }
    members
        .skiff(other, ["server", "remove", &id.to_string()].as_slice())
        .succeeds()?;
    let new = members.join(other)?;
    members.serves(new)?;
    writers.more(20)?;
    let count = writers.finish(&[leader, other, new])?;
    println!("{count} writes were acknowledged, and are there");
    Ok(())
}

fn a_member_with_a_full_disk_serves_current_reads_with_current_rights() -> Result<()> {
    let members = Members::start_on_disks(3, DiskKind::Memory, MEBIBYTES)?;
    let leader = members.leader(0)?;
    let full = (leader + 1) % 3;
    let bindings: Api<RoleBinding> = Api::namespaced(members.block_on(members.connect(leader))?, "default");
    let binding: RoleBinding = serde_json::from_value(json!({"metadata": {"name": "ada"},
        "roleRef": {"apiGroup": "rbac.authorization.k8s.io", "kind": "ClusterRole", "name": "view"},
        "subjects": [{"kind": "User", "name": "ada"}]}))?;
    members.block_on(bindings.create(&PostParams::default(), &binding))?;
    let code = |path: &str, user: Option<&str>| {
        members.block_on(async {
            let mut request = http::Request::get(path);
            if let Some(user) = user {
                request = request.header("impersonate-user", user);
            }
            let request = request.body(kube::client::Body::empty())?;
            let response = members.connect(full).await?.send(request).await?;
            anyhow::Ok(response.status().as_u16())
        })
    };
    let all = "/api/v1/namespaces/default/configmaps";
    eventually("the role", || same(code(all, Some("ada"))?, 200))?;
    members.with_disk(full, |disk| disk.fill())?;
    eventually("the full disk to be met", || {
        members.block_on(write_ballast(&members, full))?;
        members.block_on(refused(&members, full, "no space left"))
    })?;

    // This creates the ConfigMap, which the full member cannot store.
    takes_writes(&members, leader)?;
    let taken = format!("{all}/taken");
    same(code(&taken, Some("ada"))?, 200)?;
    same(code(&format!("{all}?watch=true"), None)?, 200)?;
    members.block_on(bindings.delete("ada", &DeleteParams::default()))?;
    eventually("the loss of the role", || same(code(&taken, Some("ada"))?, 403))?;
    // Not even an administrator may speak for a client.
    same(code("/skiff/v1/raft/client?address=127.0.0.1", None)?, 403)?;

    for other in [leader, (leader + 2) % 3] {
        members.kill(other);
    }
    same(code(&taken, None)?, 503)?;
    same(code(&format!("{all}?resourceVersion=0"), None)?, 200)
}

/// The kernel makes the disk read-only while the server runs. That server serves reads and reports why
/// it refuses more; the others continue.
fn a_disk_that_fails_under_the_leader_costs_nobody_a_write() -> Result<()> {
    let members = Members::start_on_disks(3, DiskKind::Device, MEBIBYTES)?;
    let leader = members.leader(0)?;
    let writers = Writers::start(&members, &[0, 1, 2], "fails")?;
    writers.more(20)?;
    members.with_disk(leader, |disk| disk.fail())?;
    let begun = Instant::now();
    let gap = writers.gap(begun)?;
    skiff_test_skip::record_time("writes-after-leader-disk-failure", gap, MAX_OUTAGE);
    members.block_on(refused(&members, leader, "the store of this server is closed: "))?;
    let (code, checks) = readiness(&members, leader)?;
    ensure!(code == 500, "{code}: {checks}");
    has(&checks, &["[-]disk failed: closed: "])?;
    // A later write is refused, whereas an fsync in progress gets the I/O error itself.
    let reasons = ["Read-only file system", "Input/output error"];
    ensure!(reasons.iter().any(|reason| checks.contains(reason)), "{checks}");
    // The read accepts stale data, because only members that can write know whether anything has changed
    // since.
    let stale = ListParams {
        resource_version: Some("0".into()),
        ..ListParams::default()
    };
    let listed = members.block_on(async {
        let list = maps(&members, leader).await?.list(&stale).await?;
        anyhow::Ok(list.items.len())
    })?;
    ensure!(listed >= 20, "it shows {listed} objects");
    members.kill(leader);
    members.with_disk(leader, |disk| disk.mend())?;
    members.launch(leader, "")?;
    members.serves(leader)?;
    writers.more(20)?;
    let count = writers.finish(&[0, 1, 2])?;
    println!("{count} writes were acknowledged, and are there");
    Ok(())
}

/// Uses up some of the log's preallocated space, for which the writers' small objects need over a minute on a
/// busy machine.
async fn write_ballast(members: &Members, number: usize) -> Result<()> {
    let mut ballast = map("")?;
    ballast.metadata.generate_name = Some("ballast-".into());
    // The bytes are random, because the log is compressed.
    let mut bytes = vec![0; 32 << 10];
    File::open("/dev/urandom")?.read_exact(&mut bytes)?;
    ballast.binary_data = Some([("random".to_owned(), ByteString(bytes))].into());
    // The caller checks the refusal.
    let _ = maps(members, number)
        .await?
        .create(&PostParams::default(), &ballast)
        .await;
    Ok(())
}

/// Status and checks of `/readyz?verbose`.
fn readiness(members: &Members, number: usize) -> Result<(u16, String)> {
    members.block_on(async {
        let request = http::Request::get("/readyz?verbose").body(Vec::new())?;
        match members.connect(number).await?.request_text(request).await {
            Ok(checks) => Ok((200, checks)),
            Err(kube::Error::Api(answer)) => Ok((answer.code, answer.message)),
            Err(error) => Err(error.into()),
        }
    })
}

/// The newest file of a member's log.
fn newest_segment(members: &Members, number: usize) -> Result<(PathBuf, Vec<u8>)> {
    let log = members.data(number).join("store/log");
    let files = std::fs::read_dir(&log)?.map(|file| Ok(file?.path()));
    let mut files = files.collect::<Result<Vec<_>>>()?;
    files.retain(|path| path.extension().is_some_and(|extension| extension == "raftlog"));
    files.sort();
    let newest = files.pop().context("no log")?;
    let data = std::fs::read(&newest)?;
    Ok((newest, data))
}
