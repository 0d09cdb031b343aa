//! `skiff volume status`, and the volumes' lines in `skiff status`.

use anyhow::{Context as _, Result};
use http::Request;
use jiff::Timestamp;
use serde::Serialize;
use serde_json::{Value, json};
use skiff_protocol::names::local_volume::NODE_LABEL;
use skiff_protocol::volume::Status;
use skiff_volume_plan::summary::{Problem, Summary, age};

use super::{
    claim::{Claim, collection},
    connection::Connection,
    restore::items,
};
use crate::{
    args::Format,
    output::{aligned, amount, printable, say},
};

/// A claim with the state of its volume.
#[derive(Serialize)]
pub struct Described {
    claim: String,
    volume: String,
    phase: String,
    #[serde(flatten)]
    summary: Summary,
}

impl Described {
    fn of_claim(claim: Claim) -> Self {
        Self {
            claim: claim.to_string(),
            volume: claim.text("/spec/volumeName").into(),
            phase: claim.text("/status/phase").into(),
            summary: Summary::of(&claim.status, &claim.to_string(), Timestamp::now()),
        }
    }

    fn of_volume(volume: &Value) -> Option<Self> {
        let (metadata, claim) = (&volume["metadata"], &volume["spec"]["claimRef"]);
        let annotations = serde_json::from_value(metadata["annotations"].clone()).ok()?;
        let status = Status::of_volume(metadata["labels"][NODE_LABEL].as_str()?, &annotations);
        let invalid = status.as_ref().err().map(|error| Problem {
            reason: "InvalidRecord",
            message: error.to_string(),
        });
        let claim = format!("{}/{}", claim["namespace"].as_str()?, claim["name"].as_str()?);
        let mut summary = Summary::of(&status.unwrap_or_default(), &claim, Timestamp::now());
        summary.problems.extend(invalid);
        Some(Self {
            claim,
            volume: metadata["name"].as_str()?.into(),
            phase: volume["status"]["phase"].as_str()?.into(),
            summary,
        })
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
            .map(|note| format!("{}: {note}", self.claim))
    }

    /// Returns a line for each copy that the volume does not use, unless a problem has named them.
    fn other_copies(&self) -> impl Iterator<Item = String> {
        let is_named = self
            .summary
            .problems
            .iter()
            .any(|problem| matches!(problem.reason, "VolumeDisputed" | "VolumeMissing"));
        let copies = self.summary.other_copies.iter().filter(move |_| !is_named);
        copies.map(|copy| format!("{}: keeps {}", self.claim, copy.description))
    }

    fn row(&self) -> [String; 6] {
        let (summary, now) = (&self.summary, Timestamp::now());
        let state = match &summary.activity {
            Some(activity) => format!("{:?}", activity.step),
            None if summary.is_snapshot => "Snapshot".into(),
            None => self.phase.clone(),
        };
        let standbys = summary.standbys.iter().map(|standby| match standby.time {
            Some(time) => format!("{} ({} old)", standby.node, age(time, now)),
            None => format!("{} (incomplete)", standby.node),
        });
        let cells = [
            Some(self.claim.clone()),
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
    let claims: Vec<_> = match given {
        Some(given) => vec![Described::of_claim(Claim::find(api, given).await?)],
        None => {
            let path = if all_namespaces {
                "/api/v1/persistentvolumeclaims".into()
            } else {
                collection(api.namespace())
            };
            let list = api.get(&path).await.context("list claims")?;
            items(&list["items"])
                .cloned()
                .map(Claim::new)
                .map(Described::of_claim)
                .collect()
        }
    };
    let single = claims.first().filter(|_| given.is_some());
    if format == Some(Format::Json) {
        say!("{:#}", single.map_or_else(|| json!(claims), |claim| json!(claim)));
        return Ok(());
    }
    let mut rows = vec![["CLAIM", "STATE", "NODE", "STANDBY", "LAST BACKUP", "LAST PAUSE"].map(String::from)];
    rows.extend(claims.iter().map(Described::row));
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

/// Returns the bound volumes that have notes. Reads PersistentVolumes, because a tenant can edit the status on a claim.
pub async fn noteworthy(client: &kube::Client) -> Result<Vec<Described>> {
    let request =
        Request::get(format!("/api/v1/persistentvolumes?labelSelector={NODE_LABEL}")).body(Vec::new())?;
    let list: Value = client.request(request).await.context("list PersistentVolumes")?;
    let mut volumes: Vec<_> = items(&list["items"]).filter_map(Described::of_volume).collect();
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
        assert_eq!(Described::of_claim(claim).row()[2], "a [2J   b");
    }
}
