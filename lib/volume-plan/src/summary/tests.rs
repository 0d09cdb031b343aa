use serde_json::json;

use super::*;
use crate::inventory::{Remedy, Sight};

fn at(second: i64) -> Timestamp {
    Timestamp::from_second(second).unwrap()
}

fn reasons(placement: Value, reports: Value, now: i64) -> Vec<&'static str> {
    let status =
        serde_json::from_value(json!({"owner": "a", "placement": placement, "reports": reports})).unwrap();
    problems(&status, at(now))
        .iter()
        .map(|problem| problem.reason)
        .collect()
}

#[test]
fn a_standby_is_a_problem_until_it_is_complete_and_once_it_is_stale() {
    let placement = || json!({"settings": {"standbyMillis": 60_000}, "standbys": [{"id": "1", "node": "b"}]});
    let sealed = || json!({"b": {"sealed": {"1": {"epoch": 0, "time": at(0)}}}});
    assert_eq!(reasons(placement(), json!({}), 0), ["StandbyMissing"]);
    assert!(reasons(placement(), sealed(), 180).is_empty());
    assert_eq!(reasons(placement(), sealed(), 181), ["StandbyStale"]);
    assert_eq!(reasons(placement(), sealed(), -60), ["ClockSkew"]);
}

#[test]
fn a_failed_backup_outlasts_its_order_and_a_failed_move_does_not() {
    let failure = json!({"id": "1", "message": "full", "isPermanent": true});
    let reports = || json!({"a": {"failures": {"backup": failure, "handover": failure}}});
    let placement = || json!({"settings": {"backupRepository": "r"}, "backupDeadline": at(10)});
    assert_eq!(reasons(placement(), reports(), 10), ["BackupFailed"]);
    assert_eq!(
        reasons(placement(), reports(), 11),
        ["BackupFailed", "BackupLate"]
    );
    assert!(reasons(json!({}), reports(), 11).is_empty());
}

#[test]
fn a_standby_copy_on_an_earlier_release_is_compared_with_a_backup_by_time() {
    for (standby_time, newest) in [(5, "@00000000"), (20, "b/00000000")] {
        let backup = json!({"order": "1", "snapshot": "ab", "time": at(10), "addedBytes": 0, "lineage": "7 0 0:17592186044415 7:2"});
        let status: Status = serde_json::from_value(json!({"owner": "a", "down": ["a"],
            "placement": {"settings": {"backupRepository": "r"}, "standbys": [{"id": "1", "node": "b"}]},
            "reports": {"a": {"backup": backup}, "b": {"sealed": {"1": {"epoch": 0, "time": at(standby_time)}}}}}))
        .unwrap();
        let inventory = Inventory::new(&status, Sight::Records);
        assert!(matches!(inventory.verdict().remedy, Remedy::Recover(copy) if copy.name() == newest));
        assert_eq!(inventory.failover().unwrap().1.is_empty(), standby_time > 10);
    }
}

#[test]
fn an_age_is_rounded_up() {
    let ages = [-6, -5, 119, 121, 7201, 172_801].map(|now| age(at(0), at(now)));
    assert_eq!(ages, ["?", "0s", "119s", "3m", "2h1m", "2d1h"]);
}

#[test]
fn a_dispute_names_the_copies_and_first_the_remedy_that_loses_nothing() {
    let message = |own: &str, down: &[&str]| {
        let copy = |kind, id, lineage| json!([{"kind": kind, "id": id, "content": {"lineage": lineage, "time": at(10)}}]);
        let reports = json!({"a": {"isDisputed": true, "copies": copy("volume", "0", own)},
            "b": {"copies": copy("standby", "abcdef0123456789", "7 0 7:4")}});
        let status = serde_json::from_value(json!({"owner": "a", "reports": reports, "down": down})).unwrap();
        Summary::new(&Inventory::new(&status, Sight::Records), "n/c", at(70))
            .problems
            .remove(0)
            .message
    };
    let behind = message("7 0 7:1", &[]);
    assert!(
        behind
            .contains("b/abcdef01 (a standby copy, 60s old, later than a), a (the volume, at most 60s old)"),
        "{behind}"
    );
    assert!(
        behind.contains("`skiff volume recover n/c` takes the newest, b/abcdef01. Choose another with"),
        "{behind}"
    );
    let diverged = message("7 0 7:1 8:1", &[]);
    assert!(
        diverged.contains("diverged from a")
            && !diverged.contains("newest")
            && diverged.ends_with("n/c --from COPY`")
    );
    assert!(message("7 0 7:1", &["b"]).contains("first bring back node b with its disks. Choose one"));
}

#[test]
fn only_a_disputed_volume_is_called_earlier_than_its_backup() {
    for (is_disputed, expected) in [(true, "earlier than @"), (false, "with the latest writes")] {
        let volume = json!({"kind": "volume", "id": "0", "content": {"lineage": "7 0 7:1", "time": at(0)}});
        let backup =
            json!({"order": "1", "snapshot": "ab", "time": at(10), "addedBytes": 0, "lineage": "7 0 7:2"});
        let status: Status = serde_json::from_value(json!({"owner": "a",
            "placement": {"settings": {"backupRepository": "r"}},
            "reports": {"a": {"isDisputed": is_disputed, "copies": [volume], "backup": backup}}}))
        .unwrap();
        let inventory = Inventory::new(&status, Sight::Records);
        let copies = &inventory.copies;
        let text = describe(&inventory, &copies[0], Some(&copies[1]), at(20));
        assert!(text.contains(expected), "{text}");
    }
}

fn held(kind: &str, id: &str, lineage: &str) -> Value {
    json!({"kind": kind, "id": id, "content": {"lineage": lineage, "time": at(10)}})
}

fn advice(status: Value) -> String {
    let status = serde_json::from_value(status).unwrap();
    let problem = advise(&Inventory::new(&status, Sight::Records), "n/c", at(70));
    problem.unwrap().message
}

#[test]
fn a_copy_that_a_forgotten_rollback_may_have_rejected_is_never_the_newest() {
    let mut rejected = held("backup", "bad", "7 0 7:3");
    rejected["isRejected"] = json!(true);
    let volume = || held("volume", "0", "8 0 7:1");
    for copies in [
        json!([volume(), held("aside", "1", "7 0 7:4")]),
        json!([held("backup", "2", "7 0 7:1"), held("aside", "1", "7 0 7:4")]),
        json!([volume(), held("standby", "1", "7 0 7:4"), rejected]),
    ] {
        let text = advice(
            json!({"owner": "a", "placement": {"settings": {"backupRepository": "r"}},
            "reports": {"a": {"isDisputed": true, "copies": copies}}}),
        );
        assert!(text.contains("Choose one"), "{text}");
    }
}

#[test]
fn the_advice_for_an_unreadable_disk_has_its_cause_and_promises_no_lossless_backup() {
    let copies = json!([held("volume", "0", "7 0 7:1"), held("backup", "2", "7 0 7:2")]);
    let mut status = json!({"owner": "a", "down": ["a"], "placement": {"settings": {"backupRepository": "r"}},
        "reports": {"a": {"copies": copies}}});
    let earlier = serde_json::from_value(status.clone()).unwrap();
    status["reports"]["a"] = json!(crate::node::unreadable_report(
        "a",
        &earlier,
        "mount /disk".into()
    ));
    let text = advice(status.clone());
    for part in [
        "says: mount /disk.",
        "takes the newest",
        "taken from a, which may have later writes",
    ] {
        assert!(text.contains(part), "{text}");
    }
    status["placement"]["lacksSpareNode"] = json!(true);
    let text = advice(status);
    assert!(
        text.contains("No node can restore") && !text.contains("takes the newest"),
        "{text}"
    );
}

#[test]
fn a_backup_that_cannot_be_read_hides_no_earlier_one() {
    let mut earlier = held("backup", "1", "7 0 7:2");
    earlier["repository"] = json!("old");
    let text = advice(
        json!({"owner": "a", "placement": {"settings": {"backupRepository": "r"}},
        "reports": {"a": {"isMissing": true, "isInspected": true, "copies": [earlier, held("backup", "2", "7 0 7:4")],
            "unknown": [{"kind": "repository", "name": "r", "cause": "it is gone"}]}}}),
    );
    assert!(
        text.contains("in repository old") && text.contains("Choose one"),
        "{text}"
    );
}

#[test]
fn a_claim_whose_status_is_invalid_has_no_node_and_no_verdict() {
    let summary = |annotations: &Value| {
        let status = claim_status(&json!({"metadata": {"annotations": annotations}}));
        Summary::new(&Inventory::new(&status, Sight::Records), "n/c", at(0))
    };
    let mut annotations = json!({STORAGE_PROVISIONER: PROVISIONER, SELECTED_NODE: "a"});
    assert_eq!(summary(&annotations).node.as_deref(), Some("a"));
    annotations[STATUS] = json!("{");
    let unknown = summary(&annotations);
    assert!(unknown.node.is_none() && unknown.verdict.is_none());
}
