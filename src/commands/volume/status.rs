//! `skiff volume status`, and the volumes' lines in `skiff status`.

use anyhow::{Context as _, Result};
use futures::{StreamExt as _, stream};
use http::Request;
use jiff::Timestamp;
use serde::Serialize;
use serde_json::{Value, json};
use skiff_formats::json;
use skiff_objects::Conditions;
use skiff_protocol::names::local_volume::NODE_LABEL;
use skiff_protocol::volume::{Relative, Status};
use skiff_resources::local_volume::is_local;
use skiff_volume_plan::{
    inventory::{Inventory, Sight, State},
    summary::{Problem, Summary, age, describe_relative, state_of},
};

use super::{
    claim::{Claim, collection},
    connection::{Connection, code},
    sources,
};
use crate::{
    args::Format,
    output::{aligned, amount, error_chain, printable, say},
};

/// The most claims whose backups are listed at once.
const PARALLEL_LISTINGS: usize = 32;

/// A claim with the state of its volume, or a volume that has no claim.
#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
pub struct VolumeDescription {
    /// `NAMESPACE/NAME`; empty for a volume without a claim.
    claim: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    former_claim: Option<String>,
    volume: String,
    phase: String,
    #[serde(flatten)]
    summary: Summary,
}

impl VolumeDescription {
    fn from_claim(claim: &Claim, sight: Sight<'_>) -> Self {
        let inventory = Inventory::new(&claim.status, sight);
        Self {
            claim: claim.to_string(),
            former_claim: None,
            volume: claim.text("spec.volumeName").into(),
            phase: claim.text("status.phase").into(),
            summary: Summary::new(&inventory, &claim.to_string(), Timestamp::now()),
        }
    }

    /// Describes a claim, and lists its backups if the owner cannot report them.
    async fn with_backups(api: &Connection, claim: Claim) -> Self {
        if !claim.status.down.contains(&claim.status.owner) {
            return Self::from_claim(&claim, Sight::Records);
        }
        let backups = sources::list_backups(api, &claim, sources::SHORT_LISTING).await;
        Self::from_claim(&claim, Sight::Listing(&backups))
    }

    /// Describes a PersistentVolume, if it is of the built-in provisioner. `nodes` is the list of all Nodes.
    fn from_volume(volume: &Value, nodes: &Value) -> Option<Self> {
        let metadata = &volume["metadata"];
        if !is_local(volume) {
            return None;
        }
        // A volume without annotations is not of the built-in provisioner.
        let annotations = serde_json::from_value(metadata["annotations"].clone()).ok()?;
        let status = Status::from_annotations(metadata["labels"][NODE_LABEL].as_str()?, &annotations);
        let invalid = status.as_ref().err().map(|error| Problem {
            reason: "InvalidRecord",
            message: error.to_string(),
        });
        let mut status = status.unwrap_or_default();
        if invalid.is_none() {
            let node = |name: &str| {
                json::list(nodes, "items")
                    .iter()
                    .find(|node| node["metadata"]["name"] == name)
            };
            status.note_nodes(|name| node(name).map(Conditions::is_ready));
        }
        let reference = &volume["spec"]["claimRef"];
        let names = reference["namespace"].as_str().zip(reference["name"].as_str());
        let claim = names.map(|(namespace, name)| format!("{namespace}/{name}"));
        let inventory = Inventory::new(&status, Sight::Records);
        let mut summary = Summary::new(&inventory, claim.as_deref().unwrap_or_default(), Timestamp::now());
        summary.problems.extend(invalid);
        let phase = volume["status"]["phase"].as_str()?;
        let (claim, former_claim) = if matches!(phase, "Bound" | "Pending") {
            (claim, None)
        } else {
            // The remedies are commands for a claim, so only the state is told.
            summary.is_advised = false;
            summary.problems = Vec::from_iter(state_of(&inventory, &inventory.verdict()));
            (None, claim)
        };
        Some(Self {
            claim: claim.unwrap_or_default(),
            former_claim,
            volume: metadata["name"].as_str()?.into(),
            phase: phase.into(),
            summary,
        })
    }

    fn name(&self) -> &str {
        if self.claim.is_empty() {
            &self.volume
        } else {
            &self.claim
        }
    }

    /// Returns a line for the work in progress, and one for each problem.
    pub fn notes(&self) -> impl Iterator<Item = String> {
        let activity = self
            .summary
            .activity
            .iter()
            .map(|activity| match activity.total_bytes {
                0 => activity.to_string(),
                total => format!("{activity}, {} of {}", amount(activity.bytes), amount(total)),
            });
        let problems = self
            .summary
            .problems
            .iter()
            .map(|problem| problem.message.clone());
        activity
            .chain(problems)
            .map(|note| format!("{}: {note}", self.name()))
    }

    /// Returns a line for each copy that the volume does not use, unless a problem has named them.
    fn other_copies(&self) -> impl Iterator<Item = String> {
        let copies: &[_] = if self.summary.is_advised {
            &[]
        } else {
            &self.summary.other_copies
        };
        let copies = copies.iter().map(|copy| format!("keeps {}", copy.description));
        let earlier = self
            .summary
            .relatives
            .iter()
            .filter(|it| matches!(it, Relative::Volume { .. }));
        let earlier =
            earlier.map(|volume| format!("there is also {}", describe_relative(volume, &self.claim)));
        let former = self
            .former_claim
            .iter()
            .map(|claim| format!("has no claim; it belonged to {claim}"));
        former
            .chain(copies)
            .chain(earlier)
            .map(|note| format!("{}: {note}", self.name()))
    }

    fn row(&self) -> [String; 6] {
        let summary = &self.summary;
        let now = Timestamp::now();
        let state = match &summary.activity {
            Some(activity) => format!("{:?}", activity.step),
            None if summary.verdict == Some(State::Lost) => "Lost".into(),
            None if self.claim.is_empty() => "Retained".into(),
            None if summary.is_snapshot => "Snapshot".into(),
            None => self.phase.clone(),
        };
        let standbys = summary.standbys.iter().map(|standby| match standby.time {
            Some(time) => format!("{} ({} old)", standby.node, age(time, now)),
            None => format!("{} (incomplete)", standby.node),
        });
        let cells = [
            Some(self.name().into()),
            Some(state),
            summary.node.clone(),
            standbys.reduce(|first, next| format!("{first}, {next}")),
            summary
                .last_backup
                .as_ref()
                .map(|backup| format!("{} ago", age(backup.time, now))),
            summary.pause_millis.map(|millis| format!("{millis} ms")),
        ];
        cells.map(|cell| printable(cell.as_deref().unwrap_or("-")))
    }
}

/// Prints one claim, or those of one or all namespaces.
pub async fn run(
    api: &Connection,
    given: Option<&str>,
    all_namespaces: bool,
    format: Option<Format>,
) -> Result<()> {
    let claims = match given {
        Some(given) => vec![Claim::find(api, given).await?],
        None => {
            let path = if all_namespaces {
                "/api/v1/persistentvolumeclaims".into()
            } else {
                collection(api.namespace())
            };
            let list = api.get(&path).await.context("list claims")?;
            json::list(&list, "items")
                .iter()
                .cloned()
                .map(Claim::new)
                .collect()
        }
    };
    let described = stream::iter(claims).map(|claim| VolumeDescription::with_backups(api, claim));
    let mut claims: Vec<_> = described.buffered(PARALLEL_LISTINGS).collect().await;
    if all_namespaces {
        match volumes(api.client()).await {
            Ok(volumes) => claims.extend(volumes.into_iter().filter(|volume| volume.claim.is_empty())),
            Err(error) if code(&error) == Some(403) => {
                eprintln!(
                    "skiff: warning: volumes without a claim are left out: {}",
                    error_chain(&error)
                );
            }
            Err(error) => return Err(error),
        }
    }
    let single = given.and(claims.first());
    if format == Some(Format::Json) {
        say!("{:#}", single.map_or_else(|| json!(claims), |claim| json!(claim)));
        return Ok(());
    }
    let mut rows = vec![["CLAIM", "STATE", "NODE", "STANDBY", "LAST BACKUP", "LAST PAUSE"].map(String::from)];
    rows.extend(claims.iter().map(VolumeDescription::row));
    aligned(&rows).iter().for_each(|line| say!("{line}"));
    let outcome = single.and_then(|claim| claim.summary.last_outcome.as_ref());
    let taken = single.and_then(|claim| claim.summary.snapshot_time);
    let verified = single.and_then(|claim| claim.summary.last_verified.as_ref());
    let notes = claims
        .iter()
        .flat_map(|claim| claim.notes().chain(claim.other_copies()))
        .chain(verified.map(|backup| {
            format!(
                "backup {:.8} was verified {} ago",
                backup.id,
                age(backup.time, Timestamp::now())
            )
        }))
        .chain(taken.map(|time| format!("taken at {time:.3}")))
        .chain(outcome.map(|text| format!("last outcome: {text}")));
    for (index, note) in notes.enumerate() {
        say!("{}{}", if index == 0 { "\n" } else { "" }, printable(&note));
    }
    Ok(())
}

/// Describes the volumes of the built-in provisioner that are not being deleted.
async fn volumes(client: &kube::Client) -> Result<Vec<VolumeDescription>> {
    let list = async |path: &str| {
        anyhow::Ok(
            client
                .request::<Value>(Request::get(path).body(Vec::new())?)
                .await?,
        )
    };
    let volumes = list(&format!("/api/v1/persistentvolumes?labelSelector={NODE_LABEL}")).await;
    let volumes = volumes.context("list PersistentVolumes")?;
    if json::list(&volumes, "items").is_empty() {
        return Ok(Vec::new());
    }
    let nodes = list("/api/v1/nodes").await.context("list Nodes")?;
    let live = json::list(&volumes, "items").iter().filter(|volume| {
        volume["metadata"]["deletionTimestamp"].is_null() || volume["status"]["phase"] == "Bound"
    });
    Ok(live
        .filter_map(|volume| VolumeDescription::from_volume(volume, &nodes))
        .collect())
}

/// Returns the bound volumes that have notes. Reads PersistentVolumes, which also have the records that no
/// claim shows.
pub async fn noteworthy(client: &kube::Client) -> Result<Vec<VolumeDescription>> {
    let mut volumes = volumes(client).await?;
    volumes.retain(|volume| volume.phase == "Bound" && volume.notes().next().is_some());
    volumes.sort_by(|a, b| a.claim.cmp(&b.claim));
    Ok(volumes)
}

#[cfg(test)]
mod tests {
    use skiff_protocol::volume::STATUS;

    use super::*;

    #[test]
    fn a_forged_status_cannot_control_the_terminal() {
        let status = json!({"owner": "a\x1b[2J\n\u{9b}\u{202e}b"}).to_string();
        let claim = Claim::new(json!({"metadata": {"annotations": {STATUS: status}}}));
        assert_eq!(
            VolumeDescription::from_claim(&claim, Sight::Records).row()[2],
            "a [2J   b"
        );
    }
}
