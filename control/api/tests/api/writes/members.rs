//! Writes through a member that lags behind the others.

use std::{collections::HashMap, path::Path, sync::Arc};

use futures::FutureExt as _;
use parking_lot::Mutex;
use serde_json::json;
use skiff_raft::{
    Transport, change_of,
    eraftpb::{ConfChangeType, Message, MessageType},
};
use skiff_store::{Config, FirstStart, Store};
use tokio::sync::Notify;

use super::DEFAULT;
use crate::support::{Answer, Client, Cluster};

/// The member that is behind.
const SLOW: u64 = 2;

/// The network of in-process members. Messages to the slow member can be held back.
#[derive(Clone, Default)]
pub(crate) struct Network(Arc<Inner>);

#[derive(Default)]
struct Inner {
    members: Mutex<HashMap<u64, Store>>,
    held: Mutex<Option<Vec<Message>>>,
    /// Notified when the slow member requests a read barrier or proposes a write.
    asks: Notify,
}

impl Transport for Network {
    fn send(&mut self, message: Message) {
        if message.from == SLOW
            && matches!(
                message.get_msg_type(),
                MessageType::MsgReadIndex | MessageType::MsgPropose
            )
        {
            self.0.asks.notify_one();
        }
        if message.to == SLOW
            && let Some(held) = &mut *self.0.held.lock()
        {
            held.push(message);
            return;
        }
        if let Some(store) = self.0.members.lock().get(&message.to) {
            store.receive(message);
        }
    }
}

impl Network {
    pub(crate) async fn three(&self, dir: &Path) -> anyhow::Result<Vec<Store>> {
        let mut stores = Vec::new();
        for member in 1..=3 {
            let config = Config {
                member,
                first_start: if member == 1 {
                    FirstStart::Alone
                } else {
                    FirstStart::Join
                },
                ..Config::new(dir.join(member.to_string()))
            };
            let store = Store::open_with(config, self.clone()).await?;
            self.0.members.lock().insert(member, store.clone());
            stores.push(store);
        }
        for id in 2..=3 {
            stores[0]
                .change_members(change_of(ConfChangeType::AddNode, id))
                .await?;
        }
        Ok(stores)
    }

    pub(crate) fn hold(&self) {
        // Earlier notifications are discarded.
        self.0.asks.notified().now_or_never();
        *self.0.held.lock() = Some(Vec::new());
    }

    fn release(&self) {
        let held = self.0.held.lock().take();
        let members = self.0.members.lock();
        held.into_iter()
            .flatten()
            .for_each(|message| members[&SLOW].receive(message));
    }

    /// Returns the result of a request that the slow member gets while it lags. The held messages are
    /// released when it answers or asks for them.
    pub(crate) async fn behind(
        &self,
        request: impl Future<Output = anyhow::Result<Answer>>,
    ) -> anyhow::Result<Answer> {
        let mut request = std::pin::pin!(request);
        tokio::select! {
            answer = &mut request => {
                self.release();
                answer
            }
            () = self.0.asks.notified() => {
                self.release();
                request.await
            }
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_member_that_is_behind_decides_nothing_by_what_it_shows() -> anyhow::Result<()> {
    let dir = tempfile::tempdir()?;
    let network = Network::default();
    let stores = network.three(dir.path()).await?;
    let leader = Cluster::start_over(&stores[0]).await?;
    let slow = Cluster::start_over(&stores[1]).await?;
    let other = leader.admin()?;
    let client = slow.admin()?;
    let maps = format!("{DEFAULT}/configmaps");
    let one = format!("{maps}/m");
    let short = format!("{maps}/short");
    let named = |name: &str, value: &str| json!({"metadata": {"name": name}, "data": {"k": value}});
    let read = async |client: &Client| anyhow::Ok(client.get(&one).await?.json()["data"]["k"].clone());
    assert_eq!(other.post(&maps, &named("m", "one")).await?.code, 201);
    assert_eq!(read(&client).await?, "one");

    // The stale state equals the requested one, so the write looks like a no-op.
    network.hold();
    assert_eq!(other.put(&one, &named("m", "two")).await?.code, 200);
    let patch = json!({"data": {"k": "one"}});
    let back = network
        .behind(client.patch(&one, "merge-patch+json", &patch))
        .await?;
    assert_eq!((back.code, read(&other).await?), (200, json!("one")));

    // The member does not know the revision that the client has seen.
    network.hold();
    let mut seen = other.put(&one, &named("m", "three")).await?.json();
    seen["data"]["k"] = json!("four");
    let next = network.behind(client.put(&one, &seen)).await?;
    assert_eq!((next.code, read(&other).await?), (200, json!("four")));

    // The member has not seen the namespace yet.
    network.hold();
    let namespace = json!({"metadata": {"name": "new"}});
    assert_eq!(other.post("/api/v1/namespaces", &namespace).await?.code, 201);
    let map = named("m", "one");
    let inside = network
        .behind(client.post("/api/v1/namespaces/new/configmaps", &map))
        .await?;
    assert_eq!(inside.code, 201);

    // A user who may patch but not create is not refused for an object that the member has not seen yet.
    let rbac = "/apis/rbac.authorization.k8s.io/v1/namespaces/default";
    let role = json!({"metadata": {"name": "r"},
        "rules": [{"apiGroups": [""], "resources": ["configmaps"], "verbs": ["get", "patch"]}]});
    let binding = json!({"metadata": {"name": "r"}, "subjects": [{"kind": "User", "name": "bob"}],
        "roleRef": {"kind": "Role", "name": "r"}});
    assert_eq!(other.post(&format!("{rbac}/roles"), &role).await?.code, 201);
    let bound = other.post(&format!("{rbac}/rolebindings"), &binding).await?;
    assert_eq!(bound.code, 201, "{:?}", bound.body);
    let bob = slow.client(Some(&slow.identity("bob", &[])?))?;
    while bob.get(&one).await?.code == 403 {
        tokio::task::yield_now().await;
    }
    network.hold();
    assert_eq!(other.post(&maps, &named("applied", "one")).await?.code, 201);
    let mut applied = named("applied", "one");
    applied["apiVersion"] = json!("v1");
    applied["kind"] = json!("ConfigMap");
    let path = format!("{maps}/applied?fieldManager=bob");
    let done = network
        .behind(bob.patch(&path, "apply-patch+yaml", &applied))
        .await?;
    assert_eq!(done.code, 200, "{:?}", done.body);

    // A delete of an object that the member has not seen yet is not refused either.
    network.hold();
    assert_eq!(other.post(&maps, &named("short", "")).await?.code, 201);
    assert_eq!(network.behind(client.delete(&short, &json!({}))).await?.code, 200);
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_member_that_starts_behind_judges_reads_of_what_it_has_by_that_and_nothing_else()
-> anyhow::Result<()> {
    let dir = tempfile::tempdir()?;
    let network = Network::default();
    let stores = network.three(dir.path()).await?;
    let leader = Cluster::start_over(&stores[0]).await?;
    let binding = json!({"metadata": {"name": "jane"},
        "roleRef": {"apiGroup": "rbac.authorization.k8s.io", "kind": "ClusterRole", "name": "edit"},
        "subjects": [{"kind": "User", "name": "jane", "apiGroup": "rbac.authorization.k8s.io"}]});
    let bindings = "/apis/rbac.authorization.k8s.io/v1/clusterrolebindings";
    let admin = leader.admin()?;
    assert_eq!(admin.post(bindings, &binding).await?.code, 201);
    stores[1].read_barrier().await?;
    network.hold();
    let gone = admin.delete(&format!("{bindings}/jane"), &json!({})).await?;
    assert_eq!(gone.code, 200);
    let behind = Cluster::start_over(&stores[1]).await?;
    let jane = behind.client(Some(&behind.identity("jane", &[])?))?;
    let maps = format!("{DEFAULT}/configmaps");
    assert_eq!(jane.get(&format!("{maps}?resourceVersion=0")).await?.code, 200);
    network.release();
    let map = json!({"metadata": {"name": "m"}});
    let judged = loop {
        let answer = jane.post(&maps, &map).await?;
        // Until it hears the leader again.
        if answer.code != 503 {
            break answer;
        }
    };
    assert_eq!(judged.code, 403, "{:?}", judged.body);
    Ok(())
}
