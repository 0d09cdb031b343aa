//! Preemption, with all controllers running.

use k8s_openapi::api::policy::v1::PodDisruptionBudget;
use rand::{RngExt as _, SeedableRng as _, rngs::StdRng};
use skiff_objects::{Conditions as _, PodFacts as _};
use tokio::time::sleep;

use super::*;
use crate::{machinery::Object, scheduler::nominations::recorded_node};

/// A running pod that needs time to terminate. Its label `app` is its name.
fn running(name: &str, node: &str, cpu: &str, priority: i32) -> Value {
    let mut pod = pod(
        name,
        cpu,
        json!({"nodeName": node, "priority": priority, "terminationGracePeriodSeconds": 30}),
    );
    pod["metadata"]["labels"] = json!({"app": name});
    pod["status"] = json!({"phase": "Running", "startTime": "2023-01-01T00:00:00Z", "conditions": [{"type": "Ready", "status": "True"}]});
    pod
}

fn pending(name: &str, cpu: &str, priority: i32) -> Value {
    pod(name, cpu, json!({"priority": priority}))
}

/// Creates pods one after the other.
async fn create(cluster: &Cluster, pods: impl IntoIterator<Item = Value>) {
    for pod in pods {
        cluster.api.put::<Pod>(pod);
        blink().await;
    }
}

fn victims(cluster: &Cluster) -> Vec<String> {
    let pods = cluster.api.all::<Pod>().into_iter();
    pods.filter(Pod::is_terminating)
        .map(|p| p.name().to_owned())
        .collect()
}

fn nominated(cluster: &Cluster, pod: &str) -> String {
    let pod: Pod = cluster.api.one("default", pod).unwrap();
    recorded_node(&pod).unwrap_or_default().to_owned()
}

fn term(app: &str) -> Value {
    json!({"requiredDuringSchedulingIgnoredDuringExecution": [
        {"labelSelector": {"matchLabels": {"app": app}}, "topologyKey": "kubernetes.io/hostname"}]})
}

#[tokio::test(start_paused = true)]
async fn the_lowest_pod_is_marked_and_deleted_and_the_preemptor_follows_at_once() {
    let cluster = cluster(&[("n1", "3")]).await;
    let pods =
        [("low", 1), ("mid", 2), ("peer", 5)].map(|(name, priority)| running(name, "n1", "1", priority));
    create(&cluster, pods).await;
    let urgent: Pod = cluster.api.put(pending("urgent", "1", 5));
    blink().await;
    assert_eq!(victims(&cluster), ["low"]);
    assert_eq!(nominated(&cluster, "urgent"), "n1");
    assert_eq!(
        refusal(&cluster, "urgent"),
        "0/1 nodes are available: 1 Insufficient cpu."
    );
    let low: Pod = cluster.api.one("default", "low").unwrap();
    let condition = low.condition("DisruptionTarget").unwrap();
    assert_eq!(condition.reason.as_deref(), Some("PreemptionByScheduler"));
    assert_eq!(
        events(&cluster, "Preempted"),
        [format!("Preempted by pod {} on node n1", urgent.uid())]
    );

    cluster
        .api
        .change::<Node>("", "n1", |n| n["metadata"]["labels"]["a"] = json!("b"));
    sleep(Duration::from_millis(1100)).await;
    assert_refused(
        &cluster,
        "urgent",
        "preemption: not eligible due to a terminating pod on the nominated node.",
    );
    assert_eq!(victims(&cluster), ["low"]);
    remove(&cluster, "low");
    blink().await;
    assert_eq!(node_of(&cluster, "urgent"), "n1");
}

#[tokio::test(start_paused = true)]
async fn nothing_is_deleted_when_it_would_not_help_or_the_policy_forbids_it() {
    let cluster = cluster(&[("n1", "2")]).await;
    let mut polite = pending("polite", "1", 9);
    polite["spec"]["preemptionPolicy"] = json!("Never");
    let mut friend = pending("friend", "1", 5);
    friend["spec"]["affinity"] = json!({"podAffinity": term("low")});
    create(
        &cluster,
        [running("low", "n1", "1", 1), running("peer", "n1", "1", 5)],
    )
    .await;
    create(
        &cluster,
        [polite, friend, pending("large", "2", 5), pending("huge", "3", 9)],
    )
    .await;
    assert_refused(
        &cluster,
        "polite",
        "preemption: not eligible due to preemptionPolicy=Never.",
    );
    assert_refused(
        &cluster,
        "friend",
        "preemption: 0/1 nodes are available: 1 node(s) didn't match pod affinity",
    );
    assert_refused(
        &cluster,
        "large",
        "preemption: 0/1 nodes are available: 1 Insufficient cpu.",
    );
    assert_refused(&cluster, "huge", "1 Preemption is not helpful for scheduling.");
    assert_eq!(victims(&cluster), [""; 0]);
}

#[tokio::test(start_paused = true)]
async fn nodes_are_ranked_by_top_priority_then_sum_then_start_time() {
    let mut young = running("y", "n2", "2", 1);
    young["status"]["startTime"] = json!("2023-06-01T00:00:00Z");
    let halves = |node, priorities: [i32; 2]| {
        [0, 1].map(|i| running(&format!("{node}-{i}"), node, "1", priorities[i]))
    };
    let cases = [
        (
            "top priority",
            vec![running("x", "n1", "2", 3)],
            halves("n2", [2, 2]).to_vec(),
        ),
        (
            "sum",
            halves("n1", [3, 2]).to_vec(),
            halves("n2", [3, 1]).to_vec(),
        ),
        (
            "number",
            halves("n1", [-1, -5]).to_vec(),
            vec![running("y", "n2", "2", -1)],
        ),
        ("start time", vec![running("x", "n1", "2", 1)], vec![young]),
    ];
    for (case, worse, better) in cases {
        let cluster = cluster(&[("n1", "2"), ("n2", "2")]).await;
        create(
            &cluster,
            [worse, better, vec![pending("urgent", "2", 9)]].concat(),
        )
        .await;
        assert_eq!(nominated(&cluster, "urgent"), "n2", "{case}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_disruption_budget_is_violated_only_as_a_last_resort() {
    let cluster = cluster(&[("n1", "2"), ("n2", "1")]).await;
    cluster.api.put::<PodDisruptionBudget>(json!({
        "metadata": {"namespace": "default", "name": "db"},
        "spec": {"minAvailable": 1, "selector": {"matchLabels": {"app": "db"}}},
    }));
    create(
        &cluster,
        [
            running("db", "n1", "1", 1),
            running("web", "n1", "1", 2),
            running("x", "n2", "1", 3),
        ],
    )
    .await;
    for (name, expected) in [
        ("a", &["web"][..]),
        ("b", &["web", "x"]),
        ("c", &["db", "web", "x"]),
    ] {
        create(&cluster, [pending(name, "1", 9)]).await;
        assert_eq!(victims(&cluster), expected);
    }
}

#[tokio::test(start_paused = true)]
async fn a_pod_that_is_already_terminating_is_waited_for_in_place_of_a_victim() {
    let cluster = cluster(&[("n1", "2")]).await;
    create(
        &cluster,
        [running("leaving", "n1", "1", 2), running("low", "n1", "1", 1)],
    )
    .await;
    cluster
        .api
        .remove::<Pod>("default", "leaving", &DeleteOptions::default());
    create(&cluster, [pending("urgent", "1", 9)]).await;
    assert_eq!(nominated(&cluster, "urgent"), "n1");
    assert_eq!(victims(&cluster), ["leaving"]);
}

#[tokio::test(start_paused = true)]
async fn ports_anti_affinity_and_spread_pick_their_own_victim() {
    let port = json!({"containers": [{"name": "c", "ports": [{"containerPort": 80, "hostPort": 80}]}]});
    let repel = |app: &str| json!({"affinity": {"podAntiAffinity": term(app)}});
    let spread = json!({"topologySpreadConstraints": [{"maxSkew": 1, "topologyKey": "kubernetes.io/hostname",
        "whenUnsatisfiable": "DoNotSchedule",
        "labelSelector": {"matchExpressions": [{"key": "app", "operator": "In", "values": ["web", "conflicting"]}]}}]});
    let cases = [
        (port.clone(), port),
        (json!({}), repel("conflicting")),
        (repel("web"), json!({})),
        (json!({}), spread),
    ];
    for (of_conflicting, mut of_urgent) in cases {
        let cluster = cluster(&[("n1", "8"), ("n2", "0")]).await;
        let mut conflicting = running("conflicting", "n1", "1", 2);
        conflicting["spec"]
            .as_object_mut()
            .unwrap()
            .extend(of_conflicting.as_object().unwrap().clone());
        of_urgent["priority"] = json!(9);
        let mut urgent = pod("urgent", "1", of_urgent);
        urgent["spec"]["overhead"] = json!({"cpu": "1"});
        create(
            &cluster,
            [conflicting, running("bystander", "n1", "1", 1), urgent.clone()],
        )
        .await;
        assert_eq!(victims(&cluster), ["conflicting"], "{urgent}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_nomination_holds_room_against_lower_priorities_across_a_leader_change() {
    let mut cluster = cluster(&[("n1", "2")]).await;
    create(
        &cluster,
        [
            running("x", "n1", "1", 1),
            running("y", "n1", "1", 1),
            pending("urgent", "2", 5),
        ],
    )
    .await;
    remove(&cluster, "x");
    create(&cluster, [pending("small", "1", 0)]).await;
    assert_refused(&cluster, "small", "1 Insufficient cpu");
    cluster.stop().await;
    cluster.start();
    sleep(Duration::from_secs(2)).await;
    assert_eq!(node_of(&cluster, "small"), "");
    assert_eq!(nominated(&cluster, "urgent"), "n1");

    remove(&cluster, "urgent");
    sleep(Duration::from_secs(2)).await;
    assert_eq!(node_of(&cluster, "small"), "n1");
}

#[tokio::test(start_paused = true)]
async fn a_higher_priority_takes_over_a_nomination() {
    let cluster = cluster(&[("n1", "2")]).await;
    create(
        &cluster,
        [
            running("x", "n1", "2", 1),
            pending("first", "2", 5),
            pending("second", "2", 9),
        ],
    )
    .await;
    assert_eq!(
        [nominated(&cluster, "first"), nominated(&cluster, "second")],
        ["", "n1"]
    );
    remove(&cluster, "x");
    blink().await;
    assert_eq!(
        [node_of(&cluster, "first"), node_of(&cluster, "second")],
        ["", "n1"]
    );
}

#[tokio::test(start_paused = true)]
async fn the_queue_is_served_by_priority() {
    let mut cluster = Cluster::new();
    cluster.node("n1", "1");
    create(
        &cluster,
        [pending("a", "1", 1), pending("b", "1", 3), pending("c", "1", 2)],
    )
    .await;
    cluster.start();
    blink().await;
    assert_eq!(["a", "b", "c"].map(|p| node_of(&cluster, p)), ["", "n1", ""]);
    assert_eq!(events(&cluster, "Preempted"), [""; 0]);
}

#[tokio::test(start_paused = true)]
async fn victims_are_of_lower_priority_enough_and_minimal() {
    for seed in 0..25 {
        let mut random = StdRng::seed_from_u64(seed);
        let pods: Vec<(i32, i32)> = (0..6)
            .map(|_| (random.random_range(1..5), random.random_range(0..7)))
            .collect();
        let capacity: i32 = pods.iter().map(|(cpu, _)| cpu).sum();
        let needed = random.random_range(1..=capacity);
        let cluster = cluster(&[("n1", &capacity.to_string())]).await;
        let named = pods.iter().enumerate();
        create(
            &cluster,
            named.map(|(i, (cpu, priority))| running(&i.to_string(), "n1", &cpu.to_string(), *priority)),
        )
        .await;
        create(&cluster, [pending("urgent", &needed.to_string(), 5)]).await;

        let chosen: Vec<_> = victims(&cluster)
            .iter()
            .map(|name| pods[name.parse::<usize>().unwrap()])
            .collect();
        let freed: i32 = chosen.iter().map(|(cpu, _)| cpu).sum();
        let possible: i32 = pods
            .iter()
            .filter(|(_, priority)| *priority < 5)
            .map(|(cpu, _)| cpu)
            .sum();
        assert!(
            if possible >= needed {
                freed >= needed
            } else {
                freed == 0
            },
            "seed {seed}"
        );
        assert!(
            chosen
                .iter()
                .all(|(cpu, priority)| *priority < 5 && freed - cpu < needed),
            "seed {seed}"
        );
    }
}

#[tokio::test(start_paused = true)]
async fn killed_at_any_write_preemption_ends_with_the_same_victims() {
    for writes in 0.. {
        let mut cluster = cluster(&[("n1", "3"), ("n2", "3")]).await;
        let pods = [
            ("a", "n1", 3),
            ("b", "n1", 3),
            ("c", "n1", 3),
            ("x", "n2", 1),
            ("y", "n2", 2),
            ("z", "n2", 3),
        ];
        create(
            &cluster,
            pods.map(|(name, node, priority)| running(name, node, "1", priority)),
        )
        .await;
        create(&cluster, [pending("filler", "1", 0)]).await;
        cluster.settle(Duration::from_secs(3)).await;
        cluster.api.die_after(Some(writes));
        cluster.api.put::<Pod>(pending("urgent", "2", 9));
        cluster.settle(Duration::from_secs(3)).await;
        let survived = !cluster.api.is_dead();
        cluster.restart().await;
        cluster.settle(Duration::from_secs(10)).await;

        let left = cluster.api.all::<Pod>();
        let placed: Vec<_> = left
            .iter()
            .map(|p| format!("{}@{}", p.name(), p.node_name()))
            .collect();
        assert_eq!(
            placed,
            ["a@n1", "b@n1", "c@n1", "filler@", "urgent@n2", "z@n2"],
            "killed after {writes} writes"
        );
        assert!(left.iter().all(|p| p.condition("DisruptionTarget").is_none()));
        cluster.stop().await;
        if survived {
            assert!(writes > 6, "a preemption takes more than {writes} writes");
            break;
        }
        assert!(writes < 100, "no run was long enough to finish");
    }
}
