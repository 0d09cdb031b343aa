//! Exactness, atomicity and economy of passes.

use std::{collections::HashMap, os::unix::fs::MetadataExt as _, sync::Arc};

use super::*;

/// Interleaves random changes with passes that succeed, are cut or are killed. A label must always name the
/// tree.
pub fn run_history(pair: &Pair, seed: u64) {
    println!("seed {seed}");
    let mut random = Mutator::new(seed);
    let mut labelled = HashMap::new();
    random.mutate(&pair.source, 15);
    for round in 0..16 {
        let label = round.to_string();
        let count = random.below(10);
        let had_label = pair.label().is_some();
        random.mutate(&pair.source, count);
        labelled.insert(label.clone(), snapshot(&pair.source));
        if random.below(6) == 0 {
            settle();
        }
        let cut = |limits| pair.exchange(Pass::Still, Some(&label), limits)[0].is_ok();
        let action = random.below(11);
        let is_complete = match action {
            0 => cut([random.below(2000), u64::MAX]),
            1..3 => cut([u64::MAX, random.below(300_000)]),
            3..7 => killed_at(random.below(500), || pair.send(Some(&label)).unwrap()).is_some(),
            7 => killed_at(random.below(300), || pair.send(None).unwrap()).is_some(),
            8 => killed_at(random.below(300), || pair.copy(Pass::Live).unwrap()).is_some(),
            _ => killed_at(random.below(500), || pair.checkpoint(&label).unwrap()).is_some(),
        };
        killed_at(random.below(40), || Replica::open(&pair.dir).unwrap());
        match pair.label() {
            Some(label) => pair.assert_holds(&labelled[&label]),
            None => assert!(action >= 7 || !(had_label || is_complete)),
        }
        if is_complete {
            pair.assert_holds(&labelled[&label]);
        }
    }
    pair.send(Some("last")).unwrap();
    pair.assert_equal();
}

#[test]
fn random_histories_keep_every_label_true() {
    let seeds = std::env::var("SKIFF_MIRROR_SEEDS").map_or(12, |count| count.parse().unwrap());
    (0..seeds).for_each(|seed| run_history(&Pair::new(), seed));
}

#[test]
fn a_labelled_replica_is_old_or_new_after_a_kill_at_any_point() {
    let mut pair = Pair::new();
    let [old, new] = pair.two_versions();
    let mut labels = Vec::new();
    for point in 0.. {
        pair.source = old.clone();
        pair.send(Some("old")).unwrap();
        pair.assert_equal();
        pair.source = new.clone();
        if killed_at(point, || pair.send(Some("new")).unwrap()).is_some() {
            break;
        }
        killed_at(point * 7 % 50, || Replica::open(&pair.dir).unwrap());
        let label = pair.label().unwrap();
        pair.assert_holds(&snapshot(&old.with_file_name(&label)));
        labels.push(label);
    }
    labels.dedup();
    assert_eq!(labels, ["old", "new"]);
}

#[test]
fn only_changed_blocks_travel_and_the_receiver_reads_none() {
    let mut pair = Pair::new();
    pair.write("file", 0, 40 * MIB);
    assert_eq!(pair.send(None).unwrap().changed_bytes, 40 * MIB);
    for label in ["in place", "atomic"] {
        pair.write("file", 100, 8);
        pair.write("file", 39 * MIB, 8);
        let before = bytes_read();
        let summary = pair.send(Some(label)).unwrap();
        assert!(bytes_read() - before < 2 * MIB);
        assert_eq!((summary.changed_bytes, summary.changed_entries), (2 * BLOCK, 1));
        pair.assert_equal();
    }
    assert_eq!(pair.dir.join("mirror/hashes").read_dir().unwrap().count(), 1);
    shell(&pair.source, "mkdir other; cp file other");
    pair.source.push("other");
    assert_eq!(pair.send(Some("other source")).unwrap().changed_bytes, 0);
    pair.assert_equal();
}

#[test]
fn an_interrupted_pass_resumes_inside_a_file() {
    let pair = Pair::new();
    for (label, name) in [("in place", "a"), ("patched", "a"), ("added", "b")] {
        pair.write(name, 0, 4 * MIB);
        let results = pair.exchange(Pass::Still, Some(label), [u64::MAX, 3 * MIB + 10_000]);
        assert!(
            matches!(results, [Err(Error::Stream(_)), Err(Error::Stream(_))]),
            "{results:?}"
        );
        assert_eq!(pair.send(Some(label)).unwrap().changed_bytes, MIB, "{label}");
        pair.assert_equal();
    }
}

#[test]
fn unchanged_entries_keep_their_inodes_and_change_times() {
    let pair = Pair::new();
    Mutator::new(1).mutate(&pair.source, 80);
    let stamp = |path: &PathBuf| {
        path.symlink_metadata()
            .map(|stat| (stat.ino(), stat.ctime(), stat.ctime_nsec()))
            .unwrap()
    };
    let stamps = || trees::paths(&pair.data()).iter().map(stamp).collect::<Vec<_>>();
    pair.checkpoint("1").unwrap();
    let before = stamps();
    assert_eq!(pair.checkpoint("2").unwrap().changed_entries, 0);
    fs::write(pair.dir.join("mirror/index"), "damaged").unwrap();
    assert_eq!(pair.send(Some("3")).unwrap().changed_entries, 0);
    assert_eq!(stamps(), before);
}

#[test]
fn a_replica_that_was_tampered_with_is_repaired() {
    let pair = Pair::new();
    pair.write("file", 0, 2 * MIB);
    settle();
    pair.send(Some("1")).unwrap();
    settle();
    shell(
        &pair.data(),
        "touch -r file extra; echo changed 1<>file; touch -r extra file",
    );
    assert_eq!(pair.send(Some("2")).unwrap().changed_bytes, BLOCK);
    pair.assert_equal();
}

#[test]
fn holes_stay_holes_and_cost_nothing() {
    let pair = Pair::new();
    pair.write("sparse", 1 << 40, 4096);
    pair.write("sparse", 4096, 100 << 10);
    fs::write(pair.source.join("zeros"), [0; 1 << 16]).unwrap();
    let kib = |name| pair.data().join(name).metadata().unwrap().blocks() / 2;
    pair.send(Some("1")).unwrap();
    assert_eq!((kib("sparse"), kib("zeros")), (104, 64));
    shell(&pair.source, "fallocate -p -o 8KiB -l 60KiB sparse");
    pair.send(Some("2")).unwrap();
    assert_eq!(kib("sparse"), 44);
}

#[test]
fn a_still_pass_notices_a_change_after_the_file_was_read() {
    for run in [Pair::checkpoint, |pair: &Pair, label: &str| {
        pair.send(Some(label))
    }] {
        let pair = Pair::new();
        pair.write("a", 0, 10);
        pair.write("b", 0, MIB);
        settle();
        let file = pair.source.join("a");
        let copied = pair.data().join("b");
        let change = move || {
            copied.exists()
                && File::options()
                    .write(true)
                    .open(&file)
                    .unwrap()
                    .write_at(b"changed", 0)
                    .is_err()
        };
        let result = hooked(change, || run(&pair, "1")).unwrap();
        assert!(matches!(result, Err(Error::Changed)), "{result:?}");
        assert_eq!(pair.label(), None);
    }
}

#[test]
fn a_label_needs_a_still_pass_and_the_tree() {
    let pair = Pair::new();
    pair.send(Some("1")).unwrap();
    for result in pair.exchange(Pass::Live, Some("2"), [u64::MAX; 2]) {
        assert_permanent(result, "still source");
    }
    let mut replica = Replica::open(&pair.dir).unwrap();
    assert!(matches!(Replica::open(&pair.dir), Err(Error::Busy)));
    replica
        .copy_from(&pair.source.join("missing"), Pass::Still, &test_control())
        .unwrap_err();
    assert_eq!(replica.label(), Some("1"));
    replica
        .copy_from(&pair.source, Pass::Live, &test_control())
        .unwrap();
    assert!(matches!(replica.seal("3"), Err(Error::NotStill)) && replica.label().is_none());
    drop(replica);
    pair.checkpoint("4").unwrap();
    fs::rename(pair.data(), pair.dir.join("moved")).unwrap();
    assert_eq!(pair.label(), None);
    fs::write(pair.dir.join("mirror/state.json"), r#"{"version": 2}"#).unwrap();
    assert!(matches!(Replica::open(&pair.dir), Err(Error::Version(2))));
}

#[test]
fn a_pass_shows_progress_and_stops_when_cancelled() {
    let pair = Pair::new();
    let control = Arc::new(test_control());
    pair.write("file", 0, 4 * MIB);
    let observer = control.clone();
    let cancel = move || {
        if observer.bytes() >= MIB {
            observer.cancel();
        }
        false
    };
    let result = hooked(cancel, || {
        Replica::open(&pair.dir)?.copy_from(&pair.source, Pass::Still, &control)
    });
    assert!(matches!(result, Some(Err(Error::Cancelled))), "{result:?}");
    assert_eq!((control.bytes(), control.total_bytes()), (MIB, 4 * MIB));
    assert_eq!(pair.checkpoint("1").unwrap().changed_bytes, 3 * MIB);
}

#[test]
fn only_an_unlabelled_tree_is_discarded() {
    let pair = Pair::new();
    let discard = || Replica::open(&pair.dir).unwrap().discard_unlabelled().unwrap();
    pair.write("file", 0, 10);
    pair.copy(Pass::Live).unwrap();
    discard();
    assert!(!pair.data().exists());
    pair.checkpoint("1").unwrap();
    discard();
    pair.assert_equal();
}

#[test]
fn a_pass_with_the_shipped_limits_is_exact() {
    let pair = Pair::new();
    pair.write("file", 0, 2 * MIB);
    thread::scope(|scope| {
        let up = io::pipe().unwrap();
        let down = io::pipe().unwrap();
        let source = &pair.source;
        scope.spawn(move || send(source, Pass::Still, down.0, up.1, &Control::default()).unwrap());
        let mut replica = Replica::open(&pair.dir).unwrap();
        replica
            .receive(up.0, down.1, Some("1"), &Control::default())
            .unwrap();
    });
    pair.assert_equal();
}
