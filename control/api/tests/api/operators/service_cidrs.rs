//! Added ranges of cluster IPs.

use serde_json::{Value, json};

use super::{cluster, create};
use crate::support::{Client, eventually};

const RANGES: &str = "/apis/networking.k8s.io/v1/servicecidrs";
const SERVICES: &str = "/api/v1/namespaces/default/services";

fn service(name: &str, address: &str) -> Value {
    json!({"metadata": {"name": name}, "spec": {"clusterIP": address, "ports": [{"port": 80}]}})
}

async fn add(admin: &Client, name: &str, cidr: &str, reason: &str) -> anyhow::Result<()> {
    create(
        admin,
        RANGES,
        json!({"metadata": {"name": name}, "spec": {"cidrs": [cidr]}}),
    )
    .await?;
    has_reason(admin, name, reason).await
}

async fn has_reason(admin: &Client, name: &str, reason: &str) -> anyhow::Result<()> {
    eventually(&format!("{name} is {reason}"), async || {
        let range = admin.get(&format!("{RANGES}/{name}")).await?.json();
        Ok(range["status"]["conditions"][0]["reason"] == reason)
    })
    .await
}

#[tokio::test(flavor = "multi_thread")]
async fn an_added_range_gives_addresses_until_it_is_deleted() -> anyhow::Result<()> {
    let (cluster, admin, _controllers) = cluster().await?;
    assert_eq!(admin.post(SERVICES, &service("a", "10.97.0.1")).await?.code, 422);
    add(&admin, "more", "10.97.0.0/30", "Configured").await?;
    create(&admin, SERVICES, service("a", "10.97.0.1")).await?;
    let more = format!("{RANGES}/more");
    let mut widened = admin.get(&more).await?.json();
    widened["spec"]["cidrs"] = json!(["10.97.0.0/30", "fd00::/16"]);
    assert_eq!(admin.put(&more, &widened).await?.code, 422);

    admin.delete(&format!("{RANGES}/more"), &json!({})).await?;
    assert_eq!(admin.post(SERVICES, &service("b", "10.97.0.2")).await?.code, 422);
    has_reason(&admin, "more", "Terminating").await?;
    admin.delete(&format!("{SERVICES}/a"), &json!({})).await?;
    eventually("the range is gone", async || {
        Ok(admin.get(&format!("{RANGES}/more")).await?.code == 404)
    })
    .await?;
    cluster.stop().await;
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_full_range_is_followed_by_the_added_ones() -> anyhow::Result<()> {
    let (cluster, admin, _controllers) = cluster().await?;
    add(&admin, "empty", "10.97.1.0/32", "Configured").await?;
    add(&admin, "more", "10.97.0.0/30", "Configured").await?;
    let mut addresses = Vec::new();
    loop {
        let made = admin
            .post(SERVICES, &service(&format!("s{}", addresses.len()), ""))
            .await?;
        if made.code != 201 {
            assert!(made.json()["message"].to_string().contains("range is full"));
            break;
        }
        addresses.push(
            made.json()["spec"]["clusterIP"]
                .as_str()
                .unwrap_or_default()
                .to_owned(),
        );
    }
    let mut last = addresses.split_off(addresses.len() - 2);
    last.sort();
    assert_eq!(last, ["10.97.0.1", "10.97.0.2"]);
    assert!(addresses.iter().all(|address| address.starts_with("10.96.0.")));
    cluster.stop().await;
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_range_that_would_hide_pods_or_loopback_gives_no_address() -> anyhow::Result<()> {
    let (cluster, admin, _controllers) = cluster().await?;
    for (name, cidr, address) in [
        ("pods", "10.244.3.0/24", "10.244.3.1"),
        ("wide", "64.0.0.0/2", "64.0.0.1"),
    ] {
        add(&admin, name, cidr, "Overlap").await?;
        assert_eq!(admin.post(SERVICES, &service(name, address)).await?.code, 422);
    }
    cluster.stop().await;
    Ok(())
}
