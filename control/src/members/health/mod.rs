//! Gathers the facts for [`skiff_health::judge`], and keeps its latest result for metrics and events.
//!
//! ```text
//! the leader ── members ──┐
//! each member ── report ──┼─► judge ─► the answer at skiff_health::PATH, metrics.rs, events.rs
//! the store ─ objects.rs ─┘
//! ```
//! Every member judges for itself, so it has a result without a leader. A request gets a new result, whereas
//! a scrape only reads the latest.

mod events;
mod metrics;
mod objects;
mod report;

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{Arc, OnceLock},
    time::Duration,
};

use bytes::Bytes;
use http::Method;
use jiff::Timestamp;
use parking_lot::Mutex;
use skiff_api::{Status, confirmation};
use skiff_health::{Facts, Group, Health, Reason, ServerReport, Subject, judge};
use tokio::{sync::Notify, time::Instant};

pub use self::report::BackupState;
pub(crate) use self::report::Sources;
use super::{Membership, tasks::POLL_INTERVAL};
use crate::earlier_releases;

/// The path at which a member answers the others with its [`ServerReport`].
pub(super) const REPORT_PATH: &str = "/skiff/v1/members/report";

const CHECK_INTERVAL: Duration = Duration::from_secs(30);
/// The time after which a change of the findings is checked again, before it gets an event.
const RECHECK_DELAY: Duration = Duration::from_secs(5);
/// How long a check waits for the end of an election.
const LEADER_TIMEOUT: Duration = Duration::from_secs(3);
const REPORT_TIMEOUT: Duration = Duration::from_secs(3);

/// The latest result; `None` before the first check and after a failed one.
type Latest = Arc<Mutex<Option<Arc<Health>>>>;

/// The state of a member's health checks.
#[derive(Default)]
pub(super) struct Checks {
    sources: OnceLock<Sources>,
    backup: Mutex<Option<BackupState>>,
    objects: Arc<Mutex<objects::Cache>>,
    /// The start of the check that gave `latest`. The lock is held during a check.
    started: tokio::sync::Mutex<Option<Instant>>,
    latest: Latest,
    /// Signals that a check has other findings than the one before.
    changed: Notify,
}

/// Returns the identities of the findings, which stay the same while their messages change.
fn keys(health: &Health) -> BTreeSet<(&Reason, &Subject)> {
    let findings = health.findings.iter();
    findings
        .map(|finding| (&finding.reason, &finding.subject))
        .collect()
}

impl Membership {
    /// Checks the health at intervals, for the metrics and the events. Never returns.
    pub(crate) async fn watch_health(self: Arc<Self>) {
        let registry = self.registry.wait().await;
        let gauges = metrics::Gauges(self.health.latest.clone());
        registry.register_metrics(|all| all.register_collector(Box::new(gauges)));
        let recorder = events::Recorder::new(registry.clone());
        let checking = async {
            let mut tracker = events::Tracker::default();
            loop {
                match self.health().await {
                    Ok(health) => {
                        let is_leader = self.store.leadership().borrow().is_leader;
                        for notice in tracker.observe(&health, is_leader, Instant::now()) {
                            recorder.record(&notice);
                        }
                    }
                    Err(error) => tracing::warn!(%error, "cannot check the cluster's health"),
                }
                tokio::time::sleep(RECHECK_DELAY).await;
                if !tracker.has_unconfirmed() {
                    let changed = self.health.changed.notified();
                    // The timeout is the usual end of the wait.
                    let _ = tokio::time::timeout(CHECK_INTERVAL - RECHECK_DELAY, changed).await;
                }
            }
        };
        tokio::select! {
            () = checking => {}
            () = recorder.run() => {}
        }
    }

    /// Returns the result of a check that starts after this call. One check runs at a time, and all callers
    /// that have waited for it share its result.
    pub(super) async fn health(&self) -> Result<Arc<Health>, Status> {
        let asked = Instant::now();
        let mut started = self.health.started.lock().await;
        let previous = self.health.latest.lock().clone();
        if let Some(health) = &previous
            && started.is_some_and(|started| started > asked)
        {
            return Ok(health.clone());
        }
        let begin = Instant::now();
        let checked = self.check_health().await.map(Arc::new);
        *started = Some(begin);
        *self.health.latest.lock() = checked.as_ref().ok().cloned();
        let health = checked?;
        if previous.is_some_and(|previous| keys(&previous) != keys(&health)) {
            self.health.changed.notify_one();
        }
        Ok(health)
    }

    async fn check_health(&self) -> Result<Health, Status> {
        let group = self.group().await?;
        let (reports, unanswered) = self.reports(&group).await;
        let store = self.store.clone();
        let objects = self.health.objects.clone();
        let has_acme = self.health.sources.get().is_some_and(|sources| sources.has_acme);
        let registry = if has_acme && group.has_quorum() {
            Some(self.registry().await?.clone())
        } else {
            None
        };
        // A cluster may have thousands of nodes and claims.
        let judging = tokio::task::spawn_blocking(move || -> Result<Health, Status> {
            let mut objects = objects.lock();
            let mut facts = Facts {
                group,
                reports,
                unanswered,
                nodes: objects.nodes(&store)?,
                claims: objects.claims(&store)?,
                awaits_confirmation: confirmation::is_pending(&store),
                ..Facts::default()
            };
            if let Some(registry) = registry {
                // A damaged record must not hide the state of the quorum.
                match objects.renewals(&store, &registry) {
                    Ok(renewals) => facts.renewals = renewals,
                    Err(error) => facts.renewals_error = Some(error.to_string()),
                }
            }
            Ok(judge(&facts, Timestamp::now()))
        });
        judging.await.map_err(Status::internal)?
    }

    /// Returns the leader's description of the group, or else this member's.
    async fn group(&self) -> Result<Group, Status> {
        let parse = |list| serde_json::from_value::<Group>(list).map_err(Status::internal);
        let from_leader = async {
            loop {
                let group = parse(self.list().await?)?;
                if group.has_quorum() {
                    return Ok(group);
                }
                tokio::time::sleep(POLL_INTERVAL * 4).await;
            }
        };
        match tokio::time::timeout(LEADER_TIMEOUT, from_leader).await {
            Ok(group) => group,
            Err(_) => {
                let own = parse(self.own_list())?;
                // A leader that is still followed is only slow, so the quorum is unknown rather than lost.
                if own.leader.is_some_and(|leader| leader != own.asked) {
                    return Err(Status::unavailable("the leader has not answered in time"));
                }
                Ok(own)
            }
        }
    }

    /// Returns the reports of the members that are up, and the IDs of those whose request failed.
    async fn reports(&self, group: &Group) -> (BTreeMap<u64, ServerReport>, BTreeSet<u64>) {
        let mut ids = Vec::new();
        let mut asking = Vec::new();
        for member in &group.members {
            if member.alive {
                ids.push(member.id);
                asking.push(tokio::time::timeout(REPORT_TIMEOUT, self.report_of(member.id)));
            }
        }
        let answers = futures::future::join_all(asking).await;
        let mut reports = BTreeMap::new();
        let mut unanswered = BTreeSet::new();
        for (id, answer) in ids.into_iter().zip(answers) {
            match answer.unwrap_or_else(|_| Err(Status::unavailable("timed out"))) {
                Ok(Some(report)) => {
                    reports.insert(id, report);
                }
                Ok(None) => {}
                Err(error) => {
                    tracing::debug!(member = id, %error, "a member gave no report");
                    unanswered.insert(id);
                }
            }
        }
        (reports, unanswered)
    }

    /// Returns `None` for a server that publishes no report.
    async fn report_of(&self, id: u64) -> Result<Option<ServerReport>, Status> {
        if id == self.me() {
            return self.own_report().await.map(Some);
        }
        match self.peers.ask(id, Method::GET, REPORT_PATH, Bytes::new()).await {
            Ok(answer) => serde_json::from_value(answer).map(Some).map_err(Status::internal),
            Err(error) if earlier_releases::lacks_health_report(&error) => Ok(None),
            Err(error) => Err(Status::unavailable(skiff_support::chain(&error))),
        }
    }
}
