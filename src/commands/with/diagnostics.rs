//! Prints the state of a throw-away cluster whose command has failed, because nothing can be looked up
//! afterwards.

use std::time::Duration;

use anyhow::Result;
use k8s_openapi::api::core::v1::{ContainerStatus, Event, Pod};
use kube::{
    Api, Client, ResourceExt as _,
    api::{ListParams, LogParams},
};
use skiff_objects::PodFacts as _;

use crate::{commands::inspect, kubeconfig, manifests, monitor, output::error_chain, paths::Paths, requests};

const TIMEOUT: Duration = Duration::from_secs(15);
const MAX_PODS: usize = 20;
/// The most lines that are printed of the events, and of each log.
const MAX_LINES: usize = 20;
const MAX_DIAGNOSIS_LINES: usize = 200;
const MAX_LOG_BYTES: i64 = 16 << 10;

pub async fn print(paths: &Paths) {
    let objects = async {
        let client = kubeconfig::client(paths).await?;
        print_events(&client).await?;
        print_pods(&client).await
    };
    match tokio::time::timeout(TIMEOUT, objects).await {
        Ok(Ok(())) => {}
        Ok(Err(error)) => eprintln!("skiff: {}", error_chain(&error)),
        Err(_) => eprintln!("skiff: the API server did not answer in time"),
    }
    for role in ["server", "agent"] {
        // A process that never started has no log.
        let log = std::fs::read(monitor::log_file(paths, role)).unwrap_or_default();
        let log = String::from_utf8_lossy(&log);
        section(
            &format!("warnings of the {role}"),
            log.lines().filter(|line| !line.contains(" INFO ")),
        );
    }
    // The diagnosis comes last, because a CI log is read from its end.
    eprintln!("\n== skiff why");
    let lines = match tokio::time::timeout(TIMEOUT, diagnose(paths)).await {
        Ok(Ok(lines)) => lines,
        // Without the API, the errors of the manifests are all that is known.
        _ => manifests::errors(paths),
    };
    lines
        .iter()
        .take(MAX_DIAGNOSIS_LINES)
        .for_each(|line| indented(line));
}

async fn diagnose(paths: &Paths) -> Result<Vec<String>> {
    let cache = inspect::cache(kubeconfig::client(paths).await?, Some(paths.clone()));
    Ok(skiff_diagnosis::diagnose(&cache, "", None).await?.lines)
}

async fn print_events(client: &Client) -> Result<()> {
    let warnings = ListParams::default().fields("type=Warning");
    let mut events = Api::<Event>::all(client.clone()).list(&warnings).await?.items;
    events.sort_by_key(|event| event.last_timestamp.clone().or(event.creation_timestamp()));
    let line = |event: Event| {
        let object = event.involved_object;
        let [kind, name, reason, message] =
            [object.kind, object.name, event.reason, event.message].map(Option::unwrap_or_default);
        format!("{kind} {name}: {reason}: {message}")
    };
    section("warning events", events.into_iter().map(line));
    Ok(())
}

async fn print_pods(client: &Client) -> Result<()> {
    let mut pods = requests::list::<Pod>(client).await?;
    pods.sort_by_key(is_healthy);
    for pod in pods.iter().take(MAX_PODS) {
        let namespace = pod.namespace().unwrap_or_default();
        let name = pod.name_any();
        let api = Api::<Pod>::namespaced(client.clone(), &namespace);
        eprintln!("\n== pod {namespace}/{name}: {}", pod.phase());
        for container in containers(pod) {
            indented(&format!(
                "-- {}: {}, {} restarts",
                container.name,
                state(container),
                container.restart_count
            ));
            let last_lines = LogParams {
                container: Some(container.name.clone()),
                tail_lines: Some(MAX_LINES as i64),
                limit_bytes: Some(MAX_LOG_BYTES),
                ..LogParams::default()
            };
            // A container that never started has no log.
            api.logs(&name, &last_lines)
                .await
                .unwrap_or_default()
                .lines()
                .for_each(indented);
        }
    }
    if pods.len() > MAX_PODS {
        eprintln!("\n== {} more pods", pods.len() - MAX_PODS);
    }
    Ok(())
}

fn containers(pod: &Pod) -> impl Iterator<Item = &ContainerStatus> {
    let lists = pod
        .status
        .iter()
        .flat_map(|status| [&status.init_container_statuses, &status.container_statuses]);
    lists.flatten().flatten()
}

fn is_healthy(pod: &Pod) -> bool {
    let is_steady = |container: &ContainerStatus| container.ready && container.restart_count == 0;
    pod.phase() == "Succeeded" || (pod.phase() == "Running" && containers(pod).all(is_steady))
}

fn state(container: &ContainerStatus) -> String {
    let state = container.state.clone().unwrap_or_default();
    match (state.waiting, state.terminated) {
        (Some(waiting), _) => waiting.reason.unwrap_or_default(),
        (_, Some(ended)) => format!(
            "exit code {} ({})",
            ended.exit_code,
            ended.reason.unwrap_or_default()
        ),
        _ if container.ready => "ready".into(),
        _ => "not ready".into(),
    }
}

/// Prints the last lines under a title, if there are any.
fn section(title: &str, lines: impl IntoIterator<Item = impl AsRef<str>>) {
    let lines: Vec<_> = lines.into_iter().collect();
    if !lines.is_empty() {
        eprintln!("\n== {title}");
    }
    for line in &lines[lines.len().saturating_sub(MAX_LINES)..] {
        indented(line.as_ref());
    }
}

/// Prints a pod's text so that neither a terminal nor a CI runner takes it for a command.
fn indented(line: &str) {
    eprintln!(" | {}", line.replace(char::is_control, " "));
}
