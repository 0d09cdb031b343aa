//! The size of a response does not grow with the faults of its request.

use serde_json::json;

use crate::{DEFAULT, cluster};

#[tokio::test(flavor = "multi_thread")]
async fn errors_and_warnings_are_bounded() -> anyhow::Result<()> {
    let (cluster, admin) = cluster().await?;
    let pods = format!("{DEFAULT}/pods?dryRun=All");
    let pod = |containers| json!({"metadata": {"name": "p"}, "spec": {"containers": containers}});
    let empty = admin.post(&pods, &pod(json!(vec![json!({}); 5000]))).await?;
    assert_eq!(empty.code, 422);
    assert!(empty.body.len() < 32 << 10, "{}", empty.body.len());
    assert!(empty.json()["message"].as_str().unwrap().ends_with(", and more]"));

    let long = admin
        .post(&pods, &pod(json!([{"name": "_".repeat(1 << 20), "image": "i"}])))
        .await?;
    assert_eq!(long.code, 422);
    assert!(long.body.len() < 32 << 10, "{}", long.body.len());
    assert!(
        long.json()["message"]
            .as_str()
            .unwrap()
            .contains("must be no more than 63")
    );

    let env = vec![json!({"name": "A"}); 5000];
    let warned = admin
        .post(&pods, &pod(json!([{"name": "c", "image": "i", "env": env}])))
        .await?;
    assert_eq!(warned.code, 201);
    let warnings = warned.warnings();
    assert!(warnings.len() < 10 << 10 && warnings.contains("more warnings are left out"));
    cluster.stop().await;
    Ok(())
}
