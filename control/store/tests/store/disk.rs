//! Tests the store's files, its disk usage, and disk failures.

use std::{
    os::unix::fs::PermissionsExt,
    path::{Path, PathBuf},
    time::Instant,
};

use skiff_store::{FirstStart, snapshot};

use super::{wires::Wires, *};

#[tokio::test]
async fn checkpoints_bound_the_log_and_do_not_lose_what_comes_meanwhile() {
    let dir = tempfile::tempdir().unwrap();
    let config = Config {
        checkpoint_log_bytes: 1 << 20,
        history_bytes: 1 << 20,
        ..Config::new(dir.path())
    };
    let store = soon(Store::open(config.clone())).await.unwrap();
    // The loop writes 32 MiB, of which 640 KiB stay live.
    for number in 0..512 {
        let noise = noise(number, 64 << 10);
        soon(store.commit(put(&format!("/{}", number % 10), &noise)))
            .await
            .unwrap();
    }
    assert!(store.log_stats().checkpoints > 3);
    soon(store.close()).await.unwrap();
    let on_disk = disk_usage(dir.path());
    assert!(on_disk < 40 << 20, "{on_disk} bytes on disk");
    drop(store);
    let store = soon(Store::open(config)).await.unwrap();
    assert_eq!((store.revision(), store.count(b"/")), (513, 10));
}

/// Returns the bound on disk usage: three times the live data, the log between two checkpoints, and partly
/// filled files (8 MiB each).
fn disk_bound(live: usize, config: &Config) -> u64 {
    3 * live as u64 + config.checkpoint_log_bytes + (24 << 20)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_disk_holds_three_times_the_live_data_and_the_log_window_whatever_was_written_and_deleted() {
    let dir = tempfile::tempdir().unwrap();
    let config = small_window(dir.path());
    let store = soon(Store::open(config.clone())).await.unwrap();
    grow_churn_and_shrink(&[(store, dir.path().into())], &config).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn so_do_the_disks_of_three_members() {
    let dir = tempfile::tempdir().unwrap();
    let wires = Wires::default();
    let config = small_window(dir.path());
    let stores = soon(wires.connect(dir.path(), &config)).await;
    let places = (1..=3).map(|member| dir.path().join(member.to_string()));
    grow_churn_and_shrink(&stores.into_iter().zip(places).collect::<Vec<_>>(), &config).await;
    wires.cut();
}

fn small_window(dir: &Path) -> Config {
    Config {
        checkpoint_log_bytes: 4 << 20,
        history_bytes: 1 << 20,
        ..Config::new(dir)
    }
}

/// Grows to 64 MiB, churns, deletes nearly all and churns the rest, 8 writes at a time, and checks each disk
/// after each batch.
async fn grow_churn_and_shrink(members: &[(Store, PathBuf)], config: &Config) {
    let (leader, _) = &members[0];
    let value = noise(0, 256 << 10);
    let mut most_live = 0;
    let mut most_used = 0;
    let plan = [
        (0..256, 256, false),
        (256..640, 256, false),
        (0..252, 256, true),
        (640..740, 4, false),
    ];
    for (numbers, keys, deletes) in plan {
        for batch in numbers.collect::<Vec<u64>>().chunks(8) {
            let writes = batch.iter().map(|number| {
                let key = format!("/{:03}", number % keys + if keys == 4 { 252 } else { 0 });
                let txn = if deletes { delete(&key) } else { put(&key, &value) };
                let leader = leader.clone();
                async move {
                    while let Err(error) = leader.commit(txn.clone()).await {
                        assert!(matches!(error, Error::Unavailable(_)), "{error}");
                    }
                }
            });
            soon(all_at_once(writes)).await;
            most_live = most_live.max(leader.stats().live_bytes);
            for (_, dir) in members {
                most_used = most_used.max(comes_down_to(disk_bound(most_live, config), dir).await);
            }
        }
    }
    let live = leader.stats().live_bytes;
    assert!(live < 2 << 20 && most_live > 63 << 20, "{live} of {most_live}");
    assert!(most_used > 128 << 20, "the test saw nothing");
    for (store, dir) in members {
        comes_down_to(disk_bound(live, config), dir).await;
        soon(store.close()).await.unwrap();
    }
}

/// Waits until disk usage is at most `bound`, and returns it: log written during a checkpoint is freed when
/// that is done. The last checkpoint counts twice, as when the next one is written beside it.
async fn comes_down_to(bound: u64, dir: &Path) -> u64 {
    let deadline = Instant::now() + Duration::from_secs(10);
    loop {
        let checkpoint = std::fs::metadata(dir.join("checkpoint")).map_or(0, |file| file.len());
        let used = disk_usage(&dir.join("log")) + 2 * checkpoint;
        if used <= bound {
            return used;
        }
        assert!(
            Instant::now() < deadline,
            "{used} bytes on disk instead of {bound}"
        );
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
}

/// Runs the futures concurrently.
#[expect(
    clippy::disallowed_methods,
    reason = "a test needs no supervision of its tasks"
)]
async fn all_at_once<F: Future<Output: Send + 'static> + Send + 'static>(work: impl Iterator<Item = F>) {
    let tasks: Vec<_> = work.map(tokio::spawn).collect();
    for task in tasks {
        task.await.unwrap();
    }
}

/// Returns the bytes of the files below the directory. A file that the store removes meanwhile counts as
/// zero.
fn disk_usage(dir: &std::path::Path) -> u64 {
    let mut sum = 0;
    for entry in std::fs::read_dir(dir).unwrap().map(Result::unwrap) {
        sum += match entry.metadata() {
            Ok(meta) if meta.is_dir() => disk_usage(&entry.path()),
            Ok(meta) => meta.len(),
            Err(error) if error.kind() == std::io::ErrorKind::NotFound => 0,
            Err(error) => panic!("{}: {error}", entry.path().display()),
        };
    }
    sum
}

#[tokio::test]
async fn files_are_for_their_owner_only() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("deeper/store");
    let store = soon(Store::open(Config::new(&path))).await.unwrap();
    soon(store.commit(put("/a", "v"))).await.unwrap();
    soon(store.close()).await.unwrap();
    let mode = |path: &std::path::Path| std::fs::metadata(path).unwrap().permissions().mode() & 0o777;
    assert_eq!((mode(&path), mode(&path.join("log"))), (0o700, 0o700));
    let mut files = 0;
    for dir in [path.clone(), path.join("log")] {
        for entry in std::fs::read_dir(dir).unwrap().map(Result::unwrap) {
            if entry.file_type().unwrap().is_file() {
                assert_eq!(mode(&entry.path()), 0o600, "{:?}", entry.path());
                files += 1;
            }
        }
    }
    assert!(files >= 5);
}

#[tokio::test]
async fn a_second_opener_and_an_unknown_format_are_refused_with_the_reason() {
    let dir = tempfile::tempdir().unwrap();
    let store = soon(Store::open(Config::new(dir.path()))).await.unwrap();
    let error = soon(Store::open(Config::new(dir.path()))).await.unwrap_err();
    assert!(matches!(error, OpenError::Locked { .. }), "{error}");
    assert!(error.to_string().contains("in use by another process"));
    soon(store.close()).await.unwrap();
    std::fs::write(dir.path().join("FORMAT"), "2\n").unwrap();
    let error = soon(Store::open(Config::new(dir.path()))).await.unwrap_err();
    assert!(
        matches!(&error, OpenError::Format { found, .. } if found == "2"),
        "{error}"
    );
    std::fs::remove_file(dir.path().join("FORMAT")).unwrap();
    let error = soon(Store::open(Config::new(dir.path()))).await.unwrap_err();
    assert!(matches!(error, OpenError::NoFormat { .. }), "{error}");
    std::fs::write(dir.path().join("FORMAT"), "1\n").unwrap();
    std::fs::write(dir.path().join("checkpoint"), "skiffckp then nonsense").unwrap();
    let error = soon(Store::open(Config::new(dir.path()))).await.unwrap_err();
    assert!(matches!(error, OpenError::Damaged { .. }), "{error}");
}

#[tokio::test]
async fn a_first_start_that_was_cut_short_anywhere_is_completed() {
    type Leftovers = fn(&std::path::Path);
    let cases: [Leftovers; 7] = [
        |_| {},
        |dir| std::fs::write(dir.join("LOCK"), "").unwrap(),
        |dir| std::fs::write(dir.join("FORMAT.tmp"), "").unwrap(),
        |dir| std::fs::write(dir.join("FORMAT"), "1\n").unwrap(),
        |dir| {
            std::fs::write(dir.join("FORMAT"), "1\n").unwrap();
            std::fs::create_dir(dir.join("log")).unwrap();
        },
        |dir| {
            std::fs::write(dir.join("FORMAT"), "1\n").unwrap();
            std::fs::create_dir(dir.join("log")).unwrap();
            std::fs::write(dir.join("log/0000000000000001.raftlog"), "").unwrap();
        },
        |dir| {
            std::fs::write(dir.join("FORMAT"), "1\n").unwrap();
            std::fs::create_dir(dir.join("log")).unwrap();
            std::fs::write(dir.join("log/0000000000000001.raftlog"), "RAFT-LOG").unwrap();
            std::fs::write(dir.join("checkpoint.tmp"), "skiffck").unwrap();
        },
    ];
    for leave in cases {
        let dir = tempfile::tempdir().unwrap();
        leave(dir.path());
        for _ in 0..2 {
            let store = soon(Store::open(Config::new(dir.path()))).await.unwrap();
            soon(store.commit(put("/a", "v"))).await.unwrap();
            soon(store.close()).await.unwrap();
        }
    }
}

/// The log file that was written last, and where its data ends.
fn last_log_file(dir: &std::path::Path) -> (std::path::PathBuf, Vec<u8>) {
    let mut files: Vec<_> = std::fs::read_dir(dir.join("log"))
        .unwrap()
        .map(|file| file.unwrap().path())
        .collect();
    files.retain(|path| path.extension().is_some_and(|extension| extension == "raftlog"));
    files.sort();
    let path = files.pop().unwrap();
    let data = std::fs::read(&path).unwrap();
    (path, data)
}

#[tokio::test]
async fn a_torn_tail_costs_only_the_record_that_was_being_written() {
    let dir = tempfile::tempdir().unwrap();
    let mut lengths = Vec::new();
    let store = soon(Store::open(Config::new(dir.path()))).await.unwrap();
    let confirmed = dir.path().join("log/confirmed");
    let mut before_the_last = Vec::new();
    for number in 0..20 {
        before_the_last = std::fs::read(&confirmed).unwrap();
        soon(store.commit(put(&format!("/{number}"), "a value of some length")))
            .await
            .unwrap();
        lengths.push(store.log_stats().written);
    }
    drop(store);
    drop(skiff_store_when_free(dir.path()).await);
    let (path, whole) = last_log_file(dir.path());
    // Find the ends of the 20th commit and of the one before; later data is from the second opening. The
    // engine's rewrite file has only a header, of the same length.
    let header = std::fs::metadata(path.with_file_name("0000000000000001.rewrite"))
        .unwrap()
        .len();
    let last = (lengths[18] - header) as usize;
    let end = (lengths[19] - header) as usize;
    // The cases are reserved space after the data, the record truncated anywhere, and bits flipped anywhere
    // in it.
    let mut torn = vec![
        [&whole[..end], &[0; 4096]].concat(),
        [&whole[..end], b"half a rec"].concat(),
    ];
    for cut in last..end {
        torn.push(whole[..cut].to_vec());
        let mut turned = whole[..end].to_vec();
        turned[cut] ^= 0x40;
        torn.push(turned);
    }
    for (number, data) in torn
        .iter()
        .enumerate()
        .filter(|(number, _)| number % 7 == 0 || *number < 4)
    {
        println!("case {number}: {} of {end} bytes", data.len());
        // The fsync of the record that was being written had not returned.
        std::fs::write(&confirmed, &before_the_last).unwrap();
        std::fs::write(&path, data).unwrap();
        let store = skiff_store_when_free(dir.path()).await;
        let keys = store.count(b"/");
        assert_eq!(keys, if number < 2 { 20 } else { 19 }, "case {number}");
        assert_eq!(store.revision(), 1 + keys as u64);
        soon(store.commit(put("/after", "v"))).await.unwrap();
        drop(store);
        let store = skiff_store_when_free(dir.path()).await;
        assert_eq!(store.count(b"/"), keys + 1);
    }
}

/// The file `confirmed` is not fsynced. A power loss may leave any earlier version of it, or none, with the
/// fsynced log and any part of the rest. Every acknowledged write must survive.
#[tokio::test]
async fn after_a_loss_of_power_everything_acknowledged_is_there_whatever_became_of_the_note() {
    let dir = tempfile::tempdir().unwrap();
    let store = soon(Store::open(Config::new(dir.path()))).await.unwrap();
    let confirmed = dir.path().join("log/confirmed");
    let rewrite = dir.path().join("log/0000000000000001.rewrite");
    let header = std::fs::metadata(rewrite).unwrap().len();
    let mut ends = Vec::new();
    let mut notes = Vec::new();
    for number in 0..20 {
        soon(store.commit(put(&format!("/{number}"), "a value of some length")))
            .await
            .unwrap();
        ends.push((store.log_stats().written - header) as usize);
        notes.push(std::fs::read(&confirmed).unwrap());
    }
    drop(store);
    drop(skiff_store_when_free(dir.path()).await);
    let (path, whole) = last_log_file(dir.path());
    for acknowledged in [1, 8, 19] {
        let end = ends[acknowledged - 1];
        let next = ends[acknowledged];
        let kept: [&[u8]; 5] = [
            &[],
            b"0123456789ab",
            &notes[0],
            &notes[acknowledged / 2],
            &notes[acknowledged - 1],
        ];
        let unsynced: [&[u8]; 4] = [&[], &[0; 4096], &whole[end..(end + next) / 2], &whole[end..next]];
        for note in kept.into_iter().map(Some).chain([None]) {
            for tail in unsynced {
                // A store that was dropped may still be closing its files.
                let left = tempfile::tempdir().unwrap();
                std::fs::create_dir(left.path().join("log")).unwrap();
                std::fs::copy(dir.path().join("FORMAT"), left.path().join("FORMAT")).unwrap();
                let log = left.path().join("log").join(path.file_name().unwrap());
                std::fs::write(log, [&whole[..end], tail].concat()).unwrap();
                if let Some(note) = note {
                    std::fs::write(left.path().join("log/confirmed"), note).unwrap();
                }
                let store = skiff_store_when_free(left.path()).await;
                let more = usize::from(tail.len() == next - end);
                let case = format!("{note:?} and {} bytes more", tail.len());
                assert_eq!(store.count(b"/"), acknowledged + more, "{acknowledged}: {case}");
            }
        }
    }
}

/// Corrupts persisted data: bits flipped at the end and in the middle of the newest file, the end truncated,
/// the file emptied. A store that opened would show less than was acknowledged.
#[tokio::test]
async fn an_end_of_the_log_that_was_acknowledged_and_is_damaged_is_noticed() {
    let dir = tempfile::tempdir().unwrap();
    let store = soon(Store::open(Config::new(dir.path()))).await.unwrap();
    for number in 0..20 {
        soon(store.commit(put(&format!("/{number}"), "a value of some length")))
            .await
            .unwrap();
    }
    drop(store);
    drop(skiff_store_when_free(dir.path()).await);
    // A dropped store may still be closing its files; they are closed once its lock is free.
    drop(Offline::open(dir.path(), 1).unwrap());
    let (path, whole) = last_log_file(dir.path());
    let end = whole.iter().rposition(|byte| *byte != 0).unwrap() + 1;
    let turned = |at: usize| {
        let mut data = whole.clone();
        data[at] ^= 0x40;
        data
    };
    let ends = [
        turned(end - 1),
        turned(3),
        whole[..end - 1].to_vec(),
        whole[..end / 2].to_vec(),
        Vec::new(),
    ];
    for (number, damaged) in ends.iter().enumerate() {
        std::fs::write(&path, damaged).unwrap();
        for _ in 0..2 {
            let refused = soon(Store::open(Config::new(dir.path()))).await.unwrap_err();
            assert!(
                matches!(&refused, OpenError::Damaged { .. }),
                "case {number}: {refused}"
            );
            let text = refused.to_string();
            assert!(text.contains("may have been acknowledged"), "{text}");
            // The damaged file is kept for inspection. An empty file gets a header.
            let now = std::fs::read(&path).unwrap();
            assert!(now.starts_with(damaged), "case {number}: it was changed");
        }
    }
    // Whichever bit is flipped, the store opens with all data or not at all.
    let confirmed = dir.path().join("log/confirmed");
    let noted = std::fs::read(&confirmed).unwrap();
    for at in (0..end).step_by(end / 40) {
        std::fs::write(&path, turned(at)).unwrap();
        match soon(Store::open(Config::new(dir.path()))).await {
            Ok(store) => assert_eq!(store.count(b"/"), 20, "byte {at}"),
            Err(refused) => assert!(
                matches!(refused, OpenError::Damaged { .. }),
                "byte {at}: {refused}"
            ),
        }
        std::fs::write(&confirmed, &noted).unwrap();
    }
    // Once repaired, the store has all data again; once the loss is accepted, it continues with the rest.
    std::fs::write(&path, &whole).unwrap();
    let store = skiff_store_when_free(dir.path()).await;
    assert_eq!(store.count(b"/"), 20);
    drop(store);
    std::fs::write(&path, &whole[..end / 2]).unwrap();
    let offline = Offline::open(dir.path(), 1).unwrap();
    let keys = offline.summary().keys;
    assert!(offline.lost() > 0 && keys < 20, "{keys} keys");
    drop(offline);
    assert!(
        soon(Store::open(Config::new(dir.path()))).await.is_err(),
        "nobody gave it up yet"
    );
    Offline::open(dir.path(), 1)
        .unwrap()
        .force_single_member()
        .unwrap();
    for more in 0..3 {
        let store = skiff_store_when_free(dir.path()).await;
        assert_eq!(store.count(b"/"), keys + more);
        soon(store.commit(put(&format!("/after-{more}"), "v")))
            .await
            .unwrap();
    }
}

#[tokio::test]
async fn a_file_that_a_full_disk_left_without_a_header_is_no_damage() {
    let dir = tempfile::tempdir().unwrap();
    let store = soon(Store::open(Config::new(dir.path()))).await.unwrap();
    for number in 0..5 {
        soon(store.commit(put(&format!("/{number}"), "v"))).await.unwrap();
    }
    drop(store);
    drop(skiff_store_when_free(dir.path()).await);
    let (path, mut data) = last_log_file(dir.path());
    // As the engine reserves it, and a kill leaves it.
    data.extend_from_slice(&[0; 4096]);
    std::fs::write(&path, &data).unwrap();
    std::fs::write(path.with_file_name("0000000000000002.raftlog"), "").unwrap();
    for more in 0..2 {
        let store = skiff_store_when_free(dir.path()).await;
        assert_eq!(store.count(b"/"), 5 + more);
        soon(store.commit(put(&format!("/more-{more}"), "v")))
            .await
            .unwrap();
    }
}

#[tokio::test]
async fn a_checkpoint_that_is_gone_is_noticed() {
    let dir = tempfile::tempdir().unwrap();
    let config = Config {
        checkpoint_log_bytes: 64 << 10,
        ..Config::new(dir.path())
    };
    let store = soon(Store::open(config)).await.unwrap();
    // The log is compacted once a checkpoint is on disk.
    while store.log_stats().checkpoints < 2 {
        soon(store.commit(put("/a", &noise(1, 16 << 10)))).await.unwrap();
    }
    soon(store.close()).await.unwrap();
    drop(store);
    let checkpoint = dir.path().join("checkpoint");
    let kept = std::fs::read(&checkpoint).unwrap();
    std::fs::remove_file(&checkpoint).unwrap();
    let refused = soon(Store::open(Config::new(dir.path()))).await.unwrap_err();
    assert!(refused.to_string().contains("no checkpoint"), "{refused}");
    std::fs::write(&checkpoint, kept).unwrap();
    assert!(skiff_store_when_free(dir.path()).await.get(b"/a").is_some());
}

/// A server that started afresh would forget its votes, or create a second cluster under its old name.
#[tokio::test]
async fn a_store_that_is_gone_is_no_new_one() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("store");
    let first = soon(Store::open(Config::new(&path))).await.unwrap();
    soon(first.commit(put("/a", "v"))).await.unwrap();
    soon(first.close()).await.unwrap();
    drop(first);
    let again = Config {
        first_start: FirstStart::Past,
        ..Config::new(&path)
    };
    drop(soon(Store::open(again.clone())).await.unwrap());
    // The log alone, then everything.
    for (gone, reason) in [("log", "missing"), ("", "is gone")] {
        drop(Offline::open(&path, 1));
        #[expect(
            clippy::disallowed_methods,
            reason = "nothing is mounted in this temporary directory"
        )]
        std::fs::remove_dir_all(path.join(gone)).unwrap();
        for _ in 0..2 {
            let refused = soon(Store::open(again.clone())).await.unwrap_err().to_string();
            assert!(
                refused.contains(reason) && refused.contains("is corrupt"),
                "{refused}"
            );
            assert_eq!(path.exists(), gone == "log", "something was made there");
        }
        if gone == "log" {
            // The remaining checkpoint is a valid snapshot.
            let restored = dir.path().join("restored");
            snapshot::restore(&path.join("checkpoint"), &restored, 1).unwrap();
            let config = Config {
                dir: restored,
                ..again.clone()
            };
            assert!(soon(Store::open(config)).await.unwrap().get(b"/a").is_some());
        }
    }
    // An empty directory looks like the mount point of an unmounted disk.
    std::fs::create_dir(&path).unwrap();
    soon(Store::open(again)).await.unwrap_err();
    assert!(std::fs::read_dir(&path).unwrap().next().is_none());
}

async fn skiff_store_when_free(dir: &std::path::Path) -> Store {
    soon(Store::open(Config::new(dir))).await.unwrap()
}

#[tokio::test]
async fn damage_in_the_middle_of_the_log_refuses_to_open_instead_of_losing_writes() {
    let dir = tempfile::tempdir().unwrap();
    let config = Config {
        checkpoint_log_bytes: u64::MAX,
        ..Config::new(dir.path())
    };
    let store = soon(Store::open(config.clone())).await.unwrap();
    for number in 0..10u32 {
        let noise = noise(u64::from(number), 1 << 20);
        soon(store.commit(put(&format!("/{number}"), &noise)))
            .await
            .unwrap();
    }
    drop(store);
    drop(soon(Store::open(config.clone())).await.unwrap());
    let first = dir.path().join("log/0000000000000001.raftlog");
    let mut data = std::fs::read(&first).unwrap();
    let length = data.len();
    data.truncate(length - 5);
    std::fs::write(&first, data).unwrap();
    let error = soon(Store::open(config)).await.unwrap_err();
    assert!(matches!(error, OpenError::Damaged { .. }), "{error}");
}

#[tokio::test]
async fn a_failed_fsync_closes_the_store_and_never_acknowledges() {
    let dir = tempfile::tempdir().unwrap();
    let (store, log_fault) = open_with_fault_switch(dir.path()).await;
    soon(store.commit(put("/a", "v"))).await.unwrap();
    let mut watch = store.watch(b"/", 2).unwrap();
    log_fault.set(Fault::FailedSync);
    match soon(store.commit(put("/b", "v"))).await {
        Err(Error::Closed(reason)) => assert!(reason.contains("fsync"), "{reason}"),
        other => panic!("{other:?}"),
    }
    assert!(matches!(
        soon(store.commit(put("/c", "v"))).await,
        Err(Error::Closed(_))
    ));
    assert!(matches!(soon(watch.next()).await, Err(Error::Closed(_))));
    assert!(matches!(soon(store.read_barrier()).await, Err(Error::Closed(_))));
    assert!(!store.leadership().borrow().is_leader);
    // Reads still work.
    assert_eq!(keys(&store, &at("/", None)), ["/a"]);
    drop((store, watch));
    let store = soon(Store::open(Config::new(dir.path()))).await.unwrap();
    assert!(store.get(b"/a").is_some());
    soon(store.commit(put("/d", "v"))).await.unwrap();
}

#[tokio::test]
async fn a_disk_that_became_read_only_closes_the_store_and_loses_nothing() {
    let dir = tempfile::tempdir().unwrap();
    let (store, log_fault) = open_with_fault_switch(dir.path()).await;
    soon(store.commit(put("/a", "v"))).await.unwrap();
    log_fault.set(Fault::ReadOnly);
    let refused = soon(store.commit(put("/b", "v"))).await;
    assert!(matches!(refused, Err(Error::Closed(_))), "{refused:?}");
    assert!(store.get(b"/a").is_some());
    drop(store);
    let store = skiff_store_when_free(dir.path()).await;
    assert!(store.get(b"/a").is_some());
    soon(store.commit(put("/b", "v"))).await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_full_disk_refuses_writes_and_is_over_when_there_is_space() {
    let dir = tempfile::tempdir().unwrap();
    let (store, log_fault) = open_with_fault_switch(dir.path()).await;
    log_fault.set(Fault::Full);
    // The first write hits the full disk, unless the leader's own entry has; the second is not even proposed.
    for key in ["/first", "/second"] {
        let refused = soon(store.commit(put(key, "v"))).await.unwrap_err();
        assert!(
            matches!(&refused, Error::Unavailable(reason) if reason.contains("no space")),
            "{refused}"
        );
    }
    assert_eq!(store.revision(), 1);
    assert!(store.leadership().borrow().is_leader);
    log_fault.clear();
    soon(async { while store.commit(put("/c", "v")).await.is_err() {} }).await;
    // The first write may have been applied, as its error said.
    assert!(store.get(b"/second").is_none());
    let first = store.get(b"/first").is_some();
    drop(store);
    let store = soon(Store::open(Config::new(dir.path()))).await.unwrap();
    assert!(store.get(b"/c").is_some() && store.get(b"/second").is_none());
    assert_eq!(store.get(b"/first").is_some(), first);
}

#[tokio::test]
#[expect(
    clippy::disallowed_methods,
    reason = "a test needs no supervision of its tasks"
)]
async fn a_slow_disk_slows_writes_and_nothing_else() {
    let dir = tempfile::tempdir().unwrap();
    let (store, log_fault) = open_with_fault_switch(dir.path()).await;
    let leadership = store.leadership();
    assert!(leadership.borrow().is_leader);
    let before = leadership.borrow().clone();
    log_fault.set(Fault::Slow(Duration::from_secs(3)));
    let write = tokio::spawn({
        let store = store.clone();
        async move { store.commit(put("/a", "v")).await }
    });
    let started = std::time::Instant::now();
    soon(store.read_barrier()).await.unwrap();
    skiff_test_skip::record_time(
        "read-beside-slow-write",
        started.elapsed(),
        Duration::from_millis(300),
    );
    assert!(store.get(b"/a").is_none(), "the read has waited for the write");
    soon(write).await.unwrap().unwrap();
    assert_eq!(*leadership.borrow(), before);
    assert!(!leadership.has_changed().unwrap());
}
