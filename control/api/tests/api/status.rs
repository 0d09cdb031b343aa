//! The exact text of a `Status`, as kube-apiserver 1.34 writes it.

use serde_json::json;
use skiff_api::status::Status;

use crate::support::Cluster;

const MAPS: &str = "/api/v1/namespaces/default/configmaps";

fn line(members: &str) -> String {
    format!(r#"{{"kind":"Status","apiVersion":"v1","metadata":{{}},{members}}}"#) + "\n"
}

#[test]
fn the_details_and_causes_of_a_status_are_in_the_order_of_kubernetes() {
    let members = concat!(
        r#""status":"Failure","message":"Timeout: Too large resource version: 9, current: 2","reason":"Timeout","#,
        r#""details":{"causes":[{"reason":"ResourceVersionTooLarge","message":"Too large resource version"}],"#,
        r#""retryAfterSeconds":1},"code":504"#
    );
    assert_eq!(Status::too_large_version(9, 2).to_bytes(), line(members));
}

#[tokio::test]
async fn a_status_has_the_text_of_kubernetes_in_each_format() -> anyhow::Result<()> {
    let cluster = Cluster::start().await?;
    let admin = cluster.admin()?;
    let members = concat!(
        r#""status":"Failure","message":"configmaps \"\u003c\" not found","reason":"NotFound","#,
        r#""details":{"name":"\u003c","kind":"configmaps"},"code":404"#
    );
    assert_eq!(admin.get(&format!("{MAPS}/%3C")).await?.body, line(members));

    let created = admin.post(MAPS, &json!({"metadata": {"name": "a"}})).await?;
    let uid = &created.json()["metadata"]["uid"];
    let members = format!(r#""status":"Success","details":{{"name":"a","kind":"configmaps","uid":{uid}}}"#);
    assert_eq!(
        admin.delete(&format!("{MAPS}/a"), &json!({})).await?.body,
        line(&members)
    );

    for (query, header, end) in [
        ("?pretty=true", ("user-agent", "test"), "\n  \"code\": 404\n}"),
        ("", ("user-agent", "curl/8"), "\n  \"code\": 404\n}"),
        ("", ("accept", "application/yaml"), "\nstatus: Failure\n"),
    ] {
        let answer = admin
            .send("GET", &format!("{MAPS}/a{query}"), &[header], "")
            .await?;
        assert!(answer.body.ends_with(end.as_bytes()), "{:?}", answer.body);
    }
    cluster.stop().await;
    Ok(())
}
