//! Sends the operations of an upgrade to the daemons, and waits for their effects. Servers restart meanwhile,
//! so each request is repeated until its deadline.

use std::time::{Duration, SystemTime};

use anyhow::{Context as _, Result, anyhow, bail, ensure};
use futures::{StreamExt as _, TryStreamExt as _, stream};
use http::Request;
use k8s_openapi::api::core::v1::Node;
use kube::{Api, Client};
use skiff_control::administration::UPGRADE_PATH;
use tokio::time::{Instant, sleep, sleep_until, timeout};

use super::{
    package::Binary,
    plan::{self, Step, Target},
};
use crate::{
    health,
    node::readiness,
    output::{error_chain, printable},
    progress,
    upgrade::protocol::{Operation, Restart, SILENCE_TIMEOUT, Status},
};

/// The number of daemons that are asked at once.
pub const CONCURRENCY: usize = 16;
/// A part fits into a request, and into a server's time limits on a slow link.
const PART_BYTES: usize = 1 << 20;
const CONCURRENT_PARTS: usize = 4;
/// It exceeds the time for which a server waits for a node.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(40);
/// The times in a Node have whole seconds.
const REPORT_RESOLUTION: Duration = Duration::from_secs(1);
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// The interval at which the programs are looked at while their owners install them.
const PROGRAM_INTERVAL: Duration = Duration::from_secs(1);

#[derive(Debug, thiserror::Error)]
pub enum RequestError {
    #[error("it runs a release without `skiff upgrade`")]
    EarlierRelease,
    /// The daemon or the API server has refused, and would do so again.
    #[error("{0}")]
    Refused(String),
    /// The request may not have arrived.
    #[error("{0}")]
    Unanswered(String),
}

#[derive(Clone)]
pub struct Remote {
    pub client: Client,
    /// The limit on each wait.
    pub timeout: Duration,
}

impl Remote {
    /// Sends an operation once.
    async fn send(
        &self,
        target: &Target,
        operation: Operation,
        body: Vec<u8>,
    ) -> Result<Status, RequestError> {
        let path = match target {
            Target::Server { id, .. } => format!("{UPGRADE_PATH}/servers/{id}/{operation}"),
            Target::Node { name, .. } => format!("{UPGRADE_PATH}/nodes/{name}/{operation}"),
        };
        let request = Request::post(path).body(body);
        let request = request.map_err(|error| RequestError::Refused(error.to_string()))?;
        match timeout(REQUEST_TIMEOUT, self.client.request(request)).await {
            Ok(Ok(status)) => Ok(status),
            Ok(Err(kube::Error::Api(status))) => Err(match status.code {
                404 => RequestError::EarlierRelease,
                401 | 403 | 409 => RequestError::Refused(printable(&status.message)),
                _ => RequestError::Unanswered(printable(&status.message)),
            }),
            Ok(Err(error)) => Err(RequestError::Unanswered(printable(&error_chain(&error.into())))),
            Err(late) => Err(RequestError::Unanswered(late.to_string())),
        }
    }

    /// Sends an operation until it is answered, or `limit` has passed.
    pub async fn ask(
        &self,
        target: &Target,
        operation: Operation,
        body: &[u8],
        limit: Duration,
    ) -> Result<Status, RequestError> {
        let deadline = Instant::now() + limit;
        loop {
            match self.send(target, operation, body.to_vec()).await {
                Err(RequestError::Unanswered(_)) if Instant::now() < deadline => sleep(POLL_INTERVAL).await,
                answer => return answer,
            }
        }
    }

    /// Asks for a daemon's status until it serves, or `limit` has passed.
    pub async fn ready_status(&self, target: &Target, limit: Duration) -> Result<Status, RequestError> {
        let deadline = Instant::now() + limit;
        loop {
            let left = deadline.saturating_duration_since(Instant::now());
            let status = self.ask(target, Operation::Status, &[], left).await?;
            if status.is_ready && !status.is_restarting {
                return Ok(status);
            }
            if left.is_zero() {
                return Err(RequestError::Unanswered("it is starting or stopping".into()));
            }
            sleep(POLL_INTERVAL).await;
        }
    }

    /// Waits until every server works, and returns the health.
    pub async fn wait_for_health(&self, limit: Duration) -> Result<skiff_health::Health> {
        let deadline = Instant::now() + limit;
        loop {
            let error = match timeout(REQUEST_TIMEOUT, health::ask(&self.client)).await {
                Ok(Ok(health)) => match plan::objection(&health) {
                    Some(objection) => anyhow!(objection),
                    None => return Ok(health),
                },
                Ok(Err(error)) if is_denial(&error) => return Err(error),
                Ok(Err(error)) => error,
                Err(_) => anyhow!("no server answers"),
            };
            if Instant::now() > deadline {
                return Err(error.context("an upgrade needs every server"));
            }
            sleep(POLL_INTERVAL).await;
        }
    }

    /// Keeps the packages' scripts from restarting a daemon, until it runs the new binary. The first request
    /// is answered when this returns, and a task repeats it.
    pub async fn hold(&self, step: &Step) -> Result<()> {
        let held = self.ask(&step.target, Operation::Hold, &[], self.timeout).await;
        held.with_context(|| step.target.to_string())?;
        let remote = self.clone();
        let step = step.clone();
        tokio::spawn(async move {
            loop {
                sleep(SILENCE_TIMEOUT / 6).await;
                let status = remote.send(&step.target, Operation::Status, Vec::new()).await;
                if status.is_ok_and(|status| status.running == step.digest) {
                    return;
                }
                // Several requests may fail before the hold ends.
                let _ = remote.send(&step.target, Operation::Hold, Vec::new()).await;
            }
        });
        Ok(())
    }

    /// Waits until a daemon's program is the new binary.
    pub async fn wait_for_program(&self, step: &Step) -> Result<()> {
        let deadline = Instant::now() + self.timeout;
        let mut seen = step.status.installed.clone();
        loop {
            let status = self
                .ask(&step.target, Operation::Status, &[], self.timeout)
                .await?;
            if status.installed.as_ref() == Some(&step.digest) || status.running == step.digest {
                return Ok(());
            }
            if status.installed.is_some() && status.installed != seen {
                eprintln!(
                    "skiff: warning: {} now has another binary than the one that you have named",
                    step.target
                );
                seen = status.installed;
            }
            if Instant::now() > deadline {
                bail!(
                    "{} was not replaced within {:?}",
                    printable(&status.program),
                    self.timeout
                );
            }
            sleep(PROGRAM_INTERVAL).await;
        }
    }

    /// Brings a daemon to the new binary, and returns its status once it serves.
    pub async fn upgrade(&self, step: &Step, binary: &Binary, may_lose_quorum: bool) -> Result<Status> {
        let target = &step.target;
        self.wait_for_health(self.timeout).await?;
        let last_report = self.last_report(target).await?;
        let asked = Instant::now();
        // A server and an agent share their program, so an earlier step may have installed it.
        let before = self.ask(target, Operation::Status, &[], self.timeout).await?;
        let is_outdated = before.running != step.digest;
        if is_outdated && before.installed.as_ref() != Some(&step.digest) {
            self.upload(target, before.instance, binary).await?;
        }
        if last_report.is_some() {
            sleep_until(asked + REPORT_RESOLUTION).await;
        }
        let restart = Restart {
            digest: step.digest.clone(),
            size: binary.bytes.len() as u64,
            may_lose_quorum,
        };
        let status = self.restart(target, before.instance, &restart).await?;
        if let (Target::Node { name, .. }, Some(time)) = (target, last_report) {
            // Another command may have upgraded the agent, and the report may be the new one's.
            let since = is_outdated.then_some(time + REPORT_RESOLUTION);
            let ready = readiness::wait_for_node(self.client.clone(), name, since, self.timeout).await;
            ready.map_err(|error| anyhow!(printable(&error_chain(&error))))?;
        }
        Ok(status)
    }

    /// Returns the time of the last report of a node that is ready, by the node's own clock. The new agent
    /// must make a later one.
    async fn last_report(&self, target: &Target) -> Result<Option<SystemTime>> {
        let Target::Node { name, .. } = target else {
            return Ok(None);
        };
        let deadline = Instant::now() + self.timeout;
        let node = loop {
            match Api::<Node>::all(self.client.clone()).get(name).await {
                Ok(node) => break node,
                Err(kube::Error::Api(status)) if matches!(status.code, 401 | 403 | 404) => {
                    bail!(printable(&status.message))
                }
                Err(_) if Instant::now() < deadline => sleep(POLL_INTERVAL).await,
                Err(error) => return Err(error).context("read its Node"),
            }
        };
        Ok(readiness::last_heartbeat(&node))
    }

    async fn upload(&self, target: &Target, instance: u32, binary: &Binary) -> Result<()> {
        let write = |(number, part): (usize, _)| async move {
            let offset = (number * PART_BYTES) as u64;
            let status = self
                .ask(target, Operation::Write { offset }, part, self.timeout)
                .await?;
            ensure!(
                status.instance == instance,
                "it has restarted while the binary was being sent"
            );
            Ok(part.len() as u64)
        };
        let parts = stream::iter(binary.bytes.chunks(PART_BYTES).enumerate());
        let mut written = parts.map(write).buffer_unordered(CONCURRENT_PARTS);
        let mut steps = progress::Steps::default();
        let mut sent = 0;
        while let Some(length) = written.try_next().await? {
            sent += length;
            steps.show(&format!("sending to {target}"), (sent, binary.bytes.len() as u64));
        }
        Ok(())
    }

    /// Asks the daemon with this instance number to restart, and waits for its successor.
    async fn restart(&self, target: &Target, instance: u32, request: &Restart) -> Result<Status> {
        let body = serde_json::to_vec(request)?;
        let deadline = Instant::now() + self.timeout;
        let log = if target.is_server() {
            "the server's log"
        } else {
            "the agent's log"
        };
        loop {
            let left = deadline.saturating_duration_since(Instant::now());
            let status = self.ask(target, Operation::Status, &[], left).await;
            let status = status.with_context(|| format!("it has not come back; see {log} on its machine"))?;
            if status.running == request.digest {
                if status.is_ready {
                    return Ok(status);
                }
            } else if status.instance != instance {
                bail!("it has come back with its previous binary; {log} on its machine says why");
            } else if !status.is_restarting {
                match self.send(target, Operation::Restart, body.clone()).await {
                    // The daemon may end before its answer has left, so only its status tells.
                    Ok(_) | Err(RequestError::Unanswered(_)) => {}
                    Err(error) => return Err(error.into()),
                }
            }
            if left.is_zero() {
                bail!(
                    "it is not ready after {:?}; see {log} on its machine",
                    self.timeout
                );
            }
            sleep(POLL_INTERVAL).await;
        }
    }
}

fn is_denial(error: &anyhow::Error) -> bool {
    matches!(error.downcast_ref(), Some(kube::Error::Api(status)) if matches!(status.code, 401 | 403))
}
