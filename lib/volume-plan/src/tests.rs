//! The cases that the simulation lacks: deleted claims, unreadable disks, and copies of release 0.3.0.

use skiff_protocol::volume::{
    Cause, Content, CopyKind, Fill, HeldCopy, Id, Lineage, Origin, Report, Retired, Status, VOLUME_ID,
};

use crate::{
    controller::{self, Step},
    node::{Change, Disk, View},
};

const STANDBY: Id = Id(5);

fn held(kind: CopyKind, id: Id, lineage: &str) -> Vec<HeldCopy> {
    let content = lineage.parse().ok().map(|lineage| Content {
        lineage,
        time: Default::default(),
    });
    vec![HeldCopy {
        kind,
        id,
        content,
        provenance: Default::default(),
    }]
}

/// Returns a status in which `a` has the volume, and `b` a standby copy that no placement assigns to it.
fn status(volume: &str, standby: &str) -> Status {
    let report = |copies| Report {
        copies: Some(copies),
        ..Report::default()
    };
    let reports = [
        ("a".into(), report(held(CopyKind::Volume, VOLUME_ID, volume))),
        ("b".into(), report(held(CopyKind::Standby, STANDBY, standby))),
    ];
    Status {
        owner: "a".into(),
        reports: reports.into(),
        ..Status::default()
    }
}

#[test]
fn a_retired_standby_copy_is_deleted_only_if_the_volume_had_all_its_writes() {
    let discard = Some(Change::Discard(STANDBY));
    let aside = Some(Change::SetCopyAside(STANDBY));
    // Each case has the owner's volume, its state, and the expected changes while the claim lives and after
    // its deletion.
    for (volume, state, expected) in [
        ("7 0 6:2 7:9", "", [discard, discard]),
        ("7 0 6:2 7:9", "unreadable", [None, aside]),
        ("7 0 6:2 7:1", "", [None, discard]),
        ("7 0 6:2 7:1", "disputed", [None, aside]),
        ("7 0 6:2 7:1 8:1", "", [None, aside]),
        ("7 0 6:2", "", [None, discard]),
        ("7 0 6:2", "disputed", [None, aside]),
        ("7 0 6:3", "", [None, aside]),
        ("9 0 6:2", "", [None, aside]),
        ("missing", "disputed", [None, aside]),
    ] {
        let mut status = status(volume, "7 0 6:2 7:4");
        let owner = status.reports.get_mut("a").unwrap();
        owner.is_disputed = state == "disputed";
        owner.is_unreadable = state == "unreadable";
        status.placement.retired.push(Retired {
            id: STANDBY,
            node: "b".into(),
            cause: Cause::Unneeded,
        });
        let disk = Disk {
            copies: status.reports["b"].copies.clone().unwrap(),
            ..Disk::default()
        };
        let change = |is_deleted| {
            View {
                node: "b",
                status: &status,
                disk: &disk,
                is_deleted,
            }
            .change()
        };
        assert_eq!([false, true].map(change), expected, "{volume} {state}");
    }
}

#[test]
fn an_old_standby_copy_stays_until_the_owner_has_reported_its_volume() {
    let [old_volume, old_copy] = [
        Lineage::for_old_volume(),
        Lineage::for_old_copy(Default::default()),
    ]
    .map(String::from);
    for (has_reported, expected) in [(false, None), (true, Some(Change::Discard(STANDBY)))] {
        let mut status = status(&old_volume, &old_copy);
        if !has_reported {
            status.reports.insert("a".into(), Report::default());
        }
        status.placement.retired.push(Retired {
            id: STANDBY,
            node: "b".into(),
            cause: Cause::Unneeded,
        });
        let disk = Disk {
            copies: status.reports["b"].copies.clone().unwrap(),
            ..Disk::default()
        };
        let view = View {
            node: "b",
            status: &status,
            disk: &disk,
            is_deleted: false,
        };
        assert_eq!(view.change(), expected);
    }
}

#[test]
fn an_unassigned_copy_is_retired_only_if_it_can_be_compared_with_a_reported_volume() {
    let [old_volume, old_copy] = [
        Lineage::for_old_volume(),
        Lineage::for_old_copy(Default::default()),
    ]
    .map(String::from);
    for (volume, standby, has_report, is_retired) in [
        ("7 0 7:9", "7 0 7:4", true, true),
        ("7 0 7:9", "7 0 7:4", false, false),
        ("missing", "7 0 7:4", true, false),
        (&old_volume, &old_copy, true, false),
    ] {
        let mut status = status(volume, standby);
        status.reports.retain(|node, _| has_report || node != "a");
        controller::advance(&mut status, Step::Switch);
        assert_eq!(
            status.placement.retired.len(),
            usize::from(is_retired),
            "{volume} {has_report}"
        );
        assert!(status.nodes().contains("b"));
    }
}

#[test]
fn a_failover_from_an_unreadable_disk_gives_up_its_volume() {
    let mut status = status("7 0 7:9", "7 0 7:4");
    status.reports.get_mut("a").unwrap().is_unreadable = true;
    assert!(!controller::is_intact(&status));
    controller::start_takeover(&mut status, Id(6), ("b", STANDBY), None, &[]).unwrap();
    assert_eq!(status.placement.abandoning, [Id(7)]);
}

#[test]
fn no_copy_is_made_until_the_end_of_a_dispute_is_reported() {
    for is_reported in [false, true] {
        let mut status = status("7 0 7:9", "7 0 7:4");
        controller::set_standby(&mut status, Some("b"), STANDBY);
        status.reports.get_mut("a").unwrap().is_disputed = !is_reported;
        let disk = Disk {
            copies: status.reports["a"].copies.clone().unwrap(),
            ..Disk::default()
        };
        let view = View {
            node: "a",
            status: &status,
            disk: &disk,
            is_deleted: false,
        };
        assert_eq!(view.jobs().len(), usize::from(is_reported));
    }
}

#[test]
fn only_the_rollback_of_a_healthy_volume_is_refused_for_too_many_earlier_ones() {
    let copy = |kind: &str, id: u64| serde_json::json!({"kind": kind, "id": Id(id), "content": {"lineage": "7 0 7:1", "time": jiff::Timestamp::UNIX_EPOCH}});
    for (set_aside, has_volume, is_refused) in [(47, true, false), (48, true, true), (48, false, false)] {
        let volume = has_volume.then(|| copy("volume", 0));
        let copies = Vec::from_iter((1..=set_aside).map(|id| copy("aside", id)).chain(volume));
        let status = serde_json::json!({"owner": "a", "reports": {"a": {"copies": copies}}});
        let fill = skiff_protocol::volume::Fill {
            id: Id(99),
            origin: skiff_protocol::volume::Origin::Backup {
                claim: "c".into(),
                backup: None,
                repository: None,
            },
            replaces: true,
        };
        let result = controller::start_recovery(&mut serde_json::from_value(status).unwrap(), "a", fill, &[]);
        assert_eq!(result.is_err(), is_refused, "{result:?}");
    }
}

#[test]
fn a_failover_does_not_undo_a_rollback() {
    let mut status = Status {
        owner: "a".into(),
        ..Status::default()
    };
    controller::set_standby(&mut status, Some("b"), STANDBY);
    let seal = serde_json::json!({"epoch": 0, "time": jiff::Timestamp::UNIX_EPOCH});
    let of_standby = Report {
        copies: Some(held(CopyKind::Standby, STANDBY, "7 0 7:9")),
        sealed: [(STANDBY, serde_json::from_value(seal).unwrap())].into(),
        ..Report::default()
    };
    status.reports.insert("b".into(), of_standby);
    assert_eq!(
        controller::start_failover(&mut status.clone(), Id(9), None),
        Ok(())
    );
    status.placement.abandoned = vec![Id(7)];
    status.placement.basis = Some("8 0 7:2".parse().unwrap());
    let refused = controller::start_failover(&mut status, Id(9), None);
    assert!(
        matches!(refused, Err(controller::Refusal::GivenUp(_))),
        "{refused:?}"
    );
}

#[test]
fn a_new_owner_surveys_the_backups_if_the_former_one_knew_of_any() {
    let order = Id(9);
    for (has_backup, expected) in [(false, None), (true, Some(order))] {
        let mut status = status("7 0 6:2", "7 0 6:2");
        if has_backup {
            let copies = status.reports.get_mut("a").unwrap().copies.as_mut().unwrap();
            copies.extend(held(CopyKind::Backup, Id(3), "7 0 6:1"));
        }
        let fill = Fill {
            id: order,
            origin: Origin::Volume("source".into()),
            replaces: false,
        };
        controller::start_recovery(&mut status, "c", fill, &[]).unwrap();
        assert_eq!((&*status.owner, status.placement.survey), ("c", expected));
    }
}
