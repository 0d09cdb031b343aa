//! Collects allow-listed fields of API objects, one object per line.

use std::time::Duration;

use anyhow::{Context as _, Result};
use kube::{Client, api::ListParams, core::Request};
use serde_json::{Value, json};
use tokio::time::timeout;

use super::{Bundle, MAX_FILE_BYTES, redact};
use crate::{join::NodeCredentials, kubeconfig, members, paths::Paths};

const REQUEST_TIMEOUT: Duration = Duration::from_secs(15);
const PAGE_SIZE: u32 = 100;
/// The most output for one namespace, so that one tenant cannot crowd out the others.
const MAX_NAMESPACE_BYTES: usize = MAX_FILE_BYTES / 4;
const TRUNCATED: &str = "{\"truncated\":true}\n";
/// The reasons of the events whose message is kept. Other messages may quote the output of a probe, a
/// rejected object, or anything that an operator knows.
const MESSAGE_REASONS: [&str; 9] = [
    "BackOff",
    "Evicted",
    "FailedCreatePodSandBox",
    "FailedMount",
    "FailedScheduling",
    "Killing",
    "ProvisioningFailed",
    "Pulled",
    "Scheduled",
];

/// Reads the cluster as its administrator, or on a worker the node's own objects as that node.
pub(super) async fn collect_local(paths: &Paths, bundle: &mut Bundle) -> Result<()> {
    let (client, node) = if paths.is_node_only() {
        let node = NodeCredentials::load(paths)?.map(|known| known.node);
        (kubeconfig::node_client(paths).await?, node)
    } else {
        (kubeconfig::client(paths).await?, None)
    };
    collect(&client, node, bundle).await
}

/// Reads the whole cluster, or only the objects of `node`.
pub(super) async fn collect(client: &Client, node: Option<String>, bundle: &mut Bundle) -> Result<()> {
    let version = timeout(REQUEST_TIMEOUT, client.apiserver_version())
        .await
        .context("query the API server")??;
    bundle.add("version.json", Ok(format!("{:#}\n", json!(version))));
    for (plural, field) in [("nodes", "metadata.name"), ("pods", "spec.nodeName")] {
        let selector = node.as_ref().map(|node| format!("{field}={node}"));
        bundle.add(&format!("{plural}.jsonl"), list(client, plural, selector).await);
    }
    if node.is_none() {
        bundle.add("events.jsonl", list(client, "events", None).await);
        bundle.add("members.json", member_list(client).await);
    }
    Ok(())
}

async fn member_list(client: &Client) -> Result<String> {
    let answer = timeout(REQUEST_TIMEOUT, members::ask(client)).await??;
    Ok(format!("{:#}\n", select(&answer["members"], &json!(true))))
}

async fn list(client: &Client, plural: &str, field_selector: Option<String>) -> Result<String> {
    let mut params = ListParams {
        field_selector,
        limit: Some(PAGE_SIZE),
        ..ListParams::default()
    };
    let mut lines = String::new();
    let mut namespace = Value::Null;
    let mut start = 0;
    loop {
        let request = Request::new(format!("/api/v1/{plural}")).list(&params)?;
        let page: Value = timeout(REQUEST_TIMEOUT, client.request(request)).await??;
        for object in page["items"].as_array().into_iter().flatten() {
            if lines.len() >= MAX_FILE_BYTES {
                return Ok(lines + TRUNCATED);
            }
            if namespace != object["metadata"]["namespace"] {
                namespace = object["metadata"]["namespace"].clone();
                start = lines.len();
            }
            if namespace.is_null() || lines.len() - start < MAX_NAMESPACE_BYTES {
                lines.push_str(&format!("{}\n", summary(plural, object)));
            } else if !lines.ends_with(TRUNCATED) {
                lines.push_str(TRUNCATED);
            }
        }
        match page["metadata"]["continue"].as_str() {
            None | Some("") => return Ok(lines),
            Some(token) => params.continue_token = Some(token.to_owned()),
        }
    }
}

fn summary(plural: &str, object: &Value) -> Value {
    let mut allowed = match plural {
        "nodes" => json!({
            "spec": fields("podCIDRs taints unschedulable"),
            "status": fields("addresses allocatable capacity conditions nodeInfo"),
        }),
        "pods" => {
            // Messages are left out, because a container writes its own termination message.
            let details = fields("reason exitCode startedAt finishedAt");
            let state = json!({"waiting": details, "running": details, "terminated": details});
            let mut container = fields("name image ready restartCount");
            container["state"] = state.clone();
            container["lastState"] = state;
            let mut status = fields("phase reason podIPs qosClass");
            status["conditions"] = fields("type status reason lastTransitionTime");
            status["containerStatuses"] = container.clone();
            status["initContainerStatuses"] = container;
            json!({"spec": fields("nodeName"), "status": status})
        }
        _ => {
            let mut event =
                fields("type reason count eventTime firstTimestamp lastTimestamp involvedObject source");
            // The other messages of the reason `Failed` may quote a command with its variables expanded.
            let is_pull = object["message"]
                .as_str()
                .is_some_and(|text| text.starts_with("Failed to pull image"));
            if is_pull || MESSAGE_REASONS.contains(&object["reason"].as_str().unwrap_or_default()) {
                event["message"] = true.into();
            }
            event
        }
    };
    allowed["metadata"] = fields("name namespace uid creationTimestamp deletionTimestamp");
    select(object, &allowed)
}

fn fields(names: &str) -> Value {
    names.split(' ').map(|name| (name, true)).collect()
}

/// Copies the fields that `allowed` has too, with strings redacted. `true` allows everything below a field.
fn select(value: &Value, allowed: &Value) -> Value {
    match value {
        Value::Array(items) => items.iter().map(|item| select(item, allowed)).collect(),
        Value::Object(object) => object
            .iter()
            .filter_map(|(name, field)| {
                let allowed = if allowed.is_object() {
                    allowed.get(name)?
                } else {
                    allowed
                };
                let selected = match field {
                    Value::String(image) if name == "image" => redact::image(image).into(),
                    _ => select(field, allowed),
                };
                Some((name.as_str(), selected))
            })
            .collect(),
        Value::String(text) => redact::text(text).into(),
        other => other.clone(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_listed_fields_and_messages_are_copied() {
        let pod = json!({
            "metadata": {"name": "web", "annotations": {"a": "hunter2"}},
            "spec": {"containers": [{"args": ["hunter2"]}]},
            "status": {"containerStatuses": [{"state": {"terminated": {"exitCode": 3, "message": "hunter2"}}}]},
        });
        let text = summary("pods", &pod).to_string();
        assert!(
            text.contains("web") && text.contains("exitCode") && !text.contains("hunter2"),
            "{text}"
        );
        let event = |reason: &str| summary("events", &json!({"reason": reason, "message": "token=a"}));
        assert_eq!(event("Unhealthy"), json!({"reason": "Unhealthy"}));
        assert_eq!(event("Failed"), json!({"reason": "Failed"}));
        assert_eq!(event("BackOff")["message"], "token=[redacted]");
    }
}
