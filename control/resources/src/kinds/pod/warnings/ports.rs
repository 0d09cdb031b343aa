//! Warnings about container ports that collide.

use std::collections::BTreeMap;

use serde_json::Value;

use crate::{
    kinds::pod::each_container,
    validate::Path,
    value::{int, text},
    warn::{MAX_WARNINGS, each},
};

/// The most earlier definitions of a port that a later one is compared with, which keeps the check linear.
const MAX_COMPARED: usize = 4;

pub(super) fn warn(found: &mut Vec<String>, path: &Path<'_>, spec: &Value) {
    let mut by_number = BTreeMap::<_, Vec<(String, &Value)>>::new();
    let mut by_name = BTreeMap::new();
    each_container(path, spec, |path, container| {
        each(path, container, "ports", |path, port| {
            if found.len() >= MAX_WARNINGS {
                return;
            }
            let name = text(port, "name");
            let protocol = text(port, "protocol");
            let number = int(port, "containerPort").unwrap_or_default();
            if let (ip, 0) = host(port)
                && !ip.is_empty()
            {
                let shown =
                    format!("Name:{name} HostPort:0 ContainerPort:{number} Protocol:{protocol} HostIP:{ip}");
                found.push(format!("{path}: hostIP set without hostPort: {{{shown}}}"));
            }
            let earlier = by_number.entry((number, protocol)).or_default();
            for (at, other) in &*earlier {
                found.extend(
                    collision(port, other).map(|kind| format!("{path}: {kind} port definition with {at}")),
                );
            }
            if earlier.len() < MAX_COMPARED {
                earlier.push((path.to_string(), port));
            }
            if let Some(first) = by_name.get(name) {
                let effect = "services and probes that select ports by name will use";
                found.push(format!(
                    "{path}: duplicate port name {name:?} with {first}, {effect} {first}"
                ));
            } else if !name.is_empty() {
                by_name.insert(name, path.to_string());
            }
        });
    });
}

fn host(port: &Value) -> (&str, i64) {
    (text(port, "hostIP"), int(port, "hostPort").unwrap_or_default())
}

/// Classifies two definitions of one container port.
fn collision(a: &Value, b: &Value) -> Option<&'static str> {
    match (host(a), host(b)) {
        (a, b) if a == b => Some("duplicate"),
        ((_, 0), _) | (_, (_, 0)) => Some("overlapping"),
        (("", a), (_, b)) | ((_, a), ("", b)) if a == b => Some("dangerously ambiguous"),
        _ => None,
    }
}
