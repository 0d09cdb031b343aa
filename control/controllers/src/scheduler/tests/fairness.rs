use std::{sync::Arc, time::Duration};

use serde_json::json;
use tokio::time::Instant;

use super::pod;
use crate::{
    machinery::{Caches, Client, Object as _, Recorder},
    scheduler::work::Work,
    testing::Cluster,
};

#[tokio::test(start_paused = true)]
async fn a_pass_leaves_out_the_pods_of_a_namespace_that_has_used_its_time_and_takes_them_first_later() {
    let cluster = Cluster::new();
    let caches = Arc::new(Caches::default());
    let recorder = Recorder::new(cluster.clock.clone(), Arc::default());
    let client = Client::new(
        "test",
        cluster.api.clone(),
        caches,
        recorder,
        cluster.clock.clone(),
    );
    let mut work = Work::new(client);
    for (namespace, name) in [("red", "r1"), ("red", "r2"), ("red", "r3"), ("blue", "b1")] {
        let mut pod = pod(name, "1", json!({}));
        pod["metadata"] = json!({"namespace": namespace, "name": name, "uid": name});
        work.pending
            .offer(Arc::new(serde_json::from_value(pod).unwrap()), Instant::now());
    }
    // No pod fits, because there is no node.
    work.place_due(Duration::ZERO);
    let attempts = ["r1", "r2", "r3", "b1"].map(|uid| work.pending.attempts(uid).unwrap());
    assert_eq!(attempts, [1, 0, 0, 1]);

    tokio::time::advance(Duration::from_secs(60)).await;
    let due = work.pending.due(Instant::now());
    assert_eq!(
        Vec::from_iter(due.iter().map(|pod| pod.name())),
        ["r2", "r3", "r1", "b1"]
    );
}
