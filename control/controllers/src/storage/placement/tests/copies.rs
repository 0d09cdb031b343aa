//! Copies that no placement assigns, restores of the control plane, recoveries and schedules.

use jiff::SignedDuration;
use k8s_openapi::api::core::v1::{Namespace, Secret};

use super::*;

fn volume_with(lineage: &str) -> HeldCopy {
    let content = Content {
        lineage: lineage.parse().unwrap(),
        time: Default::default(),
    };
    HeldCopy {
        kind: CopyKind::Volume,
        id: VOLUME_ID,
        content: Some(content),
        provenance: Default::default(),
    }
}

#[tokio::test(start_paused = true)]
async fn a_survey_waits_for_the_nodes_that_are_ready_and_a_later_copy_stops_the_pod_until_one_is_chosen() {
    let mut world = World::new(json!({})).await;
    let name = world.volume("a").unwrap().name().to_owned();
    let uid = world.get::<Pod>("db-0").uid().to_owned();
    world.set_ready("n3", false);
    for node in ["n2", "n3"] {
        world.annotate::<Node>(node, INVENTORY, INVENTORY_PENDING);
    }
    world.annotate_volume("a", SURVEY, "");
    world.run(5).await;
    world.add_claim("new", json!({SELECTED_NODE: "n1"}), None);
    world.run(1).await;
    assert!(world.status("a").is_surveying && world.status("new").is_surveying);

    let report = |lineage, pods: Vec<String>| Report {
        copies: Some(vec![volume_with(lineage)]),
        is_disputed: !pods.is_empty(),
        pods_to_stop: pods,
        ..Report::default()
    };
    world.annotate::<Node>("n2", INVENTORY, &name);
    world.run(1).await;
    assert!(!world.status("a").is_surveying && world.status("a").placement.holders == ["n2"]);
    world.annotate_volume(
        "a",
        &format!("{REPORT_PREFIX}n2"),
        &encode(&report("8 0 7:5", Vec::new())),
    );
    world.annotate_volume(
        "a",
        &format!("{REPORT_PREFIX}n1"),
        &encode(&report("7 0 7:3", vec![uid.clone()])),
    );
    world.run(2).await;
    assert!(world.has_event("VolumeDisputed") && world.get::<Pod>("db-0").uid() != uid);
    world.ask(to("n2")).await;
    world.assert_answer(false, "choice among its copies");

    let choose = |id| Action::Choose {
        choice: Choice::Copy {
            node: "n2".into(),
            id,
        },
        abandons: vec![Id(7)],
    };
    world.ask(choose(Id(1))).await;
    world.assert_answer(false, "no such complete copy");
    world.ask(choose(VOLUME_ID)).await;
    assert_eq!(
        (&*world.status("a").owner, world.status("a").placement.abandoned),
        ("n2", vec![Id(7)])
    );
}

#[tokio::test(start_paused = true)]
async fn volumes_of_one_lost_node_are_recovered_together_without_a_pod() {
    let mut world = World::new(json!({BACKUP_REPOSITORY: "r"})).await;
    world.delete::<StatefulSet>("db");
    let claims = ["a", "b", "c", "d", "e", "f"];
    for claim in &claims[2..] {
        world.add_claim(claim, json!({SELECTED_NODE: "n1"}), None);
    }
    world.run(2).await;
    world.set_ready("n1", false);
    world.run(1).await;
    for claim in claims {
        world.request(claim, Action::Recover { node: None });
        world.run(1).await;
    }
    let owners = claims.map(|claim| world.status(claim).owner);
    assert!(owners == ["n2"; 6] || owners == ["n3"; 6], "{owners:?}");
}

#[tokio::test(start_paused = true)]
async fn no_time_in_the_future_stops_a_schedule() {
    let world = World::new(
        json!({BACKUP_REPOSITORY: "r", BACKUP_SCHEDULE: "* * * * *", VERIFY_SCHEDULE: "* * * * *"}),
    )
    .await;
    world.run(130).await;
    let volume = world.volume("a").unwrap();
    let future = world.cluster.clock.now() + SignedDuration::from_hours(72);
    let mut placement = world.status("a").placement;
    let mut notes = record::notes(volume.annotations());
    assert!(placement.verified.is_some() && world.has_event("BackupVerified"));
    let orders = [&mut placement.backup, &mut placement.verify, &mut notes.backed_up];
    orders
        .into_iter()
        .for_each(|order| order.as_mut().unwrap().time = future);
    notes.scheduled = Some(future);
    notes.verify_scheduled = Some(future);
    world.annotate_volume("a", PLACEMENT, &encode(&placement));
    world.annotate_volume("a", "skiff.dev/placement-notes", &encode(&notes));
    for _ in 0..2 {
        world.run(70).await;
        let next = world.status("a").placement;
        assert!(
            next.backup != placement.backup && next.verify != placement.verify,
            "{next:?}"
        );
        assert!(next.backup_deadline.unwrap() < world.cluster.clock.now() + SignedDuration::from_mins(3));
        placement = next;
    }
}

#[tokio::test(start_paused = true)]
async fn a_volume_without_a_pod_warns_that_it_stays_on_a_cordoned_node() {
    let world = World::new(json!({FOLLOW_POD: "true"})).await;
    start_drain(&world);
    world.run(2).await;
    assert!(!world.has_event("VolumeNotMoved"));
    world.delete::<StatefulSet>("db");
    world.run(3).await;
    assert!(world.has_event("VolumeNotMoved"));
}

fn shown(world: &World, claim: &str) -> Option<Status> {
    decode(world.get::<PersistentVolumeClaim>(claim).annotations(), STATUS).unwrap()
}

#[tokio::test(start_paused = true)]
async fn a_plain_claim_shows_that_its_node_is_down_or_deleted_or_has_lost_its_files() {
    let mut world = World::new(json!({})).await;
    world.delete::<StatefulSet>("db");
    world.set_ready("n1", false);
    world.run(1).await;
    assert!(shown(&world, "a").unwrap().down.contains("n1"));
    world.set_ready("n1", true);
    world.run(1).await;
    assert!(shown(&world, "a").is_none() && !record::is_placed(&world.volume("a").unwrap()));

    world.tamper = |_, report| {
        report.copies = Some(Vec::new());
        report.is_missing = true;
    };
    world.annotate::<Node>("n1", INVENTORY, world.volume("a").unwrap().name());
    world.run(2).await;
    assert!(world.has_event("VolumeMissing") && shown(&world, "b").is_none());
    world.down.push("n1");
    world.delete::<Node>("n1");
    world.run(1).await;
    assert!(shown(&world, "b").unwrap().is_owner_deleted);
}

#[tokio::test(start_paused = true)]
async fn a_node_with_a_later_volume_of_the_claim_becomes_a_member_and_an_earlier_one_is_only_named() {
    let world = World::new(json!({})).await;
    world
        .cluster
        .api
        .put::<Namespace>(json!({"metadata": {"name": "kube-system"}}));
    world.run(1).await;
    world.annotate_volume("a", SUCCESSION, "invalid");
    world.run(1).await;
    let own = world.status("a").succession.unwrap();
    let orphan = |name: &str, revision| format!("{name}/default/a/{}", Succession { revision, ..own });
    world.annotate::<Node>("n2", INVENTORY, &orphan("pvc-earlier", own.revision - 1));
    world.run(1).await;
    let earlier = Relative::Volume {
        name: "pvc-earlier".into(),
        node: "n2".into(),
    };
    assert_eq!(shown(&world, "a").unwrap().relatives, [earlier]);
    assert!(!record::is_placed(&world.volume("a").unwrap()));
    world.annotate::<Node>("n3", INVENTORY, &orphan("pvc-later", own.revision + 1));
    world.run(1).await;
    assert_eq!(world.status("a").placement.holders, ["n3"]);
}

#[tokio::test(start_paused = true)]
async fn a_new_claim_waits_for_the_node_that_has_its_name_from_a_gap() {
    let mut world = World::new(json!({})).await;
    let api = world.cluster.api.clone();
    api.put::<Namespace>(json!({"metadata": {"name": "kube-system"}}));
    world.run(1).await;
    world.annotate_volume("a", SUCCESSION, "invalid");
    world.run(1).await;
    let own = world.status("a").succession.unwrap();
    let gap = Gap { after: 1, until: 3 };
    let restores = crate::record_restore(None, gap);
    api.change::<Namespace>("", "kube-system", |namespace| {
        namespace["metadata"]["annotations"] = json!({RESTORES: restores});
    });
    let ownership = Ownership::from_annotations(world.volume("a").unwrap().annotations());
    let uid = ownership.unwrap().adoption.uid;
    let orphan = |claim: &str, revision: u64, uid: &str| {
        format!(
            "pvc-{claim}/default/{claim}/{}/{uid}",
            Succession { revision, ..own }
        )
    };
    let orphans = [
        orphan("forgotten", 2, &uid),
        orphan("deleted", 1, &uid),
        orphan("snapshot", 2, &uid),
        orphan("foreign", 2, "other"),
    ];
    world.annotate::<Node>("n2", INVENTORY, &orphans.join(" "));
    world.run(1).await;
    for claim in ["forgotten", "deleted", "foreign"] {
        world.add_claim(claim, json!({SELECTED_NODE: "n1"}), None);
    }
    world.add_claim("snapshot", json!({SNAPSHOT: "true"}), Some("a"));
    world.run(1).await;
    assert_eq!(world.status("forgotten").placement.holders, ["n2"]);
    assert!(!record::is_placed(&world.volume("deleted").unwrap()));
    assert!(!record::is_placed(&world.volume("foreign").unwrap()));
    assert!(world.status("snapshot").gaps.is_empty());

    // A repository that was added after the restore is searched too.
    api.put::<Secret>(json!({"metadata": {"namespace": "kube-system", "name": "backup-repository-r"}}));
    world.add_claim("saved", json!({SELECTED_NODE: "n1"}), None);
    world.run(1).await;
    assert!(world.status("saved").placement.survey.is_some());

    // A node that has been down since the restore may have the data of any claim.
    world.annotate::<Node>("n3", INVENTORY, INVENTORY_PENDING);
    world.set_ready("n3", false);
    world.run(1).await;
    assert_eq!(Vec::from_iter(shown(&world, "saved").unwrap().unsurveyed), ["n3"]);
}

#[tokio::test(start_paused = true)]
async fn a_restored_retention_is_paused_until_a_user_confirms_or_changes_it() {
    let world = World::new(json!({BACKUP_REPOSITORY: "r", BACKUP_KEEP: "last=1"})).await;
    for claim in ["a", "b"] {
        let mut annotations = BTreeMap::new();
        record::pause_retention(&mut annotations, world.volume(claim).unwrap().annotations());
        world.annotate::<PersistentVolumeClaim>(claim, RETENTION_PAUSED, &annotations[RETENTION_PAUSED]);
    }
    world.run(1).await;
    let kept = |claim| {
        world
            .status(claim)
            .placement
            .settings
            .backup_keep
            .get("last")
            .copied()
    };
    assert_eq!([kept("a"), kept("b")], [None, None]);
    assert!(world.has_event("RetentionPaused"));
    world
        .cluster
        .api
        .change::<PersistentVolumeClaim>("default", "a", |claim| {
            claim["metadata"]["annotations"]
                .as_object_mut()
                .unwrap()
                .remove(RETENTION_PAUSED);
        });
    world.annotate::<PersistentVolumeClaim>("b", BACKUP_KEEP, "last=5");
    world.run(1).await;
    assert_eq!([kept("a"), kept("b")], [Some(1), Some(5)]);
    assert!(
        !world
            .get::<PersistentVolumeClaim>("b")
            .annotations()
            .contains_key(RETENTION_PAUSED)
    );
}

#[tokio::test(start_paused = true)]
async fn a_restored_cluster_orders_no_backup_until_it_is_confirmed() {
    let world = World::new(json!({BACKUP_REPOSITORY: "r", BACKUP_SCHEDULE: "* * * * *"})).await;
    let api = &world.cluster.api;
    api.put::<Namespace>(
        json!({"metadata": {"name": "kube-system", "annotations": {UNCONFIRMED_RESTORE: "true"}}}),
    );
    world.run(1).await;
    world.ask(Action::Backup).await;
    world.assert_answer(false, "confirm-restore");
    world.run(130).await;
    assert!(world.status("a").placement.backup.is_none() && world.has_event("BackupLate"));
    api.change::<Namespace>("", "kube-system", |namespace| {
        namespace["metadata"]["annotations"] = json!({});
    });
    world.run(1).await;
    assert!(world.status("a").placement.backup.is_some());
}

#[tokio::test(start_paused = true)]
async fn a_rollback_or_failover_deletes_no_pod_that_nothing_would_create_again() {
    let mut world = World::new(json!({BACKUP_REPOSITORY: "r", STANDBY: "1m"})).await;
    let rollback = || Action::Choose {
        choice: Choice::Backup {
            id: Id(1),
            node: None,
            repository: None,
        },
        abandons: Vec::new(),
    };
    world.add_pod("bare", pod_spec(&["a"]));
    world.run(2).await;
    for action in [rollback(), Action::Failover] {
        world.ask(action).await;
        world.assert_answer(false, "pod bare uses the volume");
    }

    // A pod that loses its controller during the rollback makes it wait.
    world.delete::<Pod>("bare");
    world.tamper = |_, report| report.installed = None;
    world.run(2).await;
    world.ask(rollback()).await;
    world.assert_answer(true, "Recovering");
    let uid = world.get::<Pod>("db-0").uid().to_owned();
    world.set::<StatefulSet>("db", "spec.selector.matchLabels.app", json!("other"));
    world.set::<Pod>("db-0", "metadata.ownerReferences", json!([]));
    world.run(1).await;
    let mut report = world.status("a").reports["n1"].clone();
    report.pods_to_stop = vec![uid.clone()];
    world.annotate_volume("a", &format!("{REPORT_PREFIX}n1"), &encode(&report));
    world.run(2).await;
    assert!(world.has_event("VolumeRecoveryWaiting") && world.get::<Pod>("db-0").uid() == uid);
}
