//! Responses that a tenant does not read are bounded, and end.

use std::time::Duration;

use bytes::Bytes;
use futures::{StreamExt as _, stream::FuturesUnordered};
use http::{Request, Response};
use http_body_util::{BodyExt as _, Full};
use hyper::{body::Incoming, client::conn::http2};
use hyper_util::rt::{TokioExecutor, TokioIo};
use serde_json::{Value, json};
use skiff_api::Timeouts;
use tokio::{task::JoinHandle, time::timeout};

use super::{DEFAULT, create, grant, named};
use crate::support::{Client, Cluster, eventually};

/// An HTTP/2 connection that takes 16 KiB of each response, and no more until that is read.
struct Connection(http2::SendRequest<Full<Bytes>>, JoinHandle<hyper::Result<()>>);

impl Connection {
    #[expect(
        clippy::disallowed_methods,
        reason = "a test needs no supervision of its tasks"
    )]
    async fn open(client: &Client) -> anyhow::Result<Self> {
        let (sender, connection) = http2::Builder::new(TokioExecutor::new())
            .initial_stream_window_size(16 << 10)
            .handshake(TokioIo::new(client.handshake().await?))
            .await?;
        Ok(Self(sender, tokio::spawn(connection)))
    }

    async fn get(&self, path: &str) -> anyhow::Result<Response<Incoming>> {
        let request = Request::get(format!("https://127.0.0.1{DEFAULT}/{path}")).body(Full::default())?;
        Ok(self.0.clone().send_request(request).await?)
    }

    async fn patch(&self, path: &str, patch: &Value) -> anyhow::Result<Response<Incoming>> {
        let request = Request::patch(format!("https://127.0.0.1{path}"))
            .header("content-type", "application/merge-patch+json")
            .body(patch.to_string().into())?;
        Ok(self.0.clone().send_request(request).await?)
    }
}

/// A cluster with the ConfigMap `large` of 1 MB, and two users who may read it.
async fn tenants(unread: Duration) -> anyhow::Result<(Cluster, [Client; 2])> {
    let cluster = Cluster::start_with_timeouts(Timeouts {
        unread,
        ..Timeouts::default()
    })
    .await?;
    let admin = cluster.admin()?;
    let large = json!({"metadata": {"name": "large"}, "data": {"text": "x".repeat(1_000_000)}});
    create(&admin, &format!("{DEFAULT}/configmaps"), large).await?;
    let tenant = async |name| {
        let rule = json!({"verbs": ["*"], "apiGroups": [""], "resources": ["configmaps"]});
        grant(&admin, name, name, rule).await?;
        let client = cluster.client(Some(&cluster.identity(name, &[])?))?;
        let path = format!("{DEFAULT}/configmaps/large");
        eventually("the role applies", async || {
            Ok(client.get(&path).await?.code == 200)
        })
        .await?;
        anyhow::Ok(client)
    };
    let clients = [tenant("flood").await?, tenant("neighbour").await?];
    Ok((cluster, clients))
}

#[tokio::test(flavor = "multi_thread")]
async fn an_unread_list_ends_its_connection_although_that_has_a_watch() -> anyhow::Result<()> {
    let (cluster, [tenant, _]) = tenants(Duration::from_secs(3)).await?;
    let connection = Connection::open(&tenant).await?;
    let _watch = connection.get("configmaps?watch=true").await?;
    let list = connection.get("configmaps?pretty=true").await?;
    assert_eq!(list.status(), 200);
    let _ended = timeout(Duration::from_secs(30), connection.1).await?;
    assert!(list.into_body().collect().await.is_err());
    cluster.stop().await;
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn unread_lists_objects_and_watches_fill_only_their_own_pool() -> anyhow::Result<()> {
    let (cluster, [flood, neighbour]) = tenants(Duration::from_secs(600)).await?;
    let neighbour = Connection::open(&neighbour).await?;
    // Each flood begins while the pools before it are still full.
    let mut floods = Vec::new();
    for path in ["configmaps", "configmaps/large", "configmaps?watch=true"] {
        let connection = Connection::open(&flood).await?;
        // A watch counts 4 KiB, and its first event once that is on the way.
        let size: usize = 1_000_400 + if path.contains("watch") { 4096 } else { 0 };
        let mut unread = Vec::new();
        for _ in 0..(64_usize << 20).div_ceil(size) {
            let mut response = connection.get(path).await?;
            assert_eq!(response.status(), 200, "{path}");
            let first = response.body_mut().frame().await.transpose()?;
            unread.push((response, first));
        }
        // Thirty-two more requests may wait, so the thirty-third is refused.
        let mut more: FuturesUnordered<_> = (0..33).map(|_| connection.get(path)).collect();
        let refused = more.next().await.unwrap()?;
        assert_eq!(refused.status(), 429, "{path}");
        assert_eq!(refused.headers()["retry-after"], "1");
        assert_eq!(neighbour.get(path).await?.status(), 200);
        drop(more);
        floods.push((path, connection, unread));
    }
    for (path, connection, unread) in floods {
        drop(unread);
        eventually("the pool has room", async || {
            Ok(connection.get(path).await?.status() == 200)
        })
        .await?;
    }
    cluster.stop().await;
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_lease_waits_neither_for_its_nodes_unread_responses_nor_for_its_unread_requests()
-> anyhow::Result<()> {
    const NODE: &str = "system:node:a";
    const LEASES: &str = "/apis/coordination.k8s.io/v1/namespaces/kube-node-lease/leases";
    let (cluster, _) = tenants(Duration::from_secs(600)).await?;
    let admin = cluster.admin()?;
    create(&admin, LEASES, named("a")).await?;
    let rule = json!({"verbs": ["*"], "apiGroups": [""], "resources": ["configmaps"]});
    grant(&admin, NODE, NODE, rule).await?;
    let node = cluster.client(Some(&cluster.identity(NODE, &["system:nodes"])?))?;
    let large = format!("{DEFAULT}/configmaps/large");
    eventually("the role applies", async || {
        Ok(node.get(&large).await?.code == 200)
    })
    .await?;

    let connection = Connection::open(&node).await?;
    let mut unread = Vec::new();
    for _ in 0..(64_usize << 20).div_ceil(1_000_400) {
        unread.push(connection.get("configmaps/large").await?);
    }
    // Thirty-two writes wait for the full pool with their bodies unread, once the thirty-third is refused.
    // An agent has at most 16 large ones under way, beside its Events.
    let patches = [200_000, 5_000].map(|size| json!({"data": {"text": "x".repeat(size)}}));
    let write = |number: usize| connection.patch(&large, &patches[usize::from(number >= 16)]);
    let mut writes: FuturesUnordered<_> = (0..33).map(write).collect();
    assert_eq!(writes.next().await.unwrap()?.status(), 429);

    let lease = format!("{LEASES}/a");
    let renewal = json!({"spec": {"holderIdentity": "a"}});
    tokio::select! {
        biased;
        write = writes.next() => panic!("the lease has waited for {write:?}"),
        renewed = connection.patch(&lease, &renewal) => assert_eq!(renewed?.status(), 200),
    }
    drop((writes, unread));
    cluster.stop().await;
    Ok(())
}
