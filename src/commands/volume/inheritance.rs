//! Carries a claim's settings, such as its backup schedule, over to a claim that takes its place.
//!
//! A backup records the settings. A snapshot or clone records those of its *ancestors*, the claims that its
//! data has come from, because a rollback deletes the claim before it clones the data back under that name.

use std::collections::BTreeMap;

use anyhow::Result;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use skiff_protocol::volume::{BACKUP_KEEP, RETENTION_PAUSED, SETTING_KEYS, Settings, encode};
use skiff_volume_plan::summary::paused_retention;

use super::{
    claim::Claim,
    connection::{Connection, code},
};
use crate::output::{printable, say};

/// Annotation of a snapshot or clone: its [`Ancestor`]s that have settings, the nearest first.
const ANCESTORS: &str = "skiff.dev/ancestors";
const MAX_ANCESTORS: usize = 8;

/// The values of a claim's settings, by their keys.
pub type SettingTexts = BTreeMap<String, String>;

#[derive(Serialize, Deserialize)]
struct Ancestor {
    claim: String,
    settings: SettingTexts,
}

/// Returns the settings among a claim's annotations.
pub fn settings_of(claim: &Claim) -> SettingTexts {
    Settings::texts(&|key| claim.annotation(key))
}

/// Adds the settings that the annotations of a new claim lack. The retention is paused, because the user may
/// have changed it since it was recorded.
pub fn apply(annotations: &mut Value, settings: &SettingTexts) {
    for key in SETTING_KEYS {
        if let Some(value) = settings.get(key)
            && annotations[key].is_null()
        {
            annotations[key] = json!(value);
        }
    }
    if let Some(keep) = settings.get(BACKUP_KEEP) {
        annotations[RETENTION_PAUSED] = json!(keep);
    }
}

/// Tells the user which settings a new claim has got.
pub fn report(claim: &Claim, settings: &SettingTexts) {
    let kept = settings_of(claim);
    let kept = kept.iter().filter(|(key, _)| settings.contains_key(*key));
    let kept = Vec::from_iter(kept.map(|(key, value)| format!("{key}={value:?}")));
    if !kept.is_empty() {
        say!("it keeps {}", printable(&kept.join(" ")));
    }
    if let Some(problem) = paused_retention(&claim.status, &claim.to_string()) {
        say!("{}", problem.message);
    }
}

/// Records the ancestors of a copy of `source` in its annotations. If the copy gets the `name` of one of
/// them, it also gets that claim's settings, which are returned.
pub async fn pass_on(
    api: &Connection,
    source: &Claim,
    name: &str,
    annotations: &mut Value,
) -> Result<SettingTexts> {
    let mut ancestors = recorded_ancestors(source);
    // The settings of a claim that still exists may have changed since they were recorded.
    for ancestor in &mut ancestors {
        match Claim::find(api, &format!("{}/{}", source.namespace(), ancestor.claim)).await {
            Ok(claim) if claim.status.placement.is_snapshot => ancestor.settings.clear(),
            Ok(claim) => ancestor.settings = settings_of(&claim),
            Err(error) if code(&error) == Some(404) => {}
            Err(error) => return Err(error),
        }
    }
    let replaced = ancestors.extract_if(.., |ancestor| ancestor.claim == name).next();
    let settings = replaced.map(|ancestor| ancestor.settings).unwrap_or_default();
    ancestors.retain(|ancestor| !ancestor.settings.is_empty());
    if !ancestors.is_empty() {
        annotations[ANCESTORS] = json!(encode(&ancestors));
    }
    Ok(settings)
}

/// Returns the source, the claim that it was copied from, and the ancestors that it has recorded.
fn recorded_ancestors(source: &Claim) -> Vec<Ancestor> {
    // Any user of the claim can edit the record. An invalid one has no settings to carry over.
    let recorded = source.annotation(ANCESTORS).map(serde_json::from_str);
    let mut ancestors: Vec<Ancestor> = recorded.and_then(Result::ok).unwrap_or_default();
    ancestors.retain(|ancestor| ancestor.claim != source.name());
    let parent = source.text("spec.dataSource.name");
    let mut nearest = vec![source.name()];
    if source.text("spec.dataSource.kind") == "PersistentVolumeClaim"
        && ancestors.iter().all(|ancestor| ancestor.claim != parent)
    {
        nearest.push(parent);
    }
    let nearest = nearest.into_iter().map(|name| Ancestor {
        claim: name.into(),
        settings: SettingTexts::new(),
    });
    nearest.chain(ancestors).take(MAX_ANCESTORS).collect()
}

#[cfg(test)]
mod tests {
    use skiff_protocol::volume::{BACKUP_REPOSITORY, BACKUP_SCHEDULE, SNAPSHOT};

    use super::*;

    #[test]
    fn only_settings_are_inherited_and_the_retention_is_paused() {
        let recorded = [
            (BACKUP_REPOSITORY, "old"),
            (BACKUP_SCHEDULE, "0 3 * * *"),
            (BACKUP_KEEP, "last=1"),
            (SNAPSHOT, "true"),
        ];
        let recorded = recorded.map(|(key, value)| (key.into(), value.into()));
        let mut annotations = json!({BACKUP_REPOSITORY: "nas"});
        apply(&mut annotations, &recorded.into());
        let expected = json!({BACKUP_REPOSITORY: "nas", BACKUP_SCHEDULE: "0 3 * * *", BACKUP_KEEP: "last=1",
            RETENTION_PAUSED: "last=1"});
        assert_eq!(annotations, expected);
    }
}
