use std::sync::Arc;

use jiff::Timestamp;
use serde_json::{Value, json};

use crate::*;

const DAY: i64 = 24 * 3600;

/// Returns the facts of a healthy cluster with this many servers, of which the first leads.
fn cluster(servers: u64) -> Facts {
    let member =
        |id| json!({"id": id, "name": "box", "version": "1", "role": "voter", "alive": true, "lag": 0});
    let group = json!({"members": Vec::from_iter((1..=servers).map(member)), "leader": 1, "asked": 1});
    let report = ServerReport {
        disk: Disk {
            available_bytes: 3 << 30,
            total_bytes: 1 << 40,
        },
        write_error: None,
        is_stopping: false,
        ca_seconds_left: 3000 * DAY,
        certificate_seconds_left: 14 * DAY / 3,
        backup: Some(Backup::default()),
    };
    Facts {
        group: serde_json::from_value(group).unwrap(),
        reports: (1..=servers).map(|id| (id, report.clone())).collect(),
        nodes: vec![node("1", false)],
        renewals: vec![renewal(90), renewal(15)],
        ..Facts::default()
    }
}

fn node(version: &str, has_disk_pressure: bool) -> Arc<Node> {
    Arc::new(Node {
        name: "worker".into(),
        version: Some(version.into()),
        has_disk_pressure,
    })
}

fn claim(placement: Value) -> Arc<Claim> {
    // The copy 1 is old, and the copy 3 has failed.
    let failure = json!({"id": "3", "message": "", "isPermanent": false});
    let sealed = json!({"1": {"epoch": 0, "time": Timestamp::UNIX_EPOCH}});
    let reports = json!({"b": {"sealed": sealed, "failures": {"standby": failure}}});
    let status = json!({"owner": "a", "placement": placement, "reports": reports});
    Arc::new(Claim {
        name: "n/data".into(),
        status: serde_json::from_value(status).unwrap(),
    })
}

fn with_standbys(standbys: Value) -> Arc<Claim> {
    claim(json!({"settings": {"standbyMillis": 1000}, "standbys": standbys}))
}

/// Returns a certificate of 90 days that has this many left.
fn renewal(days_left: i64) -> Arc<Renewal> {
    let day = |offset: i64| Timestamp::from_second((1 + offset) * DAY).unwrap();
    Arc::new(Renewal {
        secret: "n/tls".into(),
        renew_at: day(days_left - 30),
        not_after: day(days_left),
    })
}

fn report(facts: &mut Facts) -> &mut ServerReport {
    facts.reports.get_mut(&2).unwrap()
}

fn backup(facts: &mut Facts) -> &mut Backup {
    report(facts).backup.as_mut().unwrap()
}

fn health(facts: &Facts) -> Health {
    judge(facts, Timestamp::from_second(DAY).unwrap())
}

fn reasons(facts: &Facts) -> Vec<Reason> {
    let findings = health(facts).findings.into_iter();
    findings.map(|finding| finding.reason).collect()
}

#[test]
fn a_healthy_cluster_has_no_finding_unless_it_has_two_servers() {
    for (servers, tolerated) in [(1, 0), (3, 1), (4, 1), (5, 2)] {
        let health = health(&cluster(servers));
        assert_eq!(health.findings, []);
        assert_eq!(health.quorum.unwrap().tolerated_failures, tolerated);
    }
    assert_eq!(reasons(&cluster(2)), [Reason::QuorumAtRisk]);
}

#[test]
fn each_fault_gives_its_finding_and_every_reason_has_a_fault() {
    type Fault = fn(&mut Facts);
    let faults: [(Reason, Fault); _] = [
        (Reason::QuorumLost, |it| it.group.leader = None),
        (Reason::QuorumLost, |it| it.group.asked = 2),
        (Reason::MemberDown, |it| it.group.members[1].alive = false),
        (Reason::StoreUnwritable, |it| {
            report(it).write_error = Some("full".into())
        }),
        (Reason::QuorumAtRisk, |it| it.group.members.truncate(2)),
        (Reason::MemberBehind, |it| {
            it.group.members[1].lag = Some(MAX_LAG + 1)
        }),
        (Reason::DiskNearlyFull, |it| {
            report(it).disk.available_bytes = 1 << 30
        }),
        (Reason::DiskPressure, |it| it.nodes.push(node("1", true))),
        (Reason::CertificateExpiring, |it| {
            report(it).ca_seconds_left = 89 * DAY
        }),
        (Reason::CertificateExpiring, |it| {
            report(it).certificate_seconds_left = -1
        }),
        (Reason::AcmeRenewalLate, |it| it.renewals.push(renewal(14))),
        (Reason::AcmeRenewalLate, |it| it.renewals.push(renewal(-1))),
        (Reason::BackupFailed, |it| backup(it).has_failed = true),
        (Reason::BackupLate, |it| backup(it).overdue_seconds = 3601),
        (Reason::VolumeBackupLate, |it| {
            it.claims
                .push(claim(json!({"backupDeadline": Timestamp::UNIX_EPOCH})))
        }),
        (Reason::StandbyStale, |it| {
            it.claims.push(with_standbys(json!([{"id": "1", "node": "b"}])))
        }),
        (Reason::StandbyMissing, |it| {
            it.claims.push(with_standbys(json!([])))
        }),
        (Reason::StandbyMissing, |it| {
            it.claims.push(with_standbys(json!([{"id": "3", "node": "b"}])))
        }),
        (Reason::MixedVersions, |it| {
            it.group.members[1].version = Some("2".into())
        }),
        (Reason::MixedVersions, |it| it.nodes.push(node("2", false))),
        (Reason::HealthUnknown, |it| it.reports.retain(|id, _| *id != 2)),
        (Reason::HealthUnknown, |it| {
            it.renewals_error = Some("damaged".into())
        }),
    ];
    for (reason, fault) in &faults {
        let mut facts = cluster(5);
        fault(&mut facts);
        assert_eq!(reasons(&facts), std::slice::from_ref(reason));
        let health = health(&facts);
        assert_eq!(serde_json::from_value::<Health>(json!(health)).unwrap(), health);
    }
    let mut covered = faults.map(|(reason, _)| reason).to_vec();
    covered.dedup();
    assert_eq!(covered, Reason::ALL);
}

#[test]
fn a_small_disk_a_first_copy_and_the_refused_backup_of_a_restore_are_no_findings() {
    let mut facts = cluster(3);
    report(&mut facts).disk = Disk {
        available_bytes: 200 << 20,
        total_bytes: 1 << 30,
    };
    facts
        .claims
        .push(with_standbys(json!([{"id": "2", "node": "b"}])));
    facts.awaits_confirmation = true;
    backup(&mut facts).has_failed = true;
    assert_eq!(reasons(&facts), []);
    backup(&mut facts).overdue_seconds = 7200;
    assert!(health(&facts).findings[0].remedy.contains("confirm-restore"));
}

#[test]
fn a_kubeconfig_near_its_end_takes_its_place_among_the_findings() {
    let mut facts = cluster(2);
    backup(&mut facts).has_failed = true;
    let mut health = health(&facts);
    health.check_kubeconfig(14 * DAY);
    assert_eq!(health.findings.len(), 2);
    health.check_kubeconfig(13 * DAY);
    assert_eq!(
        health.findings[1].message,
        "The certificate in your kubeconfig expires in 13d."
    );
}

#[test]
fn a_member_without_a_report_works_only_if_it_has_answered() {
    let mut facts = cluster(3);
    facts.reports.remove(&2);
    assert_eq!(health(&facts).stop_impact(&[3]), StopImpact::KeepsQuorum);
    facts.unanswered.insert(2);
    let impact = health(&facts).stop_impact(&[3]);
    assert!(matches!(impact, StopImpact::LosesQuorum { working: 1, .. }));
}

/// Tries every group of up to five members, in which each but the leader works, is down, is behind or is a
/// learner.
#[test]
fn a_stop_keeps_the_quorum_exactly_if_most_voters_still_work() {
    for servers in 1..=5 {
        for states in 0..4_usize.pow(servers as u32 - 1) {
            let mut facts = cluster(servers);
            let mut voters = vec![1];
            let mut working = vec![1];
            for (index, member) in facts.group.members[1..].iter_mut().enumerate() {
                match (states >> (2 * index)) & 3 {
                    0 => working.push(member.id),
                    1 => member.alive = false,
                    2 => member.lag = Some(MAX_LAG + 1),
                    _ => member.role = Role::NonVoter,
                }
                if member.role == Role::Voter {
                    voters.push(member.id);
                }
            }
            let health = health(&facts);
            let up = facts
                .group
                .members
                .iter()
                .filter(|it| it.alive && it.role == Role::Voter);
            let up = Vec::from_iter(up.map(|member| member.id));
            for id in 1..=servers {
                let left = working.iter().filter(|other| **other != id).count();
                let expected = if 2 * up.len() <= voters.len() {
                    StopImpact::NoQuorum
                } else if voters == [id] {
                    StopImpact::StopsAllVoters
                } else if 2 * left > voters.len() || !up.contains(&id) {
                    StopImpact::KeepsQuorum
                } else {
                    StopImpact::LosesQuorum {
                        working: left,
                        voters: voters.len(),
                    }
                };
                assert_eq!(health.stop_impact(&[id]), expected, "{id} of {:?}", facts.group);
            }
            let is_at_risk = matches!(health.stop_impact(&[1]), StopImpact::LosesQuorum { .. });
            assert_eq!(reasons(&facts).contains(&Reason::QuorumAtRisk), is_at_risk);
        }
    }
}

#[test]
fn nodes_and_tenants_can_neither_swell_the_result_nor_put_a_command_into_it() {
    let mut facts = cluster(1);
    for number in 0..1000 {
        let version = format!("`rm` \x1b[2J{number}{}", "x".repeat(1000));
        facts.nodes.push(node(&version, true));
        facts.renewals.push(renewal(1));
        facts
            .claims
            .push(with_standbys(json!([{"id": "1", "node": "b"}])));
    }
    let findings = health(&facts).findings;
    let text = String::from_iter(findings.iter().map(|finding| &*finding.message));
    assert_eq!(findings.len(), 31);
    assert!(text.len() < 8000 && !text.contains(['`', '\x1b']), "{text}");
    assert_eq!(text.matches("990 more").count(), 3);
}

#[test]
fn every_reason_has_a_prometheus_rule_and_a_row_in_the_reference() {
    let rules = include_str!("../../../examples/monitoring/rules.yaml");
    let reference = include_str!("../../../docs/reference/monitoring.md");
    for reason in Reason::ALL {
        let selector = format!("skiff_health_finding{{reason=\"{reason}\"}}");
        assert!(rules.contains(&selector), "{reason} has no rule");
        assert!(
            reference.contains(&format!("| `{reason}` |")),
            "{reason} has no row"
        );
    }
    assert_eq!(rules.matches("{reason=").count(), Reason::ALL.len());
}
