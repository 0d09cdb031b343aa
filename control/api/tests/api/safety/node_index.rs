//! Lists and watches of one node's pods, which use the store's index.

use serde_json::{Value, json};

use super::{DEFAULT, MERGE, cluster, create};
use crate::support::Frames;

#[tokio::test]
async fn a_node_s_pods_are_listed_paged_and_watched_as_without_an_index() -> anyhow::Result<()> {
    let (_cluster, admin) = cluster().await?;
    let pods = format!("{DEFAULT}/pods");
    let start = admin.get(&pods).await?.json()["metadata"]["resourceVersion"].take();
    let of_a = "/api/v1/pods?fieldSelector=spec.nodeName%3Da";
    let watch = format!("{of_a}&watch=true&resourceVersion={}", start.as_str().unwrap());
    let early = Frames::open(&admin, &watch).await?;
    for (name, node) in [("one", "a"), ("other", "ab"), ("unbound", ""), ("zwei", "a")] {
        // The label looks like the field to the index.
        let pod = json!({"metadata": {"name": name, "labels": {"nodeName": "a"}},
            "spec": {"nodeName": node, "containers": [{"name": "c", "image": "i"}]}});
        create(&admin, &pods, pod).await?;
    }
    let names = |list: &Value| -> Vec<Value> {
        let items = list["items"].as_array().unwrap().iter();
        items.map(|pod| pod["metadata"]["name"].clone()).collect()
    };
    assert_eq!(names(&admin.get(of_a).await?.json()), ["one", "zwei"]);
    let unbound = admin
        .get("/api/v1/pods?fieldSelector=spec.nodeName%3D")
        .await?
        .json();
    assert_eq!(names(&unbound), ["unbound"]);
    let elsewhere = "/api/v1/namespaces/kube-system/pods?fieldSelector=spec.nodeName%3Da";
    assert!(names(&admin.get(elsewhere).await?.json()).is_empty());

    let first = admin.get(&format!("{of_a}&limit=1")).await?.json();
    assert_eq!(names(&first), ["one"]);
    let binding = json!({"metadata": {"name": "unbound"}, "target": {"name": "a"}});
    create(&admin, &format!("{pods}/unbound/binding"), binding).await?;
    let token = first["metadata"]["continue"].as_str().unwrap();
    let rest = admin
        .get(&format!("{of_a}&limit=5&continue={token}"))
        .await?
        .json();
    assert_eq!(
        names(&rest),
        ["zwei"],
        "a later page shows the revision of the first"
    );

    let relabel = json!({"metadata": {"labels": null}});
    for name in ["other", "one"] {
        assert_eq!(
            admin
                .patch(&format!("{pods}/{name}"), MERGE, &relabel)
                .await?
                .code,
            200
        );
    }
    let now = json!({"gracePeriodSeconds": 0});
    assert_eq!(admin.delete(&format!("{pods}/zwei"), &now).await?.code, 200);
    let late = Frames::open(&admin, &watch).await?;
    for mut frames in [early, late] {
        let mut seen = Vec::new();
        while seen.last().is_none_or(|last| last != "DELETED zwei") {
            let frame = frames.next().await?.unwrap();
            let kind = &frame["type"];
            let name = &frame["object"]["metadata"]["name"];
            seen.push(format!("{} {}", kind.as_str().unwrap(), name.as_str().unwrap()));
        }
        seen.retain(|event| event != "MODIFIED zwei");
        assert_eq!(
            seen,
            [
                "ADDED one",
                "ADDED zwei",
                "ADDED unbound",
                "MODIFIED one",
                "DELETED zwei"
            ]
        );
    }
    Ok(())
}
