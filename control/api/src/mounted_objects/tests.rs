use std::time::Duration;

use futures::FutureExt as _;
use skiff_protocol::mounted_objects::{Kind, Object};
use tokio::time::advance;

use super::index::{Inbox, Index};

/// Subscribes a node to the ConfigMap `m` of a namespace.
fn join(index: &mut Index, node: &str, namespace: &str) -> Inbox {
    let object = Object {
        kind: Kind::ConfigMap,
        namespace: namespace.into(),
        name: "m".into(),
    };
    index.join(node, [&object].into_iter())
}

/// Takes the changes that are ready, and returns their number.
fn take(inbox: &mut Inbox) -> usize {
    let changes = inbox.next().now_or_never();
    changes.map_or(0, |changes| changes.unwrap().len())
}

#[tokio::test(start_paused = true)]
async fn a_change_wakes_only_its_subscribers_and_nothing_stays_behind() {
    let mut index = Index::default();
    let mut replaced = join(&mut index, "a", "blue");
    let mut red = join(&mut index, "a", "red");
    let mut blue = join(&mut index, "b", "blue");
    assert_eq!(replaced.next().await, None);
    index.leave(replaced.id);
    for _ in 0..3 {
        index.note(Kind::ConfigMap, "red", "m");
        index.note(Kind::Secret, "blue", "m");
        index.note(Kind::ConfigMap, "blue", "other");
        assert_eq!(index.deliver(), None);
    }
    assert_eq!(take(&mut red), 1);
    assert!(blue.next().now_or_never().is_none());
    index.leave(red.id);
    index.leave(blue.id);
    advance(Duration::from_secs(1)).await;
    index.deliver();
    assert!(index.is_empty());

    let mut ended = join(&mut index, "a", "red");
    index.end_streams();
    assert_eq!(ended.next().await, None);
}

#[tokio::test(start_paused = true)]
async fn a_flood_causes_a_bounded_number_of_reads_and_delays_no_other_namespace() {
    let mut index = Index::default();
    let mut red = Vec::from_iter((0..5000).map(|node| join(&mut index, &node.to_string(), "red")));
    let mut blue = join(&mut index, "other", "blue");
    let mut rounds = 0;
    let mut delay = None;
    // The flood lasts for 12 s.
    for _ in 0..600 {
        advance(Duration::from_millis(20)).await;
        index.note(Kind::ConfigMap, "red", "m");
        index.note(Kind::ConfigMap, "blue", "m");
        delay = index.deliver();
        rounds += take(&mut red[0]);
        assert_eq!(take(&mut blue), 1);
    }
    assert_eq!(rounds, 5, "a burst of three, and one every 5 s");
    advance(delay.unwrap()).await;
    assert_eq!(index.deliver(), None);
    assert_eq!(take(&mut red[0]), 1, "the last change arrives");
}
