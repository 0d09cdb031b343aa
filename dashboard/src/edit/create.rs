//! Creates objects as `kubectl create` does, in the order of the text, and only when all have passed a dry
//! run.

use std::time::Duration;

use http::Method;
use serde::Deserialize;
use serde_json::Value;
use tokio::time::Instant;

use super::{Change, Mode, digest, parse, secret, shown, to_yaml, write_url};
use crate::{
    api::{Api, Failure, JSON, Resource},
    object::Object as _,
};

const MAX_OBJECTS: usize = 200;
/// How long to wait for a new CustomResourceDefinition or other prerequisite to take effect.
const PREREQUISITE_TIMEOUT: Duration = Duration::from_secs(5);
const PREREQUISITE_POLL: Duration = Duration::from_millis(100);

#[derive(Deserialize)]
pub struct Creation {
    text: String,
    /// The namespace of the objects that name none.
    namespace: String,
    save: bool,
    receipts: Vec<String>,
}

impl Creation {
    pub async fn apply(&self, api: &Api) -> Result<Vec<Change>, Failure> {
        let mut objects = parse(&self.text)?;
        if objects.len() > MAX_OBJECTS {
            return Err(Failure::Refused(format!(
                "the text has more than {MAX_OBJECTS} objects; use kubectl"
            )));
        }
        let mut changes = Vec::<Change>::new();
        for object in &mut objects {
            secret::unmask(object, &Value::Null)?;
            skiff_formats::json::remove(object, "metadata.resourceVersion");
            if object.namespace().is_empty() {
                skiff_formats::json::set(object, "metadata.namespace", &*self.namespace);
            }
        }
        // Documents with `generateName` can be equal, so a receipt also counts the earlier copies of its
        // document.
        let receipt = |index: usize| {
            let copies = objects[..index]
                .iter()
                .filter(|earlier| **earlier == objects[index]);
            digest(&format!("{} {}", copies.count(), objects[index]))
        };
        let prerequisite = |index: usize| {
            objects[..index]
                .iter()
                .find(|earlier| needs(&objects[index], earlier))
        };
        for (index, object) in objects.iter().enumerate() {
            let is_same = |other: &Value| {
                ["apiVersion", "kind"]
                    .iter()
                    .all(|field| other[field] == object[field])
                    && other.key() == object.key()
            };
            let mut change = untried(object);
            if self.receipts.contains(&receipt(index)) {
                change.is_saved = true;
                change.receipt = Some(receipt(index));
            } else if !object.name().is_empty() && objects[..index].iter().any(is_same) {
                change.failure = Some(Failure::Refused("the text has this object twice".into()));
            } else {
                match (create(api, object, Mode::DryRun).await, prerequisite(index)) {
                    (Ok(checked), _) => change = checked,
                    (Err(failure @ (Failure::NotFound(_) | Failure::Forbidden(_))), Some(earlier)) => {
                        change.warnings.push(format!(
                            "Not checked before {} exists: {failure}",
                            untried(earlier).title
                        ));
                    }
                    (Err(failure), _) => change.failure = Some(failure),
                }
            }
            changes.push(change);
        }
        if !self.save || changes.iter().any(|change| change.failure.is_some()) {
            return Ok(changes);
        }
        for (index, change) in changes
            .iter_mut()
            .enumerate()
            .filter(|(_, change)| !change.is_saved)
        {
            let deadline = Instant::now() + PREREQUISITE_TIMEOUT;
            *change = loop {
                match create(api, &objects[index], Mode::Save).await {
                    Ok(created) => {
                        break Change {
                            receipt: Some(receipt(index)),
                            ..created
                        };
                    }
                    Err(Failure::NotFound(_) | Failure::Forbidden(_))
                        if prerequisite(index).is_some() && Instant::now() < deadline =>
                    {
                        tokio::time::sleep(PREREQUISITE_POLL).await;
                    }
                    Err(failure) => {
                        break Change {
                            failure: Some(failure),
                            ..untried(&objects[index])
                        };
                    }
                }
            };
            if !change.is_saved {
                break;
            }
        }
        Ok(changes)
    }
}

fn untried(object: &Value) -> Change {
    Change {
        title: format!("{} {}", object.text("kind"), object.name()),
        ..Change::default()
    }
}

/// Returns whether the server may refuse `object` until `earlier` exists.
fn needs(object: &Value, earlier: &Value) -> bool {
    let reference = match earlier.text("kind") {
        "CustomResourceDefinition" => return object["kind"] == *earlier.at("spec.names.kind"),
        "Namespace" => "metadata.namespace",
        "ServiceAccount" => "spec.serviceAccountName",
        "PriorityClass" => "spec.priorityClassName",
        "RuntimeClass" => "spec.runtimeClassName",
        "Role" | "ClusterRole" => "roleRef.name",
        _ => return false,
    };
    object.at(reference) == earlier.name()
}

async fn create(api: &Api, object: &Value, mode: Mode) -> Result<Change, Failure> {
    let api_version = object.text("apiVersion");
    let kind = object.text("kind");
    let discovery = match api.get(&Resource::new(api_version, "").discovery()).await {
        Err(Failure::NotFound(_)) => Value::Null,
        other => other?,
    };
    let is_kind = |entry: &&Value| entry["kind"] == kind && !entry.text("name").contains('/');
    let entry = discovery.items("resources").iter().find(is_kind);
    let entry = entry
        .ok_or_else(|| Failure::NotFound(format!("the cluster has no kind {kind:?} in {api_version:?}")))?;
    let mut object = object.clone();
    if !entry.is("namespaced") {
        skiff_formats::json::remove(&mut object, "metadata.namespace");
    }
    let path = Resource::new(api_version, entry.text("name")).collection(object.namespace());
    let reply = api
        .send(Method::POST, &write_url(&path, mode), JSON, &object)
        .await?
        .checked()?;
    Ok(Change {
        after: to_yaml(&shown(&reply.body)),
        warnings: reply.warnings,
        is_saved: mode == Mode::Save,
        ..untried(&reply.body)
    })
}
