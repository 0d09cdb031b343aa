use serde_json::json;

use super::*;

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
fn an_age_is_rounded_up() {
    let ages = [-6, -5, 119, 121, 7201, 172_801].map(|now| age(at(0), at(now)));
    assert_eq!(ages, ["?", "0s", "119s", "3m", "2h1m", "2d1h"]);
}
