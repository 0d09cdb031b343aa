//! Keeps the followed keys in the run directory, so that the next agent starts with them.

use std::{
    collections::BTreeSet,
    path::{Path, PathBuf},
    time::Duration,
};

use serde::Deserialize;
use serde_json::json;
use skiff_node_client::endpoints::Interest;
use skiff_support::AtomicFile;
use skiff_support::versioned::Format;
use tokio::sync::watch;
use tracing::warn;

pub(super) const FILE: &str = "followed-services.json";
const FORMAT: Format = Format {
    version: 1,
    remedy: "the agent replaces it",
};
/// The pause between writes, per key.
const PACE: Duration = Duration::from_millis(1);

/// Reads the saved keys. Returns `None` if the file is missing or unreadable.
pub(super) fn load(path: &Path) -> Option<BTreeSet<String>> {
    #[derive(Deserialize)]
    struct Saved {
        keys: BTreeSet<String>,
    }
    let read = FORMAT.read::<Saved>(path).inspect_err(
        |error| warn!(error = %skiff_support::chain(&error), "ignoring the saved list of Services in use"),
    );
    read.ok().flatten().map(|saved| saved.keys)
}

/// Writes each selection. A small cluster has no file.
pub(super) async fn keep(path: PathBuf, mut selections: watch::Receiver<Interest>) {
    while selections.changed().await.is_ok() {
        let Interest::Only(keys) = selections.borrow_and_update().clone() else {
            // A file that stays only gives the next agent its first selection, which that agent corrects.
            let _ = tokio::fs::remove_file(&path).await;
            continue;
        };
        let file = path.clone();
        let text = json!({"version": FORMAT.version, "keys": keys}).to_string();
        if let Ok(Err(error)) =
            tokio::task::spawn_blocking(move || AtomicFile::new(&file).private().write(text)).await
        {
            warn!(%error, ?path, "failed to save the list of Services in use");
        }
        tokio::time::sleep(PACE * keys.len() as u32).await;
    }
}
