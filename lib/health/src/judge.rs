//! The rules that turn facts into findings.

use std::collections::BTreeMap;

use jiff::Timestamp;
use skiff_support::age::{self, Style};
use skiff_volume_plan::{
    inventory::{Inventory, Sight},
    summary::Summary,
};

use crate::{
    Backup, Claim, Facts, Finding, Health, Member, Quorum, Reason, ServerReport, Subject, finding::quoted,
};

const DAY_SECONDS: i64 = 24 * 3600;
/// Nothing renews the CA by itself, and its rotation needs new kubeconfigs and tokens everywhere.
const MIN_CA_SECONDS: i64 = 90 * DAY_SECONDS;
/// A server renews its certificates over four days before their end, so less means that the renewal fails.
const MIN_CERTIFICATE_SECONDS: i64 = 2 * DAY_SECONDS;
/// Nothing renews a copy of the administrator's kubeconfig, and its user may be away for a while.
const MIN_KUBECONFIG_SECONDS: i64 = 14 * DAY_SECONDS;
/// A disk is nearly full below both this space and a tenth of its size. That is twice the level at which a
/// node evicts pods by default.
const MIN_AVAILABLE_BYTES: u64 = 2 << 30;
/// A backup is late only after this time, which its upload may take.
const BACKUP_GRACE_SECONDS: u64 = 3600;
/// The most objects that get a finding of one reason, and the most releases that a finding names.
const MAX_NAMED: usize = 10;

const CONFIRM_RESTORE: &str = "The restored cluster takes no backups until it is confirmed. If the original has \
                               stopped for good, run `skiff server confirm-restore`.";

/// Judges a cluster at the time `now`. The size of the result does not depend on the number of objects.
pub fn judge(facts: &Facts, now: Timestamp) -> Health {
    let quorum = Quorum::from_facts(facts);
    let mut findings = Findings::default();
    for member in &facts.group.members {
        if let Some(report) = facts.reports.get(&member.id) {
            findings.check_report(member, report, facts.awaits_confirmation);
        }
    }
    findings.check_ca(facts);
    match &quorum {
        Some(quorum) => {
            findings.check_members(facts, quorum);
            findings.check_versions(facts);
            findings.check_nodes(facts);
            findings.check_renewals(facts, now);
            for claim in &facts.claims {
                findings.check_claim(claim, facts.awaits_confirmation, now);
            }
        }
        // Only a leader knows which members are up, and the objects of a server without one are stale.
        None => findings.add(
            Reason::QuorumLost,
            Subject::Cluster,
            "The server that answers has no contact with a quorum, so it refuses writes.".into(),
            "Start the servers that are down, and check the network between them. If most are lost for good, run \
             `skiff server --recover` on one of the others.",
        ),
    }
    Health {
        quorum,
        findings: findings.finish(),
    }
}

impl Health {
    /// Adds a finding if the administrator's certificate in a client's kubeconfig is near its end. No server
    /// can judge this, because none knows of the copies.
    pub fn check_kubeconfig(&mut self, seconds_left: i64) {
        if seconds_left >= MIN_KUBECONFIG_SECONDS {
            return;
        }
        self.findings.push(Finding {
            reason: Reason::CertificateExpiring,
            subject: Subject::Cluster,
            message: format!("The certificate in your kubeconfig {}.", expiry(seconds_left)),
            remedy: "Replace the kubeconfig with a new one from `skiff kubeconfig` on a server.".into(),
        });
        self.findings.sort_by(|one, other| one.reason.cmp(&other.reason));
    }
}

#[derive(Default)]
struct Findings {
    by_reason: BTreeMap<Reason, Vec<Finding>>,
    /// The number of findings beyond [`MAX_NAMED`].
    omitted: BTreeMap<Reason, usize>,
}

impl Findings {
    fn add(&mut self, reason: Reason, subject: Subject, message: String, remedy: impl Into<String>) {
        let similar = self.by_reason.entry(reason.clone()).or_default();
        if subject.is_object() && similar.len() >= MAX_NAMED {
            *self.omitted.entry(reason).or_default() += 1;
            return;
        }
        similar.push(Finding {
            reason,
            subject,
            message,
            remedy: remedy.into(),
        });
    }

    fn finish(mut self) -> Vec<Finding> {
        for (reason, count) in &self.omitted {
            if let Some(last) = self.by_reason.get_mut(reason).and_then(|all| all.last_mut()) {
                last.message += &format!(" The same holds for {count} more.");
            }
        }
        self.by_reason.into_values().flatten().collect()
    }

    fn check_members(&mut self, facts: &Facts, quorum: &Quorum) {
        for member in &facts.group.members {
            let id = member.id;
            let server = title(member);
            if !member.alive {
                self.add(
                    Reason::MemberDown,
                    Subject::Member(id),
                    format!("{server} does not answer the leader."),
                    format!("Start it, or check its network. If it is gone for good, run `skiff server remove {id}`."),
                );
                continue;
            }
            if let Some(lag) = member.excessive_lag() {
                self.add(
                    Reason::MemberBehind,
                    Subject::Member(id),
                    format!("{server} is {lag} entries behind the leader."),
                    "Wait until it has caught up. If it does not, check its disk, its network and its log.",
                );
            }
            if !facts.reports.contains_key(&id) {
                // The advice to upgrade is for 0.5.0 only. Remove in the release after 0.6.0.
                self.add(
                    Reason::HealthUnknown,
                    Subject::Member(id),
                    format!("{server} has not reported on its disk, certificates and backups."),
                    "Upgrade it if it runs 0.5.0. Otherwise check its log, and that all servers reach it.",
                );
            }
        }
        // A single server never had any redundancy to lose.
        let voters = quorum.voter_count();
        if voters > 1 && quorum.tolerated_failures == 0 {
            let remedy = if quorum.working_without(&[]) == voters {
                "Join a third server, with a token from `skiff token create --server`."
            } else {
                "Repair or replace the servers that do not work, and restart no other server until then."
            };
            self.add(
                Reason::QuorumAtRisk,
                Subject::Cluster,
                format!("{quorum}."),
                remedy,
            );
        }
    }

    fn check_report(&mut self, member: &Member, report: &ServerReport, awaits_confirmation: bool) {
        let subject = || Subject::Member(member.id);
        let server = title(member);
        let disk = report.disk;
        if let Some(error) = &report.write_error {
            self.add(
                Reason::StoreUnwritable,
                subject(),
                format!("{server} cannot write its store: {}.", quoted(error)),
                "Free space on the disk of its data directory. If the disk has failed, replace the server.",
            );
        } else if disk.available_bytes < MIN_AVAILABLE_BYTES.min(disk.total_bytes / 10) {
            let available = disk.available_bytes >> 20;
            let total = disk.total_bytes >> 20;
            self.add(
                Reason::DiskNearlyFull,
                subject(),
                format!("{server} has only {available} of {total} MiB free on the disk of its store."),
                "Free space on the disk of its data directory, for example with `skiff image prune --all` there.",
            );
        }
        if report.certificate_seconds_left < MIN_CERTIFICATE_SECONDS {
            self.add(
                Reason::CertificateExpiring,
                subject(),
                format!(
                    "{server} has a certificate that {}.",
                    expiry(report.certificate_seconds_left)
                ),
                "Its log says why the renewal fails. A restart of the server issues new certificates.",
            );
        }
        if let Some(backup) = report.backup {
            self.check_backup(member, backup, awaits_confirmation);
        }
    }

    fn check_backup(&mut self, member: &Member, backup: Backup, awaits_confirmation: bool) {
        // The attempts of an unconfirmed restore fail by design, so they count only once a backup is late.
        let (reason, what) = if backup.has_failed && !awaits_confirmation {
            (
                Reason::BackupFailed,
                "has failed to take a scheduled backup".into(),
            )
        } else if backup.overdue_seconds > BACKUP_GRACE_SECONDS {
            let delay = age::format(backup.overdue_seconds, Style::Short);
            (
                Reason::BackupLate,
                format!("is {delay} late with a scheduled backup"),
            )
        } else {
            return;
        };
        let last = match backup.age_seconds {
            Some(seconds) => format!("its last good one is {} old", age::format(seconds, Style::Short)),
            None => "none has succeeded".into(),
        };
        let remedy = if awaits_confirmation {
            CONFIRM_RESTORE
        } else {
            "Check the destination of the backups and its credentials. The server's log has the error."
        };
        let message = format!("{} {what}, and {last}.", title(member));
        self.add(reason, Subject::Member(member.id), message, remedy);
    }

    fn check_ca(&mut self, facts: &Facts) {
        let left = facts.reports.values().map(|report| report.ca_seconds_left).min();
        if let Some(left) = left.filter(|left| *left < MIN_CA_SECONDS) {
            self.add(
                Reason::CertificateExpiring,
                Subject::Cluster,
                format!("The cluster's CA {}.", expiry(left)),
                "Check the servers' clocks, and replace the CA with `skiff server rotate-keys`.",
            );
        }
    }

    /// A renewal is late once half of the time for it has passed, so a short outage of the CA is no finding.
    fn check_renewals(&mut self, facts: &Facts, now: Timestamp) {
        if let Some(error) = &facts.renewals_error {
            self.add(
                Reason::HealthUnknown,
                Subject::Cluster,
                format!("The automatic certificates cannot be checked: {}.", quoted(error)),
                "Check the server's log. If a record of ACME orders is damaged, delete its Secret.",
            );
        }
        for renewal in &facts.renewals {
            let left = renewal.not_after.duration_since(now);
            if left >= now.duration_since(renewal.renew_at) {
                continue;
            }
            let secret = &renewal.secret;
            let remedy = if facts.awaits_confirmation {
                "The restored cluster renews no certificates until it is confirmed. If the original has stopped \
                 for good, run `skiff server confirm-restore`."
            } else {
                "The events of its Ingress or Gateway say why. If there are none, give every server --acme-directory."
            };
            self.add(
                Reason::AcmeRenewalLate,
                Subject::Secret(secret.clone()),
                format!(
                    "The certificate in Secret {} has not been renewed, and {}.",
                    quoted(secret),
                    expiry(left.as_secs())
                ),
                remedy,
            );
        }
    }

    fn check_versions(&mut self, facts: &Facts) {
        let members = facts.group.members.iter();
        let servers = members.map(|member| ("server", &member.name, &member.version));
        let nodes = facts.nodes.iter().map(|node| ("node", &node.name, &node.version));
        // Each release has the first server or node that runs it, and the number of all that do.
        let mut releases = BTreeMap::new();
        for (kind, name, version) in servers.chain(nodes) {
            if let Some(version) = version {
                releases.entry(version).or_insert((kind, name, 0)).2 += 1;
            }
        }
        if releases.len() < 2 {
            return;
        }
        let mut parts = Vec::new();
        for (version, (kind, name, count)) in releases.into_iter().take(MAX_NAMED) {
            let others = match count {
                1 => String::new(),
                _ => format!(" and {} more", count - 1),
            };
            parts.push(format!("{} on {kind} {}{others}", quoted(version), quoted(name)));
        }
        self.add(
            Reason::MixedVersions,
            Subject::Cluster,
            format!("The cluster runs several releases: {}.", parts.join("; ")),
            "Finish the upgrade with `skiff upgrade FILE`, where the file is the new release.",
        );
    }

    fn check_nodes(&mut self, facts: &Facts) {
        for node in facts.nodes.iter().filter(|node| node.has_disk_pressure) {
            self.add(
                Reason::DiskPressure,
                Subject::Node(node.name.clone()),
                format!("Node {} is short of disk space, so it evicts pods.", node.name),
                "Free space on the node, for example with `skiff image prune --all` there.",
            );
        }
    }

    /// Adds those problems of a claim's summary that mean a copy is overdue.
    fn check_claim(&mut self, claim: &Claim, awaits_confirmation: bool, now: Timestamp) {
        let name = &claim.name;
        let summary = Summary::new(&Inventory::new(&claim.status, Sight::Records), name, now);
        let has_failed = summary.problems.iter().any(|it| it.reason == "StandbyFailed");
        for problem in &summary.problems {
            let reason = match problem.reason {
                "BackupLate" => Reason::VolumeBackupLate,
                "StandbyStale" => Reason::StandbyStale,
                // A first copy that is under way is not overdue.
                "StandbyMissing" if summary.standbys.is_empty() || has_failed => Reason::StandbyMissing,
                _ => continue,
            };
            let remedy = if reason == Reason::VolumeBackupLate && awaits_confirmation {
                CONFIRM_RESTORE.into()
            } else {
                format!("Remove the obstacle that `skiff volume status {name}` shows.")
            };
            let message = format!("Claim {name}: {}.", quoted(&problem.message));
            self.add(reason, Subject::Claim(name.clone()), message, remedy);
        }
    }
}

fn title(member: &Member) -> String {
    format!("Server {} (member {})", quoted(&member.name), member.id)
}

fn expiry(seconds_left: i64) -> String {
    match u64::try_from(seconds_left) {
        Ok(seconds) => format!("expires in {}", age::format(seconds, Style::Short)),
        Err(_) => "has expired".into(),
    }
}
