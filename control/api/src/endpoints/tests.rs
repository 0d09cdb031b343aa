use std::{collections::BTreeMap, sync::Arc};

use futures::FutureExt as _;
use serde_json::{Value, json};
use skiff_protocol::endpoints::{Message, SliceId, Subscription};

use super::{
    chunks,
    index::{Inbox, Index},
};

/// Writes the slice `name` with one endpoint.
fn put(index: &mut Index, name: &'static str, service: &str, address: &str) {
    let mut labels = json!({"kubernetes.io/service-name": service});
    if service == "headless" {
        labels["service.kubernetes.io/headless"] = "".into();
    }
    let endpoint = json!({"addresses": [address], "nodeName": format!("of-{name}")});
    let slice =
        json!({"metadata": {"name": name, "namespace": "n", "labels": labels}, "endpoints": [endpoint]});
    index.set(&name.into(), Some(slice.to_string().into()));
}

/// A node with the address of each slice that it holds.
#[derive(Default)]
struct Node(BTreeMap<SliceId, String>);

impl Node {
    fn join(&self, index: &mut Index, keys: &[&str]) -> Inbox {
        let keys = Arc::new(keys.iter().map(|key| (*key).to_owned()).collect());
        index.join(
            "node",
            &Subscription {
                keys,
                revision: None,
                held: self.0.keys().copied().collect(),
            },
        )
    }

    /// Applies the batch that is ready, if any, and describes it.
    fn read(&mut self, inbox: &mut Inbox) -> Option<String> {
        let bytes: Vec<u8> = chunks(inbox.next().now_or_never()?.unwrap().into_iter(), 1)
            .flatten()
            .collect();
        let lines = str::from_utf8(&bytes).unwrap().lines();
        let mut seen: Vec<_> = lines
            .map(
                |line| match serde_json::from_str::<Message<Value>>(line).unwrap() {
                    Message::Add(id, slice) => format!(
                        "+{}",
                        self.0
                            .entry(id)
                            .or_insert(slice["endpoints"][0]["addresses"][0].as_str().unwrap().into())
                    ),
                    Message::Remove(id) => format!("-{}", self.0.remove(&id).unwrap()),
                    Message::Commit(_) => "commit".into(),
                },
            )
            .collect();
        assert_eq!(seen.pop().unwrap(), "commit");
        seen.sort();
        Some(seen.join(" "))
    }
}

#[test]
fn a_stream_is_woken_only_for_its_keys_and_gets_merged_changes() {
    let (index, mut node) = (&mut Index::default(), Node::default());
    put(index, "a", "web", "1");
    let inbox = &mut node.join(index, &["n/web", "node:of-a"]);
    assert_eq!(node.read(inbox).unwrap(), "+1");
    put(index, "b", "other", "9");
    assert_eq!(node.read(inbox), None);
    put(index, "a", "web", "2");
    put(index, "a", "web", "3");
    put(index, "b", "web", "9");
    assert_eq!(node.read(inbox).unwrap(), "+3 +9 -1");
    put(index, "b", "other", "9");
    index.set(&"a".into(), None);
    assert_eq!(node.read(inbox).unwrap(), "-3 -9");
}

#[test]
fn a_new_stream_gets_only_the_difference_and_displaces_the_oldest() {
    let (index, mut node) = (&mut Index::default(), Node::default());
    put(index, "a", "web", "10.0.0.1");
    put(index, "b", "db", "10.0.0.2");
    put(index, "c", "headless", "fd00:0::3");
    let mut inboxes = [
        (&["n/web", "n/missing"][..], "+10.0.0.1"),
        (&["n/web", "address:10.0.0.2"], ""),
        (
            &["node:of-b", "address:fd00::3"],
            "+10.0.0.2 +fd00:0::3 -10.0.0.1",
        ),
    ]
    .map(|(keys, expected)| {
        let mut inbox = node.join(index, keys);
        assert_eq!(node.read(&mut inbox).unwrap(), expected);
        inbox
    });
    assert_eq!(
        inboxes.each_mut().map(|inbox| inbox.next().now_or_never()),
        [Some(None), None, None]
    );
}
