//! The placement controller, with the provisioner, the scheduler and the other controllers running.

mod copies;
mod world;

use k8s_openapi::api::{apps::v1::StatefulSet, storage::v1::StorageClass};
use serde_json::{Value, json};
use skiff_objects::{Conditions as _, PodFacts as _};
use skiff_protocol::volume::*;
use skiff_resources::local_volume::*;

use self::world::{World, pod_spec};
use super::{matching::SELECTED_NODE, record::COPIES_FINALIZER, *};

type Change = fn(&mut World);

fn to(node: &str) -> Action {
    Action::Move(node.into())
}

fn taint_out_of_service(world: &World, node: &str) {
    world.set::<Node>(
        node,
        "spec.taints",
        json!([{"key": "node.kubernetes.io/out-of-service", "effect": "NoExecute"}]),
    );
}

fn add_budget(world: &mut World) {
    world.cluster.api.put::<PodDisruptionBudget>(json!({"metadata": {"namespace": "default", "name": "p"}, "spec": {"minAvailable": 1, "selector": {}}}));
}

fn start_drain(world: &World) {
    world.set::<Node>("n1", "spec.unschedulable", json!(true));
}

async fn with_standby() -> World {
    World::new(json!({STANDBY: "1m", STANDBY_NODE: "n2", BACKUP_REPOSITORY: "r"})).await
}

/// Returns a world in which the move to `n2` has stopped the pod, and gets no further.
async fn stopped() -> World {
    let mut world = World::new(json!({})).await;
    world.tamper = |_, report| report.sealed.clear();
    world.ask(to("n2")).await;
    assert_eq!(world.places(), ["n1", "n1", ""]);
    world
}

/// Kills the controllers after some writes for a request, and starts them again. Returns whether they had
/// finished.
async fn ask_and_kill(world: &mut World, action: Action, writes: i64) -> bool {
    world.cluster.api.die_after(Some(writes));
    world.ask(action).await;
    let survived = !world.cluster.api.is_dead();
    world.cluster.restart().await;
    world.run(2).await;
    survived
}

#[tokio::test(start_paused = true)]
async fn killed_at_any_write_the_volumes_of_a_pod_move_together_and_once() {
    for writes in skiff_test_skip::sample(0..) {
        let mut world = World::new(json!({})).await;
        assert!(!record::is_placed(&world.volume("a").unwrap()));
        let survived = ask_and_kill(&mut world, to("n2"), writes).await;
        assert_eq!(world.places(), ["n2"; 3], "killed after {writes} writes");
        world.assert_answer(true, "moved from node n1 to n2");
        let volume = world.volume("b").unwrap();
        let status = world.status("b");
        assert_eq!(
            (
                status.placement.epoch,
                status.reports.len(),
                volume.labels().len()
            ),
            (1, 1, 2)
        );
        assert_eq!(volume.annotations()[CREATED], "7");
        assert!(volume.spec.unwrap().local.unwrap().path.starts_with("/n2/"));
        world.cluster.stop().await;
        if survived {
            break;
        }
    }
}

#[tokio::test(start_paused = true)]
async fn killed_at_any_write_they_are_cancelled_together() {
    for writes in skiff_test_skip::sample(0..) {
        let mut world = stopped().await;
        let survived = ask_and_kill(&mut world, Action::Cancel, writes).await;
        assert_eq!(world.places(), ["n1"; 3], "killed after {writes} writes");
        assert_eq!(world.phases(), [None; 2]);
        world.cluster.stop().await;
        if survived {
            break;
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_move_that_would_strand_a_pod_is_refused() {
    let cases: [(&str, Change); 10] = [
        ("n2 does not exist", |world| world.delete::<Node>("n2")),
        ("n1 is not ready", |world| world.set_ready("n1", false)),
        ("upgrade", |world| {
            world.set::<Node>("n2", "metadata.annotations", json!({}))
        }),
        ("cordoned", |world| {
            world.set::<Node>("n2", "spec.unschedulable", json!(true))
        }),
        ("allowedTopologies", |world| {
            world.set::<StorageClass>("local", "allowedTopologies", json!([{}]))
        }),
        ("Insufficient cpu", |world| {
            world.set::<Node>("n2", "status.allocatable.cpu", json!("100m"))
        }),
        ("no controller", |world| world.add_pod("bare", pod_spec(&["b"]))),
        ("nodeName", |world| {
            world.set::<StatefulSet>("db", "spec.template.spec.nodeName", json!("n1"))
        }),
        ("PersistentVolume's node affinity", |world| {
            world.annotate_volume("b", matching::PROVISIONED_BY, "other")
        }),
        ("PodDisruptionBudget", add_budget),
    ];
    for (reason, change) in cases {
        let mut world = World::new(json!({})).await;
        change(&mut world);
        world.run(1).await;
        world.ask(to("n2")).await;
        world.assert_answer(false, reason);
        assert_eq!(world.places(), ["n1"; 3]);
        world.cluster.stop().await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_move_waits_for_a_budget_and_gives_up_a_refused_eviction() {
    let mut world = World::new(json!({})).await;
    add_budget(&mut world);
    world.add_pod("other", json!({"containers": [], "schedulerName": "none"}));
    world.set::<Pod>("db-0", "metadata.labels.unevictable", json!(""));
    world.run(1).await;
    world.ask(to("n2")).await;
    assert_eq!(world.phases(), [Some(Phase::Copy); 2]);
    world.set::<Pod>("other", "spec.nodeName", json!("n3"));
    world.run(40).await;
    world.assert_answer(false, "could not be evicted");
}

#[tokio::test(start_paused = true)]
async fn stopped_pods_wait_for_a_restart_of_the_target_and_no_longer() {
    let mut world = stopped().await;
    world.set_ready("n2", false);
    world.run(100).await;
    assert_eq!(world.phases(), [Some(Phase::Stop); 2]);
    world.run(100).await;
    world.assert_answer(false, "n2 is not ready");
    assert_eq!(world.places(), ["n1"; 3]);
}

#[tokio::test(start_paused = true)]
async fn a_deleted_claim_cancels_the_move() {
    let world = stopped().await;
    world.delete::<PersistentVolumeClaim>("b");
    world.run(1).await;
    assert_eq!(world.phases(), [None; 2]);
}

#[tokio::test(start_paused = true)]
async fn a_complete_copy_is_not_given_up_while_the_owner_is_down() {
    let mut world = stopped().await;
    world.tamper = |_, report| report.installed = None;
    world.run(1).await;
    world.set::<Pod>("db-0", "spec.nodeName", json!("n1"));
    world.set_ready("n1", false);
    world.set_ready("n2", false);
    world.run(300).await;
    world.ask(Action::Cancel).await;
    world.assert_answer(false, "only copy");
    world.tamper = |_, _| {};
    world.set_ready("n2", true);
    world.run(10).await;
    assert_eq!(world.places(), ["n2"; 3]);
}

#[tokio::test(start_paused = true)]
async fn a_drained_pod_stays_until_its_volumes_have_left_and_the_standby_stays_apart() {
    let mut world = World::new(json!({FOLLOW_POD: "true", STANDBY: "1m"})).await;
    let standby = world.status("a").placement.standbys.remove(0).node;
    assert_eq!(world.status("b").placement.standbys[0].node, standby);
    start_drain(&world);
    world.run(1).await;
    assert_eq!(world.phases(), [None; 2]);
    world.annotate_volume("b", DRAIN, &world.cluster.time());
    world.run(2).await;
    assert_eq!(world.phases(), [Some(Phase::Copy); 2]);
    world.tamper = |_, report| report.installed = None;
    world.delete::<Pod>("db-0");
    world.run(2).await;
    assert!(world.get::<Pod>("db-0").is_terminating());
    world.tamper = |_, _| {};
    world.run(1).await;
    assert_eq!(world.places(), [if standby == "n2" { "n3" } else { "n2" }; 3]);
    assert_eq!(world.status("a").placement.standbys[0].node, standby);
}

#[tokio::test(start_paused = true)]
async fn an_uncordon_ends_the_move_of_a_drain() {
    let world = World::new(json!({FOLLOW_POD: "true"})).await;
    start_drain(&world);
    world.annotate_volume("a", DRAIN, &world.cluster.time());
    world.run(2).await;
    assert!(world.get::<Pod>("db-0").has_finalizer(DRAIN_FINALIZER));
    world.set::<Node>("n1", "spec.unschedulable", json!(false));
    world.run(1).await;
    assert_eq!(world.phases(), [None; 2]);
    assert!(!world.get::<Pod>("db-0").has_finalizer(DRAIN_FINALIZER));
}

#[tokio::test(start_paused = true)]
async fn volumes_follow_a_pending_pod_with_a_backoff() {
    let mut world = World::new(json!({FOLLOW_POD: "true"})).await;
    world.tamper = |status, report| {
        let full = |handover: &Handover| {
            (
                Task::Handover,
                Failure {
                    id: handover.id,
                    message: "full".into(),
                    is_permanent: true,
                },
            )
        };
        report.failures = status.placement.handover.iter().map(full).collect();
    };
    start_drain(&world);
    world.delete::<Pod>("db-0");
    world.run(20).await;
    assert_eq!(
        record::notes(world.volume("a").unwrap().annotations())
            .setback
            .unwrap()
            .count,
        2
    );
    world.tamper = |_, _| {};
    world.set::<Node>("n2", "status.allocatable.cpu", json!("100m"));
    world.run(60).await;
    assert_eq!(world.places(), ["n3"; 3]);
}

#[tokio::test(start_paused = true)]
async fn the_taint_fails_over_only_a_node_that_is_not_ready() {
    let mut world = with_standby().await;
    taint_out_of_service(&world, "n1");
    world.run(2).await;
    assert_eq!(world.places(), ["n1"; 3]);
    world.set_ready("n1", false);
    world.run(2).await;
    assert_eq!(world.places(), ["n2"; 3]);
    world.delete::<Node>("n1");
    world.run(1).await;
    let placement = world.status("a").placement;
    assert_eq!(
        (placement.retired[0].cause, &*placement.standbys[0].node),
        (Cause::Fenced, "n3")
    );
    assert!(world.has_event("VolumeFailedOver"));
}

#[tokio::test(start_paused = true)]
async fn a_restored_state_replays_neither_a_request_nor_the_taint() {
    let mut world = with_standby().await;
    world.cluster.stop().await;
    taint_out_of_service(&world, "n1");
    world.set_ready("n1", false);
    world.request("a", Action::Failover);
    let volume = world.volume("a").unwrap();
    let mut annotations = volume.annotations().clone();
    record::withdraw_volume_orders(
        &mut annotations,
        world.get::<PersistentVolumeClaim>("a").annotations(),
        false,
    );
    world.set::<PersistentVolume>(volume.name(), "metadata.annotations", json!(annotations));
    world.cluster.start();
    world.run(2).await;
    world.assert_answer(false, "restored");
    world.ask(Action::Failover).await;
    world.assert_answer(true, "failed over");
}

#[tokio::test(start_paused = true)]
async fn a_standby_is_replaced_when_its_node_is_long_gone_and_kept_while_the_owner_is_down() {
    let mut world = with_standby().await;
    let standbys = |world: &World| {
        Vec::from_iter(
            world
                .status("a")
                .placement
                .standbys
                .into_iter()
                .map(|standby| standby.node),
        )
    };
    for claim in ["a", "b"] {
        world.annotate::<PersistentVolumeClaim>(claim, STANDBY_NODE, "off");
    }
    world.set_ready("n2", false);
    world.run(500).await;
    assert!(standbys(&world) == ["n2"] && world.has_event("StandbyStale"));
    world.run(150).await;
    world.set_ready("n1", false);
    world.run(1).await;
    world.annotate::<PersistentVolumeClaim>("a", STANDBY, "off");
    world.run(1).await;
    assert_eq!(standbys(&world), ["n3"]);
}

#[tokio::test(start_paused = true)]
async fn a_recovery_is_the_last_resort_and_retires_no_copy() {
    let mut world = with_standby().await;
    world
        .ask(Action::Recover {
            node: Some("n3".into()),
        })
        .await;
    world.assert_answer(false, "n1 is ready");
    for (node, is_success, text) in [
        ("n1", false, "may have writes that this would lose"),
        ("n2", true, "on node n3"),
    ] {
        world.set_ready(node, false);
        world.run(1).await;
        world.ask(Action::Recover { node: None }).await;
        world.assert_answer(is_success, text);
    }
    let placement = world.status("a").placement;
    assert!(
        placement.fill.is_none()
            && placement
                .retired
                .iter()
                .all(|retired| retired.cause == Cause::Fenced)
    );
}

#[tokio::test(start_paused = true)]
async fn a_slow_backup_is_late_but_not_replaced() {
    let mut world = World::new(json!({BACKUP_REPOSITORY: "r", BACKUP_SCHEDULE: "* * * * *"})).await;
    world.delete::<StorageClass>("local");
    world.tamper = |_, report| report.backup = None;
    world.run(60).await;
    let order = world.status("a").placement.backup;
    assert!(order.is_some() && !world.has_event("BackupLate"));
    world.run(120).await;
    assert!(world.status("a").placement.backup == order && world.has_event("BackupLate"));
    world.tamper = |_, _| {};
    world.run(2).await;
    assert!(world.status("a").placement.backup_deadline > Some(world.cluster.clock.now()));
}

#[tokio::test(start_paused = true)]
async fn a_standby_is_deleted_only_after_the_owner_has_deleted_the_volume() {
    let mut world = with_standby().await;
    world.tamper = |_, report| report.cleared.clear();
    world.delete::<StatefulSet>("db");
    for claim in ["a", "b"] {
        world.delete::<PersistentVolumeClaim>(claim);
    }
    world.run(3).await;
    let volume = world.volume("a").unwrap();
    assert!(volume.is_terminating() && world.status("a").placement.retired.is_empty());
    world.set::<PersistentVolume>(volume.name(), "metadata.finalizers", json!([COPIES_FINALIZER]));
    // `b` would now wait like `a` if its standby were retired.
    world.delete::<Node>("n1");
    world.run(1).await;
    assert!(world.volume("b").is_none());
    assert_eq!(world.status("a").placement.retired.len(), 1);
    world.tamper = |_, _| {};
    world.run(1).await;
    assert!(world.volume("a").is_none());
}

#[tokio::test(start_paused = true)]
async fn a_snapshot_holds_its_source_until_it_is_filled() {
    let mut world = with_standby().await;
    world.tamper = |_, report| report.installed = None;
    world.add_claim("snap", json!({SNAPSHOT: "true"}), Some("a"));
    world.run(1).await;
    let placement = world.status("snap").placement;
    assert!(placement.is_snapshot && placement.settings.standby_millis.is_none());
    world.ask(to("n3")).await;
    assert_eq!(world.phases(), [Some(Phase::Copy); 2]);
    world.delete::<StatefulSet>("db");
    world.delete::<PersistentVolumeClaim>("a");
    world.run(3).await;
    assert!(!world.volume("a").unwrap().is_terminating());
    world.tamper = |_, _| {};
    world.run(1).await;
    assert!(world.volume("a").unwrap().is_terminating());
    assert!(world.volume("snap").unwrap().annotations().contains_key(CREATED));
}

#[tokio::test(start_paused = true)]
async fn clones_reach_the_selected_node_before_their_pod() {
    let world = World::new(json!({})).await;
    world.add_claim("c", json!({SELECTED_NODE: "n3"}), Some("a"));
    world.add_claim("d", json!({}), Some("b"));
    world.add_pod("reader", pod_spec(&["c", "d"]));
    world.run(2).await;
    assert_eq!(
        [
            &world.status("c").owner,
            &world.status("d").owner,
            world.get::<Pod>("reader").node_name()
        ],
        ["n3"; 3]
    );
}

#[tokio::test(start_paused = true)]
async fn a_claim_without_a_usable_origin_gets_no_empty_volume() {
    let world = World::new(json!({})).await;
    world.add_claim("misbound", json!({}), None);
    world.set::<PersistentVolumeClaim>(
        "misbound",
        "spec.volumeName",
        json!(world.volume("a").unwrap().name()),
    );
    world.add_claim("c", json!({SNAPSHOT: "true"}), Some("misbound"));
    world.add_claim("d", json!({SELECTED_NODE: "n1"}), Some("missing"));
    world.add_claim("e", json!({SELECTED_NODE: "n1", RESTORE_FROM: "a"}), None);
    world.add_claim(
        "f",
        json!({SELECTED_NODE: "n1", RESTORE_FROM: "a", BACKUP_REPOSITORY: "r"}),
        None,
    );
    world.run(1).await;
    assert_eq!(
        ["c", "d", "e", "f"].map(|claim| world.volume(claim).is_some()),
        [false, false, false, true]
    );
}

#[tokio::test(start_paused = true)]
async fn a_restore_takes_no_existing_volume() {
    let world = World::new(json!({BACKUP_REPOSITORY: "r"})).await;
    let spec = json!({"storageClassName": "local", "accessModes": ["ReadWriteOnce"], "capacity": {"storage": "1Gi"}});
    world
        .cluster
        .api
        .put::<PersistentVolume>(json!({"metadata": {"name": "static"}, "spec": spec}));
    world.add_claim("c", json!({RESTORE_FROM: "a"}), None);
    world.run(1).await;
    world.add_pod("reader", pod_spec(&["c"]));
    world.run(1).await;
    assert!(record::is_ours(&world.volume("c").unwrap()) && world.get::<Pod>("reader").is_ready());
}

fn fail(report: &mut Report, task: Task, id: Option<Id>) {
    report.failures.extend(id.map(|id| {
        (
            task,
            Failure {
                id,
                message: "broken".into(),
                is_permanent: false,
            },
        )
    }));
}

#[tokio::test(start_paused = true)]
async fn a_move_that_is_silent_or_fails_in_circles_lets_the_pods_return() {
    let mut world = stopped().await;
    world.run(620).await;
    world.assert_answer(false, "no progress");
    world.tamper = |status, report| {
        let id = status.placement.handover.as_ref().map(|handover| handover.id);
        fail(report, Task::Handover, id);
        report.sealed.clear();
        let id = if report.progress.is_none() { id } else { None };
        report.progress = id.map(|id| Progress {
            id,
            bytes: 1,
            total_bytes: 2,
        });
    };
    world.ask(to("n2")).await;
    world.run(200).await;
    world.assert_answer(false, "keeps failing");
}

#[tokio::test(start_paused = true)]
async fn a_standby_that_is_turned_off_is_retired() {
    let mut world = with_standby().await;
    world.tamper = |_, report| report.cleared.clear();
    world.run(1).await;
    world.annotate::<PersistentVolumeClaim>("a", STANDBY, "off");
    world.run(1).await;
    let placement = world.status("a").placement;
    assert_eq!((placement.standbys.len(), placement.retired.len()), (0, 1));
}

#[tokio::test(start_paused = true)]
async fn a_drain_that_a_budget_has_blocked_starts_its_move_as_soon_as_that_is_gone() {
    let mut world = World::new(json!({FOLLOW_POD: "true"})).await;
    add_budget(&mut world);
    start_drain(&world);
    world.run(1).await;
    world.annotate_volume("a", DRAIN, &world.cluster.time());
    world.run(1).await;
    assert_eq!(world.phases(), [None; 2]);
    world.delete::<PodDisruptionBudget>("p");
    world.run(1).await;
    assert_eq!(world.phases(), [Some(Phase::Copy); 2]);
}
