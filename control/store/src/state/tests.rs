//! Tests the state against a model: one plain map per revision.

use std::{collections::BTreeMap, sync::Arc};

use proptest::prelude::*;

use super::*;
use crate::{
    checkpoint::Image,
    history::FEW_BLOCK_EVENTS,
    topic::{Name, wake},
    watch::{Delivery, Watch, WatchedState},
};

type ModelState = BTreeMap<Bytes, (Bytes, Revision, Revision)>;

fn config(revisions: u64, bytes: usize) -> Config {
    Config {
        history_revisions: revisions,
        history_bytes: bytes,
        history_block_events: FEW_BLOCK_EVENTS,
        ..Config::new("/nowhere")
    }
}

/// Generates keys of three kinds. The map compresses the longer values of one of them.
fn some_key() -> impl Strategy<Value = Bytes> {
    ("a|events|z", 0u8..12).prop_map(|(kind, name)| Bytes::from(format!("/registry/core/{kind}/{name}")))
}

fn some_value() -> impl Strategy<Value = Value> {
    ("[a-z]{0,6}(x{60})?", any::<bool>()).prop_map(|(text, spliced)| {
        let revision_at = spliced.then_some(text.len() as u32 / 2);
        Value {
            bytes: Bytes::from(text),
            revision_at,
        }
    })
}

fn some_txn() -> impl Strategy<Value = Txn> {
    let compare = prop_oneof![
        some_key().prop_map(Compare::Absent),
        some_key().prop_map(Compare::Present),
        (some_key(), 1u64..60).prop_map(|(key, revision)| Compare::At(key, revision)),
    ];
    let op = prop_oneof![
        2 => (some_key(), some_value()).prop_map(|(key, value)| Op::Put(key, value)),
        1 => (some_key(), proptest::option::of(some_value())).prop_map(|(key, last)| Op::Delete(key, last)),
    ];
    let compares =
        prop_oneof![3 => Just(vec![]).boxed(), 1 => proptest::collection::vec(compare, 1..3).boxed()];
    (compares, proptest::collection::vec(op, 0..4)).prop_map(|(compare, ops)| Txn { compare, ops })
}

/// Applies a transaction to the model, as the documentation specifies.
fn model(now: &mut ModelState, revision: &mut Revision, txn: &Txn) -> bool {
    let holds = txn.compare.iter().all(|compare| match compare {
        Compare::Absent(key) => !now.contains_key(key),
        Compare::Present(key) => now.contains_key(key),
        Compare::At(key, at) => now.get(key).is_some_and(|(_, _, modified)| modified == at),
    });
    if !holds {
        return false;
    }
    let next = *revision + 1;
    let mut changed = false;
    for op in &txn.ops {
        match op {
            Op::Put(key, value) => {
                let mut text = value.bytes.to_vec();
                if let Some(at) = value.revision_at {
                    text.splice(at as usize..at as usize, next.to_string().into_bytes());
                }
                let created = now.get(key).map_or(next, |(_, created, _)| *created);
                now.insert(key.clone(), (text.into(), created, next));
                changed = true;
            }
            Op::Delete(key, _) => changed |= now.remove(key).is_some(),
        }
    }
    if changed {
        *revision = next;
    }
    true
}

fn as_model(entries: &[Entry]) -> ModelState {
    let tuple = |entry: &Entry| (entry.value.clone(), entry.create_revision, entry.mod_revision);
    entries
        .iter()
        .map(|entry| (entry.key.clone(), tuple(entry)))
        .collect()
}

fn with_prefix(then: &ModelState, prefix: &[u8]) -> ModelState {
    then.iter()
        .filter(|(key, _)| key.starts_with(prefix))
        .map(|(k, v)| (k.clone(), v.clone()))
        .collect()
}

/// Everything under a prefix at a revision, page by page.
fn paged(state: &State, prefix: &'static [u8], revision: Revision, limit: usize) -> ModelState {
    let mut range = Range {
        prefix: Bytes::from_static(prefix),
        limit,
        revision: Some(revision),
        ..Range::default()
    };
    let mut all = Vec::new();
    loop {
        let page = state
            .range(&range)
            .expect("a retained revision")
            .map(StoredEntry::into_entry);
        assert!(page.entries.len() <= limit && page.revision == revision);
        range.after = page.entries.last().map(|entry| entry.key.clone());
        all.extend(page.entries);
        if page.remaining == 0 {
            assert!(all.is_sorted_by(|a: &Entry, b| a.key < b.key));
            return as_model(&all);
        }
    }
}

fn check(state: &State, thens: &BTreeMap<Revision, ModelState>) {
    let floor = state.history.floor;
    for (&revision, then) in thens {
        let range = Range {
            revision: Some(revision),
            ..Range::default()
        };
        if revision < floor {
            assert!(matches!(state.range(&range), Err(Error::Compacted { oldest, .. }) if oldest == floor));
            continue;
        }
        assert_eq!(
            &as_model(
                &state
                    .range(&range)
                    .expect("retained")
                    .map(StoredEntry::into_entry)
                    .entries
            ),
            then,
            "at {revision}"
        );
        assert_eq!(
            paged(state, b"/registry/core/events/", revision, 3),
            with_prefix(then, b"/registry/core/events/"),
            "at {revision}"
        );

        // Replaying the events after this revision on its state gives the current state.
        let mut mirror = then.clone();
        let mut last = revision;
        for event in state.history.after(revision) {
            assert!(event.revision >= last && event.entry.mod_revision == event.revision);
            last = event.revision;
            let entry = event.entry.clone();
            let before = mirror.remove(&entry.key);
            let previous = event.previous.as_ref();
            assert_eq!(
                before,
                previous.map(|e| (e.value.clone(), e.create_revision, e.mod_revision))
            );
            if !event.deleted {
                mirror.insert(
                    entry.key,
                    (entry.value, entry.create_revision, entry.mod_revision),
                );
            }
        }
        assert_eq!(
            mirror,
            as_model(&state.map.iter().map(StoredEntry::to_entry).collect::<Vec<_>>()),
            "from {revision}"
        );
    }
    let future = Range {
        revision: Some(state.revision + 1),
        ..Range::default()
    };
    assert!(matches!(state.range(&future), Err(Error::Future { .. })));
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 128, ..ProptestConfig::default() })]

    #[test]
    fn the_state_behaves_like_one_map_per_revision(
        txns in proptest::collection::vec(some_txn(), 1..60),
        revisions in 1u64..80,
        history_bytes in 500usize..40_000,
        checkpoint_at in 0usize..60,
    ) {
        let config = config(revisions, history_bytes);
        let mut state = State::new(FEW_BLOCK_EVENTS);
        let mut now = ModelState::new();
        let mut revision = 1;
        let mut thens = BTreeMap::from([(1, now.clone())]);
        for (step, txn) in txns.into_iter().enumerate() {
            let held = model(&mut now, &mut revision, &txn);
            let ops = txn.ops.len();
            match state.apply(txn, &config, |_| ()) {
                Ok(committed) => {
                    prop_assert!(held);
                    prop_assert_eq!(committed.revision, revision);
                    prop_assert_eq!(committed.entries.len(), ops);
                }
                Err(Error::Conflict { key, current }) => {
                    prop_assert!(!held);
                    prop_assert_eq!(current, state.map.get(&key).map(StoredEntry::to_entry));
                }
                Err(other) => prop_assert!(false, "{}", other),
            }
            prop_assert_eq!(state.revision, revision);
            prop_assert!(state.revision - state.history.floor <= revisions);
            prop_assert!(state.history.bytes() <= history_bytes);
            let live: usize = state.map.iter().map(StoredEntry::to_entry).map(|entry| entry.key.len() + entry.value.len()).sum();
            prop_assert_eq!(state.live_bytes, live);
            thens.insert(revision, now.clone());
            if step == checkpoint_at {
                let at = skiff_raft::Position { index: 7, term: 3, members: vec![1, 2, 3] };
                let mut file = Vec::new();
                Image::from_state(&state, at.clone()).write(&mut file).expect("to memory");
                let image = Image::read(&mut file.as_slice()).expect("what was written");
                let (position, read) = image.into_state(FEW_BLOCK_EVENTS);
                prop_assert_eq!(position, at);
                prop_assert_eq!(read.live_bytes, state.live_bytes);
                prop_assert_eq!(read.history.floor, state.history.floor);
                check(&read, &thens);
                state = read;
            }
        }
        check(&state, &thens);
    }

    #[test]
    fn a_damaged_checkpoint_is_refused(
        txns in proptest::collection::vec(some_txn(), 1..20),
        place in any::<proptest::sample::Index>(),
        bit in 0u8..8,
        cut in any::<bool>(),
    ) {
        let mut state = State::new(FEW_BLOCK_EVENTS);
        for txn in txns {
            state.apply(txn, &config(100, 10_000), |_| ()).ok();
        }
        let mut file = Vec::new();
        Image::from_state(&state, skiff_raft::Position::default()).write(&mut file).expect("to memory");
        let place = place.index(file.len());
        if cut {
            file.truncate(place);
        } else {
            file[place] ^= 1 << bit;
        }
        prop_assert!(Image::read(&mut file.as_slice()).is_err());
    }

    #[test]
    fn a_watch_from_any_revision_sees_every_change_once_in_order_or_is_told_that_it_can_not(
        txns in proptest::collection::vec((some_txn(), any::<u8>()), 1..80),
        revisions in 3u64..100,
        starts in proptest::collection::vec((0u64..60, 0usize..4, any::<bool>(), any::<bool>()), 1..8),
    ) {
        let config = config(revisions, 1 << 20);
        let watched = Arc::new(WatchedState::default());
        *watched.state.write() = State::new(FEW_BLOCK_EVENTS);
        // Each letter of a value is a term.
        let definition = IndexDefinition { prefix: "/registry/core/".into(), terms: |value| value.chunks(1).collect() };
        watched.state.write().index = Some(Index::build(definition, &Map::default()));
        let has_term = |entry: &Entry| entry.value.contains(&b'e');
        let prefixes: [&[u8]; 4] = [b"/registry/core/", b"/registry/core/events/", b"/registry/core/events/3", b""];
        let mut watches: Vec<(Watch, _, Revision, Vec<Event>)> = Vec::new();
        let mut everything: Vec<Event> = Vec::new();
        let mut starts = starts.into_iter();
        for (txn, polls) in txns {
            let mut topics = Vec::new();
            {
                let mut state = watched.state.write();
                let before = state.revision;
                state.apply(txn, &config, |note| watched.topics.note(&note, &mut topics)).ok();
                everything.extend(state.history.after(before).cloned());
                let prefix = Bytes::from("/registry/core/events/");
                let index = state.index.as_ref().expect("it was set");
                let scanned = state.map.iter().filter(|entry| entry.key.starts_with(&prefix) && has_term(&entry.to_entry()));
                let scanned: Vec<_> = scanned.map(|entry| &entry.key).collect();
                let rebuilt = Index::build(index.definition.clone(), &state.map);
                for index in [index, &rebuilt] {
                    prop_assert_eq!(&index.keys(b"e", &prefix).collect::<Vec<_>>(), &scanned);
                }
            }
            wake(&mut topics);
            if polls % 8 == 0 && let Some((after, prefix, in_rounds, by_term)) = starts.next() {
                let state = watched.state.read();
                let floor = state.history.floor;
                let now = state.revision;
                drop(state);
                let delivery = if in_rounds { Delivery::InRounds } else { Delivery::AtOnce };
                let begun = if by_term {
                    Watch::on_topic(&watched, Name::Term("e".into()), prefixes[prefix], after, delivery)
                } else if polls % 16 == 0 {
                    let prefix = Bytes::from_static(prefixes[prefix]);
                    let filter = crate::Filter { name: prefix.clone(), prefix: prefix.clone(), passes: |_| true };
                    Watch::on_topic(&watched, Name::Filter(filter.into()), &prefix, after, delivery)
                } else {
                    Watch::begin(&watched, prefixes[prefix], after, delivery)
                };
                match begun {
                    Ok(watch) => {
                        prop_assert!(after <= now);
                        watches.push((watch, (prefixes[prefix], by_term), after, vec![]));
                    }
                    Err(Error::Compacted { .. }) => prop_assert!(after < floor),
                    Err(Error::Future { .. }) => prop_assert!(after > now),
                    Err(other) => prop_assert!(false, "{}", other),
                }
            }
            // Each watcher reads now and then, some rarely enough to be left behind.
            for at in (0..watches.len()).rev() {
                if (polls >> (at % 4)) & 3 != 0 {
                    continue;
                }
                let (watch, _, _, seen) = &mut watches[at];
                match poll(watch) {
                    Ok(events) => seen.extend(events),
                    Err(Error::Compacted { oldest, .. }) => {
                        prop_assert!(oldest > watch.progress());
                        watches.swap_remove(at);
                    }
                    Err(other) => prop_assert!(false, "{}", other),
                }
            }
        }
        for (mut watch, (prefix, by_term), after, mut seen) in watches {
            match poll(&mut watch) {
                Ok(events) => seen.extend(events),
                Err(Error::Compacted { .. }) => continue,
                Err(other) => prop_assert!(false, "{}", other),
            }
            prop_assert_eq!(watch.progress(), watched.state.read().revision);
            let expected: Vec<_> = everything
                .iter()
                .filter(|event| event.revision > after && event.entry.key.starts_with(prefix))
                .filter(|event| !by_term || has_term(&event.entry) || event.previous.iter().any(has_term))
                .map(|event| (event.revision, event.entry.clone(), event.deleted))
                .collect();
            let seen: Vec<_> = seen.into_iter().map(|e| (e.revision, e.entry, e.deleted)).collect();
            prop_assert_eq!(seen, expected);
        }
    }
}

/// Polls `next` once; empty if it would wait.
fn poll(watch: &mut Watch) -> Result<Vec<Event>, Error> {
    let mut all = Vec::new();
    let waker = std::task::Waker::noop();
    let mut context = std::task::Context::from_waker(waker);
    loop {
        let next = std::pin::pin!(watch.next());
        match next.poll(&mut context) {
            std::task::Poll::Ready(events) => all.extend(events?),
            std::task::Poll::Pending => return Ok(all),
        }
    }
}
