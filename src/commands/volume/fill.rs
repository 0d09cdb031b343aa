//! Creates a claim that starts with content, and waits for that content.

use std::time::Duration;

use anyhow::{Context as _, Result, bail, ensure};
use http::Method;
use jiff::Timestamp;
use serde_json::{Value, json};
use skiff_protocol::volume::{Id, STATUS, Task};
use skiff_support::remedy;
use skiff_volume_plan::summary::{Activity, failures, left_out};

use super::{
    claim::{CONTROLLER_TIMEOUT, Claim, collection},
    connection::{Connection, code},
    interruptible,
};
use crate::{
    output::{error_chain, printable},
    progress::Steps,
};

/// Annotation by which a command recognizes its claim after a lost response.
const CREATION_ID: &str = "skiff.dev/creation-id";

/// Returns the spec of a claim with the access modes and size of another. [`super::class`] chooses its class.
pub fn spec_like(source: &Claim) -> Value {
    let spec = &source.object["spec"];
    let size = source
        .object
        .pointer("/status/capacity")
        .unwrap_or(&spec["resources"]["requests"]);
    json!({"accessModes": spec["accessModes"], "resources": {"requests": size}})
}

/// Creates a claim. Fails if one of that name exists.
pub async fn create(
    api: &Connection,
    namespace: &str,
    name: &str,
    mut annotations: Value,
    spec: Value,
) -> Result<Claim> {
    let id = Id(rand::random()).to_string();
    annotations[CREATION_ID] = json!(id);
    let claim = json!({"apiVersion": "v1", "kind": "PersistentVolumeClaim",
        "metadata": {"name": name, "annotations": annotations}, "spec": spec});
    match api.send(Method::POST, &collection(namespace), &claim).await {
        Err(error) if code(&error) == Some(409) => {
            let found = Claim::find(api, &format!("{namespace}/{name}")).await?;
            ensure!(
                found.annotation(CREATION_ID) == Some(&id),
                "claim {found} already exists; choose another name"
            );
            Ok(found)
        }
        created => created
            .map(Claim::new)
            .with_context(|| format!("create claim {namespace}/{name}")),
    }
}

/// Waits until a claim that [`create`] returned is filled. If it cannot be, deletes it and fails with the
/// reason.
pub async fn complete(api: &Connection, claim: &mut Claim) -> Result<()> {
    let note = format!(
        "the copy goes on: see {}, or delete that claim",
        remedy!("volume status {claim}")
    );
    interruptible(&note, async {
        while let Some(reason) = wait(api, claim).await? {
            // The preconditions limit the deletion to the version that was seen to be empty.
            let options = json!({"preconditions": {"uid": claim.uid(), "resourceVersion": claim.version()}});
            match api.send(Method::DELETE, &claim.path(), &options).await {
                Err(error) if code(&error) == Some(409) => claim.reload(api).await?,
                Err(error) if code(&error) != Some(404) => {
                    bail!(
                        "cannot fill {claim}: {reason}; the empty claim remains: {}",
                        error_chain(&error)
                    )
                }
                _ => bail!("cannot fill {claim}, so it was removed: {reason}"),
            }
        }
        if let Some(problem) = left_out(&claim.status) {
            eprintln!("skiff: warning: {}", printable(&problem.message));
        }
        Ok(())
    })
    .await
}

/// Shows the progress of a fill. Returns `None` when it is complete, or the reason why the claim stays empty.
pub async fn wait(api: &Connection, claim: &mut Claim) -> Result<Option<String>> {
    let mut steps = Steps::default();
    let mut waited = Duration::ZERO;
    while claim.annotation(STATUS).is_none() {
        let refusal = claim.event(api, "ProvisioningFailed", Timestamp::MIN).await;
        if waited > CONTROLLER_TIMEOUT {
            ensure!(
                !claim.is_bound(),
                "{claim} got a volume without the content; upgrade all servers to this release"
            );
            let unknown = "it got no volume; check that all servers and the node run this release";
            return Ok(Some(
                refusal.map_or(unknown.into(), |refusal| format!("{unknown}: {refusal}")),
            ));
        }
        if let Some(refusal) = refusal {
            steps.warn(&refusal);
        }
        waited += claim.advance(api).await?;
    }
    while claim.status.placement.fill.is_some() || !claim.is_bound() {
        match failures(&claim.status, Task::Fill).next() {
            Some(failure) if failure.is_permanent => return Ok(Some(failure.message.clone())),
            Some(failure) => steps.warn(&failure.message),
            None if waited > CONTROLLER_TIMEOUT
                && !claim.status.reports.contains_key(&claim.status.owner) =>
            {
                steps.warn(&format!(
                    "node {} has not begun; it may be down or busy",
                    claim.status.owner
                ));
            }
            None => {}
        }
        if let Some(activity) = Activity::from_status(&claim.status) {
            steps.show(&activity.to_string(), (activity.bytes, activity.total_bytes));
        }
        waited += claim.advance(api).await?;
    }
    Ok(None)
}
