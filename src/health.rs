//! The cluster's health for the commands: it is shown by `skiff status`, and asked before a server stops.

use std::time::Duration;

use anyhow::{Context as _, Result, anyhow, bail};
use hyper::Request;
use kube::Client;
use skiff_control::members::identity::Identity;
use skiff_health::{Group, Health, Reason, StopImpact, judge};

use crate::{
    executor, kubeconfig, members,
    output::{self, printable, say},
    paths::Paths,
    process,
};

/// The time for an answer, which exceeds a server's waits for its leader and for the other members.
const TIMEOUT: Duration = Duration::from_secs(15);

/// Fetches the health.
pub async fn ask(client: &Client) -> Result<Health> {
    let request = Request::get(skiff_health::PATH).body(Vec::new())?;
    match client.request(request).await {
        // A server of release 0.5.0 or earlier has only the list of members.
        Err(kube::Error::Api(status)) if status.code == 404 => {
            let list = members::ask(client).await?;
            let group: Group = serde_json::from_value(list).context("parse the list of members")?;
            Ok(judge(&group.into(), jiff::Timestamp::now()))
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

/// Asks for confirmation if stopping the servers in these directories would lose the quorum of the others, or
/// if that cannot be told. Starts no thread.
pub fn confirm_stop<'a>(cluster: &Paths, servers: impl IntoIterator<Item = &'a Paths>) -> Result<()> {
    let warning = match stop_impact(cluster, servers) {
        Ok(StopImpact::KeepsQuorum | StopImpact::StopsAllVoters | StopImpact::NoQuorum) => return Ok(()),
        Ok(StopImpact::LosesQuorum { working, voters }) => format!(
            "this loses the quorum: only {working} of {voters} servers would work, so the API would refuse \
             writes until enough of them are back"
        ),
        Err(error) => format!(
            "cannot tell whether this loses the quorum: {}",
            output::error_chain(&error)
        ),
    };
    eprintln!("skiff: warning: {warning}");
    output::confirm_change("Continue?")
}

fn stop_impact<'a>(cluster: &Paths, servers: impl IntoIterator<Item = &'a Paths>) -> Result<StopImpact> {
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
