//! Bounds on the fields of a request, and on the response to its faults.

use serde_json::json;

use super::{DEFAULT, MERGE, cluster, create};
use crate::support::put_raw;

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

#[tokio::test(flavor = "multi_thread")]
async fn a_seccomp_profile_path_must_stay_in_its_directory() -> anyhow::Result<()> {
    let (cluster, admin) = cluster().await?;
    let pods = format!("{DEFAULT}/pods");
    let pod = |path| {
        let context = json!({"seccompProfile": {"type": "Localhost", "localhostProfile": path}});
        json!({"metadata": {"name": "p", "finalizers": ["a.test/b"]},
            "spec": {"containers": [{"name": "c", "image": "i", "securityContext": context}]}})
    };
    for (path, reason) in [
        ("/tmp/open.json", "must be a relative path"),
        ("a/../../b", "must not contain '..'"),
    ] {
        let refused = admin.post(&pods, &pod(path)).await?;
        assert_eq!(refused.code, 422);
        assert!(refused.json()["message"].as_str().unwrap().ends_with(reason));
    }

    // A pod that an earlier release has stored with such a fault can still be changed in other ways.
    let mut stored = create(&admin, &pods, pod("fine.json")).await?;
    stored["metadata"]
        .as_object_mut()
        .unwrap()
        .remove("resourceVersion");
    let stored = stored.to_string().replace("fine.json", "/tmp/open.json");
    put_raw(&cluster.store, "/registry/core/pods/default/p", stored).await?;
    let finalized = json!({"metadata": {"finalizers": null}});
    let answer = admin.patch(&format!("{pods}/p"), MERGE, &finalized).await?;
    assert_eq!(answer.code, 200, "{:?}", answer.body);
    assert!(answer.json()["spec"].to_string().contains("/tmp/open.json"));
    cluster.stop().await;
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_pod_has_a_bounded_number_of_containers_and_volumes() -> anyhow::Result<()> {
    let (cluster, admin) = cluster().await?;
    let list = |prefix: &str, count, mut item: serde_json::Value| {
        Vec::from_iter((0..count).map(|number| {
            item["name"] = format!("{prefix}{number}").into();
            item.clone()
        }))
    };
    let containers = |prefix, count| list(prefix, count, json!({"image": "i"}));
    let pod = |init, main, volumes| {
        json!({"metadata": {"name": "p"}, "spec": {"automountServiceAccountToken": false,
            "initContainers": containers("i", init), "containers": containers("c", main),
            "volumes": list("v", volumes, json!({"emptyDir": {}}))}})
    };
    let pods = format!("{DEFAULT}/pods");
    for (large, what) in [(pod(1, 256, 0), "containers"), (pod(0, 1, 257), "volumes")] {
        let refused = admin.post(&pods, &large).await?;
        assert_eq!(refused.code, 403);
        assert!(
            refused.json()["message"]
                .as_str()
                .unwrap()
                .contains(&format!("at most 256 {what}"))
        );
    }
    create(&admin, &pods, pod(1, 255, 256)).await?;
    let debug = json!({"spec": {"ephemeralContainers": containers("e", 1)}});
    let refused = admin
        .patch(&format!("{pods}/p/ephemeralcontainers"), MERGE, &debug)
        .await?;
    assert_eq!(refused.code, 403);
    cluster.stop().await;
    Ok(())
}
