//! The rows of `table.yaml`, whose header explains their fields.

use std::collections::BTreeMap;

use anyhow::Result;
use serde::Deserialize;

#[derive(Deserialize)]
pub struct Table {
    pub fixtures: String,
    pub functions: String,
    pub rows: BTreeMap<String, Row>,
}

#[derive(Clone, Default, Deserialize)]
#[serde(default, deny_unknown_fields, rename_all = "kebab-case")]
pub struct Row {
    pub setup: String,
    pub run: String,
    pub check: String,
    pub purge: Option<String>,
    pub done: Option<String>,
    pub replaces: Option<String>,
    pub unrecorded: Option<String>,
    pub history: Option<String>,
    pub foreground: bool,
    pub systemd: bool,
    pub slow: bool,
}

impl Table {
    pub fn read() -> Result<Self> {
        let bytes = std::fs::read(concat!(
            env!("CARGO_MANIFEST_DIR"),
            "/e2e/faults/commands/table.yaml"
        ))?;
        let (table, problems) = skiff_formats::yaml::parse(&bytes)?;
        anyhow::ensure!(problems.is_empty(), "{problems:?}");
        Ok(table)
    }
}
