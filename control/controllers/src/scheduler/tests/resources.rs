//! Extended resources, huge pages, resized pods and pods that name their node.

use super::*;

#[tokio::test(start_paused = true)]
async fn extended_resources_and_huge_pages_are_counted() {
    for (resource, amount) in [("example.com/gpu", "1"), ("hugepages-2Mi", "4Mi")] {
        let cluster = cluster(&[("n1", "2"), ("n2", "2")]).await;
        let spec = json!({"containers": [{"name": "c", "resources": {"requests": {resource: amount}}}]});
        for name in ["a", "b"] {
            cluster.api.put::<Pod>(pod(name, "0", spec.clone()));
            blink().await;
        }
        cluster
            .api
            .change::<Node>("", "n2", |n| n["status"]["allocatable"][resource] = json!(amount));
        tokio::time::sleep(Duration::from_secs(2)).await;
        assert_eq!(node_of(&cluster, "a"), "n2");
        assert_refused(&cluster, "b", &format!("2 Insufficient {resource}"));
    }
}

#[tokio::test(start_paused = true)]
async fn a_shrinking_pod_keeps_its_room_until_its_node_has_resized_it() {
    let cluster = cluster(&[("n1", "2")]).await;
    let mut shrinking = pod("a", "1", json!({"nodeName": "n1"}));
    let status = |admitted: &str, actual: &str| json!({"containerStatuses": [{"name": "c", "allocatedResources": {"cpu": admitted}, "resources": {"requests": {"cpu": actual}}}]});
    shrinking["status"] = status("2", "2");
    cluster.api.put::<Pod>(shrinking);
    cluster.api.put::<Pod>(pod("b", "1", json!({})));
    for (actual, node) in [("2", ""), ("1", "n1")] {
        blink().await;
        cluster
            .api
            .change::<Pod>("default", "a", |a| a["status"] = status("1", actual));
        tokio::time::sleep(Duration::from_secs(2)).await;
        assert_eq!(node_of(&cluster, "b"), node);
    }
}

#[tokio::test(start_paused = true)]
async fn a_growing_pod_takes_room_unless_the_resize_is_infeasible() {
    for (reason, node) in [("Deferred", ""), ("Infeasible", "n1")] {
        let cluster = cluster(&[("n1", "2")]).await;
        let mut growing = pod("a", "2", json!({"nodeName": "n1"}));
        growing["status"] = json!({
            "conditions": [{"type": "PodResizePending", "status": "True", "reason": reason}],
            "containerStatuses": [{"name": "c", "allocatedResources": {"cpu": "1"}}],
        });
        cluster.api.put::<Pod>(growing);
        cluster.api.put::<Pod>(pod("b", "1", json!({})));
        blink().await;
        assert_eq!(node_of(&cluster, "b"), node, "{reason}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_pod_that_names_its_node_is_checked_against_no_other() {
    let cluster = cluster(&[("n1", "1"), ("n2", "8"), ("n3", "8")]).await;
    let term = json!({"matchFields": [{"key": "metadata.name", "operator": "In", "values": ["n1"]}]});
    let affinity = json!({"nodeAffinity": {"requiredDuringSchedulingIgnoredDuringExecution": {"nodeSelectorTerms": [term]}}});
    for name in ["a", "b"] {
        cluster
            .api
            .put::<Pod>(pod(name, "1", json!({"affinity": affinity})));
        blink().await;
    }
    assert_eq!(node_of(&cluster, "a"), "n1");
    assert_refused(
        &cluster,
        "b",
        "1 Insufficient cpu, 2 node(s) didn't satisfy plugin(s) [NodeAffinity].",
    );
}
