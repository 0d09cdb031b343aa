//! A claim as the commands see it: they write requests to the claim and follow its status, which takes no
//! rights on any other kind.

use std::{
    fmt,
    time::{Duration, Instant},
};

use anyhow::{Context as _, Result, bail, ensure};
use http::Method;
use jiff::Timestamp;
use serde_json::{Value, json};
use skiff_backup_repository::is_name;
use skiff_formats::json;
use skiff_protocol::names::local_volume::PROVISIONER;
use skiff_protocol::volume::{Action, Answer, Id, REQUEST, Request, STATUS, Status, encode};
use skiff_support::remedy;
use skiff_volume_plan::{
    inventory::{Inventory, Sight, State},
    summary::{STORAGE_PROVISIONER, advise},
};

use super::connection::{Connection, code};
use crate::progress::Steps;

/// How long the controller may take to react, including an election.
pub const CONTROLLER_TIMEOUT: Duration = Duration::from_secs(20);
const SURVEY_TIMEOUT: Duration = Duration::from_secs(180);
/// The most that one wait counts towards a timeout. A longer wait was an outage, in which the controller
/// could not react either.
const MAX_COUNTED_WAIT: Duration = Duration::from_secs(3);

/// One version of a claim. It displays as `NAMESPACE/NAME`.
pub struct Claim {
    pub object: Value,
    pub status: Status,
}

/// Returns the API path of a namespace's claims.
pub fn collection(namespace: &str) -> String {
    format!("/api/v1/namespaces/{namespace}/persistentvolumeclaims")
}

/// Returns the namespace and name for `NAME` or `NAMESPACE/NAME`.
pub fn split<'a>(api: &'a Connection, given: &'a str) -> Result<(&'a str, &'a str)> {
    let (namespace, name) = given.split_once('/').unwrap_or((api.namespace(), given));
    ensure!(
        is_name(namespace) && is_name(name),
        "{given:?} is not a claim's NAME or NAMESPACE/NAME"
    );
    ensure!(
        api.given_namespace.as_ref().is_none_or(|flag| flag == namespace),
        "{given} is not in the namespace that --namespace names"
    );
    Ok((namespace, name))
}

impl Claim {
    pub fn new(object: Value) -> Self {
        Self {
            status: skiff_volume_plan::summary::claim_status(&object),
            object,
        }
    }

    /// Reads the claim `NAME` or `NAMESPACE/NAME`.
    pub async fn find(api: &Connection, given: &str) -> Result<Self> {
        let (namespace, name) = split(api, given)?;
        let found = api.get(&format!("{}/{name}", collection(namespace))).await;
        found
            .map(Self::new)
            .with_context(|| format!("read claim {namespace}/{name}"))
    }

    /// Reads a claim that is bound to a volume of the built-in provisioner.
    pub async fn find_bound(api: &Connection, given: &str) -> Result<Self> {
        let claim = Self::find(api, given).await?;
        let volume = claim.text("spec.volumeName");
        ensure!(
            claim.text("metadata.deletionTimestamp").is_empty(),
            "claim {claim} is being deleted"
        );
        ensure!(
            claim.text("status.phase") != "Lost",
            "claim {claim} has lost its PersistentVolume {volume}"
        );
        ensure!(
            claim.is_bound(),
            "claim {claim} has no volume yet; it gets one with its first pod"
        );
        ensure!(
            claim.may_be_local(),
            "volume {volume} of claim {claim} was not provisioned by {PROVISIONER}, so skiff cannot move or copy it"
        );
        Ok(claim)
    }

    /// Whether the volume may be of the built-in provisioner. A claim that was bound to a retained volume
    /// names no provisioner, so the controller decides about it.
    pub fn may_be_local(&self) -> bool {
        let provisioner = self.annotation(STORAGE_PROVISIONER);
        self.text("spec.volumeName").starts_with("pvc-") && provisioner.is_none_or(|name| name == PROVISIONER)
    }

    /// Fails if the claim's status is invalid. [`Self::status`] is then empty, which shows nothing about the
    /// claim's copies.
    pub fn check_status(&self) -> Result<()> {
        if let Some(text) = self.annotation(STATUS) {
            serde_json::from_str::<Status>(text)
                .with_context(|| format!("the annotation {STATUS} of claim {self} is invalid"))?;
        }
        Ok(())
    }

    /// Fails with the verdict's advice if the records show that the claim's data cannot be used.
    pub fn check_data(&self) -> Result<()> {
        let inventory = Inventory::new(&self.status, Sight::Records);
        match advise(&inventory, &self.to_string(), Timestamp::now()) {
            Some(problem) if inventory.verdict().state != State::Unknown => {
                bail!("{self}: {}", problem.message)
            }
            _ => Ok(()),
        }
    }

    /// Returns the string at a dotted path, or an empty one.
    pub fn text(&self, path: &str) -> &str {
        json::text(&self.object, path)
    }

    pub fn namespace(&self) -> &str {
        self.text("metadata.namespace")
    }

    pub fn name(&self) -> &str {
        self.text("metadata.name")
    }

    pub fn uid(&self) -> &str {
        self.text("metadata.uid")
    }

    pub fn version(&self) -> &str {
        self.text("metadata.resourceVersion")
    }

    pub fn annotation(&self, key: &str) -> Option<&str> {
        self.object["metadata"]["annotations"][key].as_str()
    }

    pub fn is_bound(&self) -> bool {
        self.text("status.phase") == "Bound"
    }

    pub fn path(&self) -> String {
        format!("{}/{}", collection(self.namespace()), self.name())
    }

    /// Reads the claim again. Fails if it was deleted.
    pub async fn reload(&mut self, api: &Connection) -> Result<()> {
        match api.get(&self.path()).await.map(Self::new) {
            Ok(new) if new.uid() == self.uid() => *self = new,
            Err(error) if code(&error) != Some(404) => {
                return Err(error.context(format!("follow claim {self}")));
            }
            _ => bail!("claim {self} was deleted"),
        }
        Ok(())
    }

    /// Waits for the next version, or for two seconds. Returns the time that counts towards
    /// [`CONTROLLER_TIMEOUT`].
    pub async fn advance(&mut self, api: &Connection) -> Result<Duration> {
        let started = Instant::now();
        let claims = collection(self.namespace());
        let watch = format!(
            "{claims}?watch=true&fieldSelector=metadata.name%3D{}&resourceVersion={}",
            self.name(),
            self.version()
        );
        match api.first_change(&watch).await {
            Some(object) => *self = Self::new(object),
            None => self.reload(api).await?,
        }
        Ok(started.elapsed().min(MAX_COUNTED_WAIT))
    }

    /// Waits until the nodes have reported their copies after a restore. The controller limits that to two
    /// minutes.
    pub async fn await_survey(&mut self, api: &Connection) -> Result<()> {
        let mut steps = Steps::default();
        let mut waited = Duration::ZERO;
        // If a command has many claims, this one may have been read long ago.
        self.reload(api).await?;
        while self.status.is_surveying {
            ensure!(
                waited < SURVEY_TIMEOUT,
                "the nodes have not reported their copies; see {}",
                remedy!("status")
            );
            steps.show("waiting for the nodes to report their copies", (0, 0));
            waited += self.advance(api).await?;
        }
        Ok(())
    }

    /// Returns the message of the latest event with this reason, if the user may read events. Any failure
    /// gives `None`, because an event only explains a wait.
    pub async fn event(&self, api: &Connection, reason: &str, since: Timestamp) -> Option<String> {
        let fields = format!("reason%3D{reason},involvedObject.uid%3D{}", self.uid());
        let events = api
            .get(&format!(
                "/api/v1/namespaces/{}/events?fieldSelector={fields}",
                self.namespace()
            ))
            .await
            .ok()?;
        let events = events["items"].as_array()?.iter();
        let dated = events.filter_map(|event| {
            Some((
                event["lastTimestamp"].as_str()?.parse::<Timestamp>().ok()?,
                event["message"].as_str()?,
            ))
        });
        let (time, message) = dated.max()?;
        (time.as_second() >= since.as_second()).then(|| message.into())
    }

    /// Sends a request, and waits until the controller has accepted it. Fails with the controller's reason if
    /// it refuses.
    pub async fn request(&mut self, api: &Connection, action: Action) -> Result<Id> {
        let id = Id(rand::random());
        let request = encode(&Request {
            id,
            claim_uid: self.uid().into(),
            epoch: self.status.placement.epoch,
            action,
        });
        while self.annotation(REQUEST) != Some(&request) && !self.has_handled(id) {
            self.set_request(api, Some(&request)).await?;
        }
        let mut waited = Duration::ZERO;
        while !self.has_handled(id) {
            if waited < CONTROLLER_TIMEOUT {
                waited += self.advance(api).await?;
                continue;
            }
            ensure!(
                self.annotation(REQUEST) == Some(&request),
                "another request replaced this one; see {}",
                remedy!("volume status {self}")
            );
            // The request is withdrawn, or it would be carried out after an upgrade, when nobody expects it.
            let is_withdrawn = self.set_request(api, None).await?;
            ensure!(
                !is_withdrawn,
                "the cluster did not answer the request for {self}, so it was withdrawn; upgrade all servers to this release"
            );
        }
        match self.answer(id) {
            Some(answer) if !answer.is_success => bail!("{self}: {}", answer.message),
            _ => Ok(id),
        }
    }

    /// Returns the outcome of a request, unless the outcome of another request has replaced it.
    pub fn answer(&self, request: Id) -> Option<&Answer> {
        self.status
            .placement
            .answer
            .as_ref()
            .filter(|answer| answer.request == Some(request))
    }

    fn has_handled(&self, request: Id) -> bool {
        let placement = &self.status.placement;
        let is_running = placement
            .handover
            .as_ref()
            .is_some_and(|handover| handover.request == Some(request));
        placement.handled == Some(request) || is_running || self.answer(request).is_some()
    }

    /// Writes the annotation. If the claim has changed, reads it again instead and returns false.
    async fn set_request(&mut self, api: &Connection, request: Option<&str>) -> Result<bool> {
        let patch =
            json!({"metadata": {"resourceVersion": self.version(), "annotations": {REQUEST: request}}});
        match api.send(Method::PATCH, &self.path(), &patch).await {
            Err(error) if code(&error) == Some(409) => {
                self.reload(api).await?;
                Ok(false)
            }
            patched => {
                *self = Self::new(patched.with_context(|| format!("write the request to claim {self}"))?);
                Ok(true)
            }
        }
    }
}

impl fmt::Display for Claim {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(out, "{}/{}", self.namespace(), self.name())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_invalid_status_is_told_from_a_missing_one() {
        let claim = |annotations: Value| Claim::new(json!({"metadata": {"annotations": annotations}}));
        claim(json!({})).check_status().unwrap();
        claim(json!({STATUS: "{}"})).check_status().unwrap();
        claim(json!({STATUS: "{"})).check_status().unwrap_err();
    }
}
