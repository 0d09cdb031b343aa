//! `skiff clusters`: the unnamed cluster and the named ones.

use std::path::PathBuf;

use anyhow::Result;
use serde::Serialize;

use crate::{
    args::FormatArgs,
    local_server::LocalServer,
    output::{aligned, say},
    paths::{Paths, is_marked, named},
    topology,
};

#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct Cluster {
    name: Option<String>,
    running: bool,
    server: Option<String>,
    data_dir: PathBuf,
}

impl Cluster {
    fn read(name: Option<String>, paths: &Paths) -> Self {
        let running = topology::has_processes(paths);
        let server = if running { LocalServer::load(paths) } else { None };
        Self {
            name,
            running,
            server: server.map(|server| server.url),
            data_dir: paths.data.clone(),
        }
    }

    fn row(self) -> [String; 4] {
        [
            self.name.unwrap_or("(unnamed)".into()),
            if self.running { "running" } else { "stopped" }.into(),
            self.server.unwrap_or("-".into()),
            self.data_dir.display().to_string(),
        ]
    }
}

/// Lists the clusters without contacting any of them. `base` has the directories of the unnamed cluster.
pub fn run(base: &Paths, args: &FormatArgs) -> Result<()> {
    let mut clusters = Vec::from_iter(is_marked(&base.data).then(|| Cluster::read(None, base)));
    for name in named::names(&base.data) {
        let paths = base.named(&name, None)?;
        clusters.push(Cluster::read(Some(name), &paths));
    }
    if args.output.is_some() {
        say!("{}", serde_json::to_string_pretty(&clusters)?);
        return Ok(());
    }
    let mut rows = vec![["NAME", "STATE", "SERVER", "DATA"].map(str::to_owned)];
    rows.extend(clusters.into_iter().map(Cluster::row));
    say!("{}", aligned(&rows).join("\n"));
    Ok(())
}
