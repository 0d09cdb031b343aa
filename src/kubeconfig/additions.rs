//! Keeps what users add to the administrator's kubeconfig, which skiff rewrites. With `KUBECONFIG` set to
//! that file, kubectl stores default namespaces in it, and other tools merge their clusters into it.

use std::path::Path;

use anyhow::{Context as _, Result};
use serde_json::Value;
use skiff_formats::json::list as items;

use super::{
    USER,
    merge::{parse, render},
};

const LISTS: [&str; 3] = ["clusters", "users", "contexts"];

/// Whether skiff has written an entry of a list. Each of its contexts has the name of its cluster.
fn is_own(config: &Value, list: &str, entry: &Value) -> bool {
    let is_own_context = |context: &Value| {
        context["name"] == entry["name"]
            && context["context"]["cluster"] == entry["name"]
            && context["context"]["user"] == USER
    };
    match list {
        "users" => entry["name"] == USER,
        _ => items(config, "contexts").iter().any(is_own_context),
    }
}

/// Returns a stored kubeconfig without the entries that others have added.
pub fn without(stored: String) -> Result<String> {
    let all = parse(&stored)?;
    let mut own = all.clone();
    for list in LISTS {
        own[list] = items(&all, list)
            .iter()
            .filter(|entry| is_own(&all, list, entry))
            .cloned()
            .collect();
    }
    if own == all || own["contexts"][0].is_null() {
        return Ok(stored);
    }
    if items(&own, "contexts")
        .iter()
        .all(|context| context["name"] != all["current-context"])
    {
        own["current-context"] = own["contexts"][0]["name"].clone();
    }
    render(&own)
}

/// Returns a new kubeconfig with the additions of the file that it replaces. Fails if that file cannot be
/// read, so that its additions are not overwritten.
pub fn with(new: &str, file: &Path) -> Result<String> {
    let stored = crate::paths::if_present(std::fs::read(file)).with_context(|| format!("read {file:?}"))?;
    // A file that is no kubeconfig is replaced, because the cluster's commands need one that works.
    let stored = parse(&String::from_utf8_lossy(&stored.unwrap_or_default())).unwrap_or_default();
    let generated = parse(new)?;
    let mut merged = generated.clone();
    for list in LISTS {
        let mut kept = items(&generated, list).to_vec();
        for entry in items(&stored, list) {
            let same = kept.iter_mut().find(|known| known["name"] == entry["name"]);
            match (same, entry["context"].get("namespace")) {
                (Some(context), Some(namespace)) => context["context"]["namespace"] = namespace.clone(),
                (None, _) if !is_own(&stored, list, entry) => kept.push(entry.clone()),
                _ => {}
            }
        }
        merged[list] = kept.into();
    }
    let is_selected = |context: &Value| {
        context["name"] == stored["current-context"] && !is_own(&stored, "contexts", context)
    };
    if items(&stored, "contexts").iter().any(is_selected) {
        merged["current-context"] = stored["current-context"].clone();
    }
    if merged == generated {
        Ok(new.to_owned())
    } else {
        render(&merged)
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn generated(server: &str) -> Value {
        json!({"clusters": [{"name": server, "cluster": {"server": server}}], "users": [{"name": USER, "user": {"token": server}}],
            "contexts": [{"name": server, "context": {"cluster": server, "user": USER}}], "current-context": server})
    }

    #[test]
    fn a_rewrite_keeps_namespaces_and_foreign_entries_which_skiff_itself_never_uses() {
        let mut edited = generated("skiff");
        edited["contexts"][0]["context"]["namespace"] = "team".into();
        let own = edited.clone();
        for (list, entry) in [
            (
                "clusters",
                json!({"name": "other", "cluster": {"server": "other"}}),
            ),
            ("users", json!({"name": "other", "user": {}})),
            (
                "contexts",
                json!({"name": "other", "context": {"cluster": "other", "user": "other"}}),
            ),
            (
                "contexts",
                json!({"name": "dev", "context": {"cluster": "skiff", "user": USER}}),
            ),
        ] {
            edited[list].as_array_mut().unwrap().push(entry);
        }
        let file = tempfile::NamedTempFile::new().unwrap();
        let rewrite = |new: Value| parse(&with(&new.to_string(), file.path()).unwrap()).unwrap();
        std::fs::write(&file, edited.to_string()).unwrap();
        assert_eq!(rewrite(generated("skiff")), edited);
        let names = Vec::from_iter(
            items(&rewrite(generated("moved")), "clusters")
                .iter()
                .map(|entry| entry["name"].clone()),
        );
        assert_eq!(names, ["moved", "other"]);

        edited["current-context"] = "other".into();
        std::fs::write(&file, edited.to_string()).unwrap();
        assert_eq!(rewrite(generated("skiff")), edited);
        assert_eq!(parse(&without(edited.to_string()).unwrap()).unwrap(), own);
    }

    #[test]
    fn a_file_that_cannot_be_read_is_not_rewritten() {
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("kubeconfig");
        let new = generated("skiff").to_string();
        assert_eq!(with(&new, &file).unwrap(), new);
        std::os::unix::fs::symlink(&file, &file).unwrap();
        assert!(with(&new, &file).is_err());
    }
}
