//! `skiff config`: the settings that are in force, or that the next start would have, each with its source.

use std::path::Path;

use anyhow::Result;
use serde::Serialize;

use crate::{
    args::FormatArgs,
    choice::{Selectors, Sourced},
    join::NodeCredentials,
    node::volumes,
    output::{aligned, printable, say},
    paths::Paths,
    settings::{ConfigFile, Entry, FixedSettings, GivenSettings, Key, Layer, Lifetime, Part, Record, Source},
    topology,
};

#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct Report<'a> {
    name: Option<&'a str>,
    data_dir: &'a Path,
    run_dir: &'a Path,
    config_file: Option<&'a Path>,
    /// Whether the settings are those of running processes, and not those of the next start.
    running: bool,
    settings: Vec<Setting>,
}

#[derive(Serialize)]
struct Setting {
    name: &'static str,
    values: Vec<String>,
    source: &'static str,
    lifetime: Lifetime,
    /// The only process that has a setting which server and node usually share.
    #[serde(skip_serializing_if = "Option::is_none")]
    only_for: Option<Part>,
}

pub fn run(
    paths: &Paths,
    selectors: &Selectors,
    file: &ConfigFile,
    given: &GivenSettings,
    args: &FormatArgs,
) -> Result<()> {
    let running = topology::has_processes(paths);
    let is_shown =
        |key: &Key| !paths.is_node_only() || key.part != Part::Server || key.lifetime == Lifetime::Fixed;
    let merged = Record::effective(paths, &given.clone().narrow(is_shown), running, stored(paths)?)?;
    let mut all = merged.settings.layer();
    all.extend(merged.chosen);
    let describe = |key: &'static Key| {
        let entry = &all[&key.name];
        let mut values = entry.values.clone();
        if key.name == "token" {
            values.fill("(hidden)".into());
        }
        Setting {
            name: &key.name,
            source: if entry.is_remembered {
                "remembered"
            } else {
                label(entry.source)
            },
            lifetime: key.lifetime,
            only_for: entry.left_to,
            values,
        }
    };
    let report = Report {
        name: paths.name(),
        data_dir: &paths.data,
        run_dir: &paths.run,
        config_file: file.path.as_deref(),
        running,
        settings: Key::all()
            .iter()
            .filter(|key| is_shown(key))
            .map(describe)
            .collect(),
    };
    match args.output {
        Some(_) => say!("{}", serde_json::to_string_pretty(&report)?),
        None => print(report, selectors),
    }
    Ok(())
}

/// Returns the settings that the cluster and the node keep with their data.
fn stored(paths: &Paths) -> Result<Layer> {
    let mut stored = FixedSettings::read(&paths.data)?
        .map(|fixed| fixed.layer())
        .unwrap_or_default();
    let mut add =
        |name: &str, value: String| stored.insert(name.into(), Entry::new([value], Source::Cluster));
    if let Some(joined) = NodeCredentials::load(paths)? {
        add("node-name", joined.node);
        add(
            "volume-dir",
            volumes::store(paths).current_dir()?.display().to_string(),
        );
    }
    Ok(stored)
}

fn label(source: Source) -> &'static str {
    match source {
        Source::Flag => "flag",
        Source::Environment => "environment",
        Source::File | Source::SharedFile => "file",
        Source::Slot => "assigned",
        Source::Cluster => "cluster",
        Source::Default => "default",
    }
}

fn print(report: Report<'_>, selectors: &Selectors) {
    let base_source = selectors
        .data_dir
        .as_ref()
        .map_or(Source::Default, |Sourced { source, .. }| *source);
    say!("cluster  {}", report.name.unwrap_or("(unnamed)"));
    say!("data     {} ({})", report.data_dir.display(), label(base_source));
    say!(
        "file     {}",
        report.config_file.unwrap_or(Path::new("-")).display()
    );
    if report.running {
        say!("state    running, with these settings\n")
    } else {
        say!("state    stopped; a start without flags has these settings\n")
    }
    let mut rows = vec![["SETTING", "SOURCE", "VALUE"].map(str::to_owned)];
    rows.extend(report.settings.into_iter().map(|setting| {
        let value = if setting.values.is_empty() {
            "-".to_owned()
        } else {
            printable(&setting.values.join(", "))
        };
        let value = match setting.only_for {
            Some(Part::Server) => value + " (only for the server)",
            Some(_) => value + " (only for the node)",
            None => value,
        };
        [setting.name.into(), setting.source.into(), value]
    }));
    say!("{}", aligned(&rows).join("\n"));
}
