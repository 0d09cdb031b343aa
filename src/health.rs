//! The cluster's health for the commands: it is shown by `skiff status`, and asked before a server stops.

use std::{
    fs::{File, TryLockError},
    io,
    sync::Mutex,
    time::Duration,
};

use anyhow::{Context as _, Result, anyhow, bail};
use kube::Client;
use skiff_control::members::identity::Identity;
use skiff_health::{Health, Reason, StopImpact};

use crate::{
    earlier_releases, executor, kubeconfig, members,
    output::{self, printable, say},
    paths::Paths,
    process, requests,
};

/// The time for an answer, which exceeds a server's waits for its leader and for the other members.
const TIMEOUT: Duration = Duration::from_secs(15);

/// Fetches the health.
pub async fn ask(client: &Client) -> Result<Health> {
    match requests::get(client, skiff_health::PATH).await {
        Err(kube::Error::Api(status)) if status.code == 404 => {
            earlier_releases::health_from_members(members::ask(client).await?)
        }
        answer => answer.context("ask for the cluster's health"),
    }
}

/// Fetches the health like [`ask`], but fails with the remedy if there is no quorum, which other requests
/// need.
pub async fn ask_with_quorum(client: &Client) -> Result<Health> {
    let health = ask(client).await?;
    if let Some(lost) = health.findings.iter().find(|it| it.reason == Reason::QuorumLost) {
        output::note_program(&lost.remedy);
        bail!(printable(&format!(
            "{}: {} {}",
            lost.reason, lost.message, lost.remedy
        )));
    }
    Ok(health)
}

/// Prints the lines of `skiff status` about the quorum and the findings.
pub fn print(health: &Health) {
    if let Some(quorum) = health.quorum.as_ref().filter(|quorum| quorum.voter_count() > 1) {
        say!("quorum   {quorum}");
    }
    for finding in &health.findings {
        say!(
            "problem  {}",
            printable(&format!("{}: {}", finding.reason, finding.message))
        );
        say!("         {}", printable(&finding.remedy));
    }
    output::note_program(&String::from_iter(health.findings.iter().map(|it| &*it.remedy)));
}

/// Fails if there is a finding.
pub fn require_no_finding(health: &Health) -> Result<()> {
    let mut reasons = Vec::from_iter(health.findings.iter().map(|finding| finding.reason.as_str()));
    reasons.dedup();
    if !reasons.is_empty() {
        bail!("the cluster is not healthy: {}", printable(&reasons.join(", ")));
    }
    Ok(())
}

/// The announcement that some servers are about to stop. Until it is dropped or they have restarted, the
/// health does not count them as working.
///
/// Each command announces its stop before it asks for the health. Of two commands on different machines, at
/// least one therefore knows of the other. The announcement is a shared lock on the record of the server's
/// process, so it also ends when the command is killed.
#[derive(Default)]
#[must_use]
pub struct Announcement {
    _locks: Vec<File>,
}

impl Announcement {
    /// Announces the stop of the servers in these directories.
    pub fn new(servers: &[&Paths]) -> Result<Self> {
        let mut locks = Vec::new();
        for server in servers {
            for record in process::open_records(&server.run, "server")? {
                record.lock_shared()?;
                locks.push(record);
            }
        }
        Ok(Self { _locks: locks })
    }

    /// Whether the stop of the server in these directories is announced.
    pub fn exists(server: &Paths) -> io::Result<bool> {
        // Only the server asks, and two of its threads would take each other for a command.
        static PROBING: Mutex<()> = Mutex::new(());
        let _probing = PROBING.lock();
        for record in process::open_records(&server.run, "server")? {
            match record.try_lock() {
                // A child that another thread is starting would keep the lock after the file is closed.
                Ok(()) => record.unlock()?,
                Err(TryLockError::WouldBlock) => return Ok(true),
                Err(TryLockError::Error(error)) => return Err(error),
            }
        }
        Ok(false)
    }
}

/// Announces the stop of the servers in these directories. Unless the user has said `yes`, asks for
/// confirmation if that would lose the quorum of the others, or if that cannot be told. Starts no thread.
pub fn confirm_stop(cluster: &Paths, servers: &[&Paths], yes: bool) -> Result<Announcement> {
    let announcement = Announcement::new(servers);
    if yes {
        // The announcement is for other commands, and its failure must not keep a server from being stopped.
        return Ok(announcement.unwrap_or_default());
    }
    let announcement = announcement.context("announce the stop")?;
    if let Some(warning) = warning(stop_impact(cluster, servers)) {
        eprintln!("skiff: warning: {warning}");
        output::confirm_change("Continue?")?;
    }
    Ok(announcement)
}

/// Returns the reason against a stop with this impact, if there is one.
pub fn warning(impact: Result<StopImpact>) -> Option<String> {
    match impact {
        Ok(StopImpact::KeepsQuorum | StopImpact::StopsAllVoters | StopImpact::NoQuorum) => None,
        Ok(StopImpact::LosesQuorum { working, voters }) => Some(format!(
            "this loses the quorum: only {working} of {voters} servers would work, so the API would refuse \
             writes until enough of them are back"
        )),
        Err(error) => Some(format!(
            "cannot tell whether this loses the quorum: {}",
            output::error_chain(&error)
        )),
    }
}

/// Asks what stopping the servers in these directories does to the quorum. Blocks.
pub fn stop_impact(cluster: &Paths, servers: &[&Paths]) -> Result<StopImpact> {
    let mut ids = Vec::new();
    let mut members = Vec::new();
    for server in servers {
        if process::is_running(&server.run, "server")
            && let Some(identity) = Identity::load(&server.data)?
        {
            ids.push(identity.id);
            members.extend(identity.members.iter().map(|member| member.id));
        }
    }
    if ids.is_empty() {
        return Ok(StopImpact::KeepsQuorum);
    }
    // The only server must be stopped without a request, because it may hang.
    if members.iter().all(|member| ids.contains(member)) {
        return Ok(StopImpact::StopsAllVoters);
    }
    let health = executor::local_runtime()?.block_on(async {
        let asking = async { ask(&kubeconfig::client(cluster).await?).await };
        let answer = tokio::time::timeout(TIMEOUT, asking).await;
        answer.map_err(|_| anyhow!("no server answers"))?
    })?;
    Ok(health.stop_impact(&ids))
}
