//! API Priority and Fairness.

use bytes::Bytes;
use futures::{StreamExt as _, stream::FuturesUnordered};
use serde_json::json;
use tokio::io::AsyncWriteExt as _;

use super::{DEFAULT, cluster, create, grant, named};
use crate::support::{Client, eventually};

const FLOW: &str = "/apis/flowcontrol.apiserver.k8s.io/v1";

async fn has_metric(admin: &Client, line: &str) -> anyhow::Result<bool> {
    let text = admin.get("/metrics").await?.body;
    let line = format!("apiserver_flowcontrol_{line}");
    Ok(String::from_utf8_lossy(&text).lines().any(|found| found == line))
}

#[tokio::test(flavor = "multi_thread")]
async fn a_flood_gets_429_while_its_neighbours_nodes_and_the_administrator_are_served() -> anyhow::Result<()>
{
    let (cluster, admin) = cluster().await?;
    // One share of 246 is three seats.
    let queuing = json!({"queues": 64, "handSize": 1, "queueLengthLimit": 2});
    let limited = json!({"nominalConcurrencyShares": 1, "borrowingLimitPercent": 0,
        "limitResponse": {"type": "Queue", "queuing": queuing}});
    let level = json!({"metadata": {"name": "small"}, "spec": {"type": "Limited", "limited": limited}});
    let level = create(&admin, &format!("{FLOW}/prioritylevelconfigurations"), level).await?;
    let rule = json!({"subjects": [{"kind": "Group", "group": {"name": "tenants"}}],
        "resourceRules": [{"verbs": ["*"], "apiGroups": [""], "resources": ["configmaps"], "namespaces": ["*"]}]});
    let schema = json!({"metadata": {"name": "tenants"}, "spec": {"rules": [rule],
        "priorityLevelConfiguration": {"name": "small"}, "distinguisherMethod": {"type": "ByUser"}}});
    create(&admin, &format!("{FLOW}/flowschemas"), schema).await?;
    let maps = format!("{DEFAULT}/configmaps");
    let mut tenants = Vec::new();
    for name in ["flood", "neighbour"] {
        grant(
            &admin,
            name,
            name,
            json!({"verbs": ["*"], "apiGroups": [""], "resources": ["configmaps"]}),
        )
        .await?;
        let tenant = cluster.client(Some(&cluster.identity(name, &["tenants"])?))?;
        eventually("the FlowSchema applies", async || {
            let answer = tenant.get(&maps).await?;
            let uid = answer.headers.get("x-kubernetes-pf-prioritylevel-uid");
            Ok(
                answer.code == 200
                    && uid.is_some_and(|uid| uid == level["metadata"]["uid"].as_str().unwrap()),
            )
        })
        .await?;
        tenants.push(tenant);
    }
    let flood = &tenants[0];
    let neighbour = &tenants[1];

    // A watch gives its seat back; a request that withholds its body does not.
    let _watch = flood
        .open("GET", &format!("{maps}?watch=true"), &[], Bytes::new())
        .await?;
    let mut stalled = Vec::new();
    for _ in 0..3 {
        let mut connection = flood.handshake().await?;
        let head = format!(
            "POST {maps} HTTP/1.1\r\nhost: a\r\ncontent-type: application/json\r\ncontent-length: 9\r\n\r\n"
        );
        connection.write_all(head.as_bytes()).await?;
        connection.flush().await?;
        stalled.push(connection);
    }
    let shows = async |line: &str| eventually(line, async || has_metric(&admin, line).await).await;
    shows(r#"current_executing_seats{priority_level="small"} 3"#).await?;

    let mut requests: FuturesUnordered<_> = (0..10).map(|_| flood.get(&maps)).collect();
    for _ in 0..8 {
        let refused = requests.next().await.unwrap()?;
        assert_eq!(refused.code, 429);
        assert_eq!(refused.headers["retry-after"], "1");
        assert_eq!(refused.json()["reason"], "TooManyRequests");
    }
    shows(r#"rejected_requests_total{flow_schema="tenants",priority_level="small",reason="queue-full"} 8"#)
        .await?;
    create(&admin, &maps, named("by-admin")).await?;
    let node = cluster.client(Some(&cluster.identity("system:node:a", &["system:nodes"])?))?;
    create(
        &node,
        "/apis/coordination.k8s.io/v1/namespaces/kube-node-lease/leases",
        named("a"),
    )
    .await?;

    let release = async {
        shows(r#"current_inqueue_requests{priority_level="small"} 3"#).await?;
        drop(stalled);
        anyhow::Ok(())
    };
    let (answer, ()) = tokio::try_join!(neighbour.get(&maps), release)?;
    assert_eq!(answer.code, 200);
    while let Some(answer) = requests.next().await {
        assert_eq!(answer?.code, 200);
    }

    // The seats of large responses come back too.
    for name in ["a", "b"] {
        let large = json!({"metadata": {"name": name}, "data": {"text": "x".repeat(200 << 10)}});
        create(flood, &maps, large).await?;
    }
    assert_eq!(flood.get(&maps).await?.code, 200);
    shows(r#"current_executing_seats{priority_level="small"} 0"#).await
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_whose_level_is_full_still_has_one_seat_for_its_heartbeat() -> anyhow::Result<()> {
    const LEASE: &str = "/apis/coordination.k8s.io/v1/namespaces/kube-node-lease/leases/a";
    let (cluster, admin) = cluster().await?;
    create(&admin, "/api/v1/nodes", named("a")).await?;
    create(&admin, LEASE.trim_end_matches("/a"), named("a")).await?;
    let limited = json!({"nominalConcurrencyShares": 0, "borrowingLimitPercent": 0, "limitResponse": {"type": "Reject"}});
    let level = json!({"metadata": {"name": "full"}, "spec": {"type": "Limited", "limited": limited}});
    create(&admin, &format!("{FLOW}/prioritylevelconfigurations"), level).await?;
    let rule = json!({"subjects": [{"kind": "Group", "group": {"name": "system:nodes"}}],
        "resourceRules": [{"verbs": ["*"], "apiGroups": ["*"], "resources": ["*"], "namespaces": ["*"], "clusterScope": true}]});
    let schema = json!({"metadata": {"name": "nodes"},
        "spec": {"rules": [rule], "matchingPrecedence": 10, "priorityLevelConfiguration": {"name": "full"}}});
    create(&admin, &format!("{FLOW}/flowschemas"), schema).await?;
    let node = cluster.client(Some(&cluster.identity("system:node:a", &["system:nodes"])?))?;
    let answers = async |path: &str, code| anyhow::Ok(node.get(path).await?.code == code);
    eventually("lists are refused", async || answers("/api/v1/nodes", 429).await).await?;
    assert!(answers(LEASE, 200).await? && answers("/api/v1/nodes/a", 200).await?);

    let mut stalled = node.handshake().await?;
    let head = format!(
        "PUT {LEASE} HTTP/1.1\r\nhost: a\r\ncontent-type: application/json\r\ncontent-length: 9\r\n\r\n"
    );
    stalled.write_all(head.as_bytes()).await?;
    stalled.flush().await?;
    let seated = r#"dispatched_requests_total{flow_schema="nodes",priority_level="full"} 3"#;
    eventually(seated, async || has_metric(&admin, seated).await).await?;
    assert!(answers(LEASE, 429).await?);
    drop(stalled);
    eventually("the seat is free", async || answers(LEASE, 200).await).await
}
