use std::{collections::BTreeMap, sync::Arc};

use futures::{FutureExt as _, StreamExt as _, stream};
use serde_json::{Value, json};
use skiff_protocol::endpoints::{Message, SliceId, Subscription};

use super::{
    chunks, encode,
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
        let body = encode(stream::iter(chunks(inbox.next().now_or_never()?.unwrap(), 1)));
        let body = body.collect::<Vec<_>>().now_or_never().unwrap().concat();
        let text = std::io::read_to_string(flate2::read::GzDecoder::new(&body[..])).unwrap();
        let lines = text.lines();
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
    let index = &mut Index::default();
    let mut node = Node::default();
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
    let index = &mut Index::default();
    let mut node = Node::default();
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
        inboxes.each_mut().map(|inbox| inbox
            .next()
            .now_or_never()
            .map(|batch| batch.map(|batch| batch.len()))),
        [Some(None), None, None]
    );
}

#[tokio::test]
async fn a_compressed_stream_is_whole_and_lacks_only_what_no_agent_reads() {
    let needed = json!({"addressType": "IPv4", "ports": [{"port": 80}],
        "metadata": {"name": "a", "namespace": "n", "labels": {"kubernetes.io/service-name": "web"}, "annotations": {"a": "b"}},
        "endpoints": [{"addresses": ["10.0.0.1"], "hostname": "h", "conditions": {"ready": false}, "targetRef": {"name": "p"}}]});
    let index = &mut Index::default();
    for number in 0..300 {
        let mut stored = needed.clone();
        stored["metadata"]["managedFields"] = json!([{}]);
        stored["endpoints"][0]["targetRef"]["uid"] = number.to_string().into();
        index.set(&number.to_string().into(), Some(stored.to_string().into()));
    }
    let batch = Node::default().join(index, &["n/web"]).next().await.unwrap();
    let body: Vec<_> = encode(stream::iter(chunks(batch, 7))).collect().await;
    assert!(body.len() > 2, "the batch takes several chunks");
    let text = std::io::read_to_string(flate2::read::GzDecoder::new(&body.concat()[..])).unwrap();
    let mut lines: Vec<Value> = text.lines().map(|line| line.parse().unwrap()).collect();
    assert_eq!(lines.pop(), Some(json!({"commit": 7})));
    assert_eq!(
        Vec::from_iter(lines.iter().map(|line| &line["add"][1])),
        [&needed; 300]
    );
}
