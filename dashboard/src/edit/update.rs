//! Edits one object. The edit is merged into the current version, and written on condition that this version
//! is still current.

use http::{Method, StatusCode};
use serde::Deserialize;

use super::{Change, Mode, digest, merge, parse, secret, shown, to_yaml, without_server_fields, write_url};
use crate::{
    api::{Api, Failure, MERGE_PATCH},
    object::Object as _,
};

/// The limit on attempts to save. An attempt fails if a controller writes the status between the read and the
/// write.
const MAX_ATTEMPTS: usize = 10;

#[derive(Deserialize)]
pub struct Edit {
    /// The text with which the editor was opened.
    base: String,
    text: String,
    save: bool,
    receipts: Vec<String>,
}

/// Returns the text to edit.
pub async fn open(api: &Api, path: &str, uid: &str) -> Result<String, Failure> {
    let live = api.get_same(path, uid).await?;
    Ok(to_yaml(&shown(&live, &live)))
}

impl Edit {
    /// Saves the edit if `save` is set and the user has seen its conflicts. Otherwise makes a dry run.
    pub async fn apply(&self, api: &Api, path: &str, uid: &str) -> Result<Change, Failure> {
        let (Ok([base]), Ok([ours])) = (
            <[_; 1]>::try_from(parse(&self.base)?),
            <[_; 1]>::try_from(parse(&self.text)?),
        ) else {
            return Err(Failure::Refused(
                "the text has several objects; use Create for new ones".into(),
            ));
        };
        for field in ["apiVersion", "kind", "metadata.name", "metadata.namespace"] {
            if ours.at(field) != base.at(field) {
                return Err(Failure::Refused(format!(
                    "{field} must stay {}; use Create for a new object",
                    base.at(field)
                )));
            }
        }
        let typed = ours;
        let mut ours = without_server_fields(typed.clone());
        let fields = typed.as_object().into_iter().flatten().map(|(field, _)| field);
        let dropped = fields.filter(|field| ours.get(field).is_none());
        let unsaved = Vec::from_iter(dropped.map(|field| format!("{field} is not saved.")));
        secret::encode_string_data(&mut ours);
        for _ in 0..MAX_ATTEMPTS {
            let live = api.get_same(path, uid).await?;
            let theirs = shown(&live, &live);
            let mut conflicts = Vec::new();
            let mut merged =
                merge::merge("", [&base, &ours, &theirs].map(Some), &mut conflicts).unwrap_or_default();
            secret::unmask(&mut merged, &live)?;
            let mut patch = merge::patch(&without_server_fields(live.clone()), &merged);
            skiff_formats::json::set(
                &mut patch,
                "metadata.resourceVersion",
                live.text("metadata.resourceVersion"),
            );

            let receipt = (!conflicts.is_empty()).then(|| digest(&format!("{conflicts:?}")));
            let is_saved = self.save && receipt.iter().all(|receipt| self.receipts.contains(receipt));
            let mode = if is_saved { Mode::Save } else { Mode::DryRun };
            let reply = api
                .send(Method::PATCH, &write_url(path, mode), MERGE_PATCH, &patch)
                .await?;
            if reply.status == StatusCode::CONFLICT {
                continue;
            }
            let mut reply = reply.checked()?;
            reply.warnings.extend(unsaved);
            if theirs != base && conflicts.is_empty() {
                reply.warnings.push(
                    "Others have changed this object since you opened it. Their changes are kept.".into(),
                );
            }
            return Ok(Change {
                title: format!("{} {}", live.text("kind"), live.name()),
                before: to_yaml(&theirs),
                after: to_yaml(&shown(&reply.body, &live)),
                warnings: reply.warnings,
                conflicts,
                failure: None,
                is_saved,
                receipt,
            });
        }
        Err(Failure::Refused("the object keeps changing; try again".into()))
    }
}
