//! `docker ps` and `docker network ls`: the real program's rows, and then skiff's.

use std::process::Stdio;

use anyhow::{Context as _, Result};
use jiff::Timestamp;
use regex::Regex;
use serde_json::{Value, json};
use skiff_support::age;

use super::{
    Link,
    args::ListArgs,
    network,
    node::{IMAGE, Node, SHORT_ID_LENGTH},
    template::{self, Row},
};
use crate::output::say;

const CONTAINER_TABLE: &str =
    "table {{.ID}}\t{{.Image}}\t{{.Command}}\t{{.RunningFor}}\t{{.Status}}\t{{.Ports}}\t{{.Names}}";
const NETWORK_TABLE: &str = "table {{.ID}}\t{{.Name}}\t{{.Driver}}\t{{.Scope}}";

pub fn containers(link: &Link<'_>, args: &ListArgs) -> Result<i32> {
    let shows_stopped = args.all || args.filter.iter().any(|filter| filter.starts_with("status="));
    let is_listed = |node: &&Node| {
        (node.is_running || shows_stopped)
            && passes(&args.filter, |key, value| match key {
                "label" => has_label(&node.labels(), value),
                "name" => is_match(value, &node.name) || is_match(value, &format!("/{}", node.name)),
                "id" => node.id.starts_with(value),
                "status" => value == node.status(),
                "network" => link.is_kind(value),
                "ancestor" => value == IMAGE,
                _ => false,
            })
    };
    let rows = Vec::from_iter(link.nodes.iter().filter(is_listed).map(|node| row(node, args)));
    let header = json!({
        "ID": "CONTAINER ID", "Image": "IMAGE", "Command": "COMMAND", "CreatedAt": "CREATED AT",
        "RunningFor": "CREATED", "State": "STATE", "Status": "STATUS", "Ports": "PORTS", "Names": "NAMES",
        "Labels": "LABELS", "Networks": "NETWORKS", "Mounts": "MOUNTS", "Size": "SIZE",
    });
    print(link, args, CONTAINER_TABLE, &header, &rows)
}

pub fn networks(link: &Link<'_>, args: &ListArgs) -> Result<i32> {
    let is_listed = passes(&args.filter, |key, value| match key {
        "name" => is_match(value, network::NAME),
        "id" => network::id().starts_with(value),
        "driver" => value == "bridge",
        "scope" => value == "local",
        "type" => value == "custom",
        _ => false,
    });
    let mut rows = Vec::new();
    // The real program lists its network of that name.
    if is_listed && !link.nodes.is_empty() && !network::has_real(link.real) {
        rows.push(Row {
            fields: json!({
                "ID": shown_id(&network::id(), args),
                "Name": network::NAME,
                "Driver": "bridge",
                "Scope": "local",
            }),
            labels: json!({}),
        });
    }
    let header = json!({"ID": "NETWORK ID", "Name": "NAME", "Driver": "DRIVER", "Scope": "SCOPE"});
    print(link, args, NETWORK_TABLE, &header, &rows)
}

/// Applies Docker's filters: every label must match, and one value of each other key.
fn passes(filters: &[String], matches: impl Fn(&str, &str) -> bool) -> bool {
    let filters = Vec::from_iter(
        filters
            .iter()
            .map(|filter| filter.split_once('=').unwrap_or((filter, ""))),
    );
    filters.iter().all(|&(key, value)| match key {
        "label" => matches(key, value),
        _ => filters
            .iter()
            .any(|&(other, value)| other == key && matches(key, value)),
    })
}

fn has_label(labels: &Value, wanted: &str) -> bool {
    match wanted.split_once('=') {
        Some((key, value)) => labels[key] == value,
        None => labels.get(wanted).is_some(),
    }
}

fn is_match(pattern: &str, name: &str) -> bool {
    Regex::new(pattern).is_ok_and(|pattern| pattern.is_match(name))
}

fn shown_id<'a>(id: &'a str, args: &ListArgs) -> &'a str {
    if args.no_trunc { id } else { &id[..SHORT_ID_LENGTH] }
}

fn row(node: &Node, args: &ListArgs) -> Row {
    let seconds = Timestamp::now().duration_since(node.created).as_secs();
    let age = age::format(seconds.try_into().unwrap_or(0), age::Style::Short);
    let mut ports = Vec::new();
    for (port, addresses) in node.ports() {
        ports.extend(addresses.iter().map(|address| format!("{address}->{port}")));
    }
    let labels = node.labels();
    let pairs = labels.as_object().into_iter().flatten();
    let pairs =
        Vec::from_iter(pairs.map(|(key, value)| format!("{key}={}", value.as_str().unwrap_or_default())));
    let fields = json!({
        "ID": shown_id(&node.id, args),
        "Image": IMAGE,
        "Command": "\"skiff\"",
        "CreatedAt": node.created.strftime("%F %T +0000 UTC").to_string(),
        "RunningFor": format!("{age} ago"),
        "State": node.status(),
        "Status": if node.is_running { "Up" } else { "Exited (0)" },
        "Ports": ports.join(", "),
        "Names": node.name,
        "Labels": pairs.join(","),
        "Networks": network::NAME,
        "Mounts": "",
        "Size": "",
    });
    Row { fields, labels }
}

fn print(link: &Link<'_>, args: &ListArgs, table: &str, header: &Value, rows: &[Row]) -> Result<i32> {
    let mut real_rows = String::new();
    let mut code = 0;
    if link.real.is_installed() {
        if rows.is_empty() {
            return link.pass_on();
        }
        let output = link.real.command(link.words)?.stderr(Stdio::inherit()).output();
        let output = output.context("list the real program's rows")?;
        real_rows = String::from_utf8_lossy(&output.stdout).into_owned();
        // A search that has found skiff's rows succeeds without an engine. A plain list may be a test of it.
        if args.filter.is_empty() {
            code = output.status.code().unwrap_or(1);
        }
    }
    let format = match args.format.as_deref() {
        _ if args.quiet => "{{.ID}}",
        None | Some("" | "table") => table,
        Some(format) => format,
    };
    for line in template::list(format, header, &real_rows, rows)? {
        say!("{line}");
    }
    Ok(code)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn all_labels_and_one_of_the_names_must_match() {
        let labels = json!({"cluster": "a", "role": "worker"});
        for (filters, expected) in [
            ("label=cluster label=role=worker", true),
            ("label=cluster=b label=role", false),
            ("name=other name=^a-w", true),
            ("name=a-worker volume=x", false),
        ] {
            let list = Vec::from_iter(filters.split(' ').map(String::from));
            let passed = passes(&list, |key, value| match key {
                "label" => has_label(&labels, value),
                _ => key == "name" && is_match(value, "a-worker"),
            });
            assert_eq!(passed, expected, "{filters}");
        }
    }
}
