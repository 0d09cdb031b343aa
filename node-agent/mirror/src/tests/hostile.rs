//! Bad input from a tenant's tree or from the other end.

use std::{
    os::unix::{ffi::OsStrExt as _, fs::MetadataExt as _, net::UnixListener},
    sync::atomic::{AtomicBool, Ordering::Relaxed},
};

use rustix::fs::{CWD, RenameFlags, renameat_with};

use super::*;
use crate::{
    entry::{Entry, Kind, Seed},
    record::{Content, Field as _, Reader, Record, VERSION, Writer},
};

fn encode(records: &[Record]) -> Vec<u8> {
    let mut bytes = Vec::new();
    for record in records {
        let length = if let Record::Data(_, length) = record {
            *length
        } else {
            0
        };
        Writer::new(&mut bytes)
            .write_with(record, &vec![1; length as usize])
            .unwrap();
    }
    bytes
}

/// Plays a sender that lists a root and `entries`, whose files have one block, and then sends `changes`.
fn feed(pair: &Pair, entries: &[(&str, Kind)], changes: &[Record]) -> Result<Summary> {
    let mut records = vec![Record::Hello(VERSION, true), Record::Turn(0)];
    let mut replica = Replica::open(&pair.dir)?;
    let mut reply = Vec::new();
    let control = test_control();
    replica
        .receive(&encode(&records)[..], &mut reply, None, &control)
        .unwrap_err();
    let Record::Seed(seed) = Reader::new(&reply[..]).read()? else {
        panic!("no seed")
    };
    let mut page = Vec::new();
    let mut digest = 0;
    let own = pair.dir.metadata().unwrap();
    for (path, kind) in [("", Kind::Dir)].iter().chain(entries).cloned() {
        let mut entry = Entry {
            path: path.into(),
            kind,
            links: 2,
            ..Entry::default()
        };
        if !matches!(entry.kind, Kind::Link(_)) {
            entry.attributes.owner = (own.uid(), own.gid());
            entry.attributes.mode = 0o700;
            entry.attributes.size = u64::from(entry.kind == Kind::File) * BLOCK;
        }
        entry.put(&mut page);
        Seed(seed).extend(&mut digest, &[entry.digest(Seed(seed))]);
    }
    records.extend([Record::Page(page), Record::Tree(digest)]);
    records.extend_from_slice(changes);
    records.extend([Record::End, Record::Turn(0)]);
    replica.receive(&encode(&records)[..], io::sink(), Some("fed"), &control)
}

#[test]
fn a_receiver_refuses_what_is_not_a_tree_and_stays_as_it_was() {
    let pair = Pair::new();
    let link = |first: &str| Kind::Link(first.into());
    let empty = Record::Content(Content::default());
    let file = [("z", Kind::File)];
    feed(
        &pair,
        &[("a", Kind::File), ("b", link("a"))],
        std::slice::from_ref(&empty),
    )
    .unwrap();
    let before = snapshot(&pair.data());
    let outside = pair.source.to_str().unwrap();
    let long = "a".repeat(256);
    let mut listings = vec![
        vec![("a", Kind::Symlink(outside.into())), ("a/b", Kind::Fifo)],
        vec![("a", Kind::Dir), ("a/..", Kind::Dir)],
        vec![("a", Kind::Dir), ("a//b", Kind::Dir)],
        vec![("a", Kind::Dir), ("a", Kind::Fifo)],
        vec![("a", Kind::Dir), ("b", link("a"))],
        vec![("a", link("b")), ("b", Kind::Fifo)],
        vec![("a", link("../mirror/state.json"))],
        vec![("a", Kind::Device)],
    ];
    listings
        .extend(["", ".", "..", "../a", "a/b", "a\0", outside, &long].map(|path| vec![(path, Kind::Dir)]));
    for entries in listings {
        assert!(
            matches!(feed(&pair, &entries, &[]), Err(Error::Malformed)),
            "{entries:?}"
        );
    }
    let data = |block| Record::Data(block, BLOCK as u32);
    let too_long = Record::Data(0, 2 << 20);
    for change in [
        data(0),
        data(1),
        data(u64::MAX),
        too_long,
        Record::Hole(u64::MAX),
        Record::Remove("a".into()),
    ] {
        assert!(matches!(
            feed(&pair, &file, &[data(0), change]),
            Err(Error::Malformed)
        ));
    }
    assert!(matches!(
        feed(&pair, &file, &[data(0), empty]),
        Err(Error::Mismatch(_))
    ));
    assert_permanent(
        feed(&pair, &[("a", Kind::Symlink(outside.into()))], &[]),
        "cannot store",
    );
    assert_eq!(pair.label().unwrap(), "fed");
    pair.assert_holds(&before);
    assert_eq!(pair.source.read_dir().unwrap().count(), 0);
}

#[test]
fn a_sender_reads_only_regular_files_of_its_tree() {
    let pair = Pair::new();
    shell(
        &pair.source,
        "mkdir in; printf secret | tee out >in/own; ln -s .. in/up; ln -s ../out in/link; mkfifo in/fifo",
    );
    let is_sent = |path: &[u8]| {
        let requests = encode(&[
            Record::Seed(1),
            Record::Turn(0),
            Record::Want(path.into(), 6),
            Record::End,
            Record::Turn(0),
        ]);
        let mut output = Vec::new();
        send(
            &pair.source.join("in"),
            Pass::Live,
            &requests[..],
            &mut output,
            &test_control(),
        )
        .unwrap_err();
        output.windows(6).any(|bytes| bytes == b"secret")
    };
    assert!(is_sent(b"own"));
    for path in [
        pair.source.join("out").as_os_str().as_bytes(),
        b"../out",
        b"up/out",
        b"link",
        b"fifo",
        b"",
        b"\0",
    ] {
        assert!(!is_sent(path), "{path:?}");
    }
}

#[test]
fn live_passes_survive_a_tenant_that_swaps_and_changes_files() {
    let mut pair = Pair::new();
    let is_done = AtomicBool::new(false);
    shell(
        &pair.source,
        "mkdir -p out in/dir in/random; echo secret >out/f; cd in; echo public | tee file other >dir/f
        ln -s ../out to-dir; ln -s ../out/f to-file; mkfifo fifo",
    );
    pair.source.push("in");
    thread::scope(|scope| {
        scope.spawn(|| {
            let mut random = Mutator::new(1);
            while !is_done.load(Relaxed) {
                for (a, b) in [("dir", "to-dir"), ("file", "to-file"), ("other", "fifo")].repeat(51) {
                    renameat_with(
                        CWD,
                        pair.source.join(a),
                        CWD,
                        pair.source.join(b),
                        RenameFlags::EXCHANGE,
                    )
                    .unwrap();
                }
                random.mutate(&pair.source.join("random"), 1);
            }
        });
        let passes = scope.spawn(|| {
            for _ in 0..30 {
                pair.send(None).unwrap();
                pair.copy(Pass::Live).unwrap();
                shell(&pair.data(), "! grep -r --exclude-dir=random secret .");
            }
        });
        let result = passes.join();
        is_done.store(true, Relaxed);
        result.unwrap();
    });
    pair.send(Some("still")).unwrap();
    pair.assert_equal();
}

#[test]
fn a_socket_is_a_warning_but_a_tree_beyond_the_limits_is_an_error() {
    let pair = Pair::new();
    let name = "n".repeat(250);
    for number in 0..20 {
        UnixListener::bind(pair.source.join(number.to_string())).unwrap();
    }
    shell(
        &pair.source,
        &format!("mkdir -p {}", format!("{name}/").repeat(16)),
    );
    let skipped = pair.send(Some("1")).unwrap().skipped;
    assert_eq!(
        (skipped.len(), &*skipped[0]),
        (16, "\"0\" is a socket and was left out")
    );
    shell(&pair.source, &format!("mkdir x{name}; mv {name} x{name}"));
    assert_permanent(pair.send(Some("2")), "longer than 4095");
    shell(
        &pair.source,
        &format!("rm -r x*; seq -f {name}%g 1100 | xargs touch"),
    );
    assert_permanent(pair.send(Some("2")), "too many names");
    assert_eq!(pair.label().unwrap(), "1");
}
