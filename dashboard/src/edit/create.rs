//! Creates objects as `kubectl create` does, in the order of the text, and only when all have passed a dry
//! run. A repeated request creates nothing twice: the names for `generateName` follow from the dialog's ID,
//! and a receipt names each object that exists.

use std::time::Duration;

use http::Method;
use serde::Deserialize;
use serde_json::Value;
use sha2::{Digest as _, Sha256};
use tokio::time::Instant;

use super::{Change, Mode, digest, parse, secret, shown, to_yaml, write_url};
use crate::{
    api::{Api, Failure, JSON, Resource},
    object::Object as _,
};

const MAX_OBJECTS: usize = 200;
/// How long to wait for a new CustomResourceDefinition or other prerequisite to take effect.
const PREREQUISITE_TIMEOUT: Duration = Duration::from_secs(5);
/// The server cuts `generateName` to this length, and adds five characters.
const MAX_NAME_PREFIX: usize = 58;
const PREREQUISITE_POLL: Duration = Duration::from_millis(100);

#[derive(Deserialize)]
pub struct Creation {
    text: String,
    /// The namespace of the objects that name none.
    namespace: String,
    save: bool,
    /// A random text that is the same in all requests of one dialog.
    dialog: String,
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
        // Documents with `generateName` can be equal, so a digest also counts the earlier copies of its
        // document.
        let digests = Vec::from_iter(objects.iter().enumerate().map(|(index, object)| {
            let copies = objects[..index]
                .iter()
                .filter(|earlier| *earlier == object)
                .count();
            digest(&format!("{} {copies} {object}", self.dialog))
        }));
        let mut generated = Vec::new();
        for (object, digest) in objects.iter_mut().zip(&digests) {
            let prefix = object.text("metadata.generateName");
            let is_generated = object.name().is_empty() && !prefix.is_empty();
            if is_generated {
                let name = format!("{prefix:.MAX_NAME_PREFIX$}{}", name_suffix(digest));
                skiff_formats::json::set(object, "metadata.name", name);
            }
            generated.push(is_generated);
        }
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
            if self
                .exists(api, object, &digests[index], generated[index])
                .await?
            {
                change.is_saved = true;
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
                            receipt: created.receipt.map(|uid| format!("{}/{uid}", digests[index])),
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

    /// Returns whether an earlier request of this dialog has created the object, and it still exists.
    async fn exists(
        &self,
        api: &Api,
        object: &Value,
        digest: &str,
        has_generated_name: bool,
    ) -> Result<bool, Failure> {
        let uids = self
            .receipts
            .iter()
            .filter_map(|receipt| receipt.strip_prefix(digest)?.strip_prefix('/'));
        let uids = Vec::from_iter(uids);
        if object.name().is_empty() || (uids.is_empty() && !has_generated_name) {
            return Ok(false);
        }
        let read = async {
            let (resource, object) = resolve(api, object).await?;
            api.get(&resource.object(object.namespace(), object.name())).await
        };
        match read.await {
            Ok(live) => Ok(!live.is_deleting() && (has_generated_name || uids.contains(&live.uid()))),
            // If the object exists but may not be read, the dry run says that it exists.
            Err(Failure::NotFound(_) | Failure::Forbidden(_)) => Ok(false),
            Err(failure) => Err(failure),
        }
    }
}

/// Derives from a text the five characters that the server would choose at random.
pub fn name_suffix(seed: &str) -> String {
    const ALPHABET: &[u8] = b"bcdfghjklmnpqrstvwxz2456789";
    let bytes = Sha256::digest(seed);
    let characters = bytes
        .iter()
        .map(|byte| char::from(ALPHABET[usize::from(*byte) % ALPHABET.len()]));
    characters.take(5).collect()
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

/// Returns the resource of an object, and the object without a namespace if the resource has none.
async fn resolve(api: &Api, object: &Value) -> Result<(Resource, Value), Failure> {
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
    Ok((Resource::new(api_version, entry.text("name")), object))
}

/// Creates an object. The receipt of a saved one is its UID.
async fn create(api: &Api, object: &Value, mode: Mode) -> Result<Change, Failure> {
    let (resource, object) = resolve(api, object).await?;
    let path = resource.collection(object.namespace());
    let reply = api
        .send(Method::POST, &write_url(&path, mode), JSON, &object)
        .await?
        .checked()?;
    Ok(Change {
        after: to_yaml(&shown(&reply.body, &Value::Null)),
        warnings: reply.warnings,
        is_saved: mode == Mode::Save,
        receipt: (mode == Mode::Save).then(|| reply.body.uid().to_owned()),
        ..untried(&reply.body)
    })
}
