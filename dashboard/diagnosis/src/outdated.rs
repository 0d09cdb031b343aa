//! Recognizes the warnings whose cause has been fixed, although their events remain.

use std::sync::Arc;

use serde_json::Value;
use skiff_protocol::messages::UnexpectedJob;

use crate::{
    cache::Collection,
    object::{MANUAL_RUN, Object as _, container_failure, container_of, container_statuses, event_time},
};

/// The reasons of warnings about the steps that a pod passes before its first container.
const SETUP_REASONS: [&str; 4] = [
    "FailedMount",
    "FailedMapVolume",
    "FailedAttachVolume",
    "FailedCreatePodSandBox",
];
/// The reasons of warnings about the image of one run of a container.
const IMAGE_REASONS: [&str; 4] = [
    "ImageNotResolved",
    "ImportNotUsed",
    "LocalImage",
    "RegistryUnavailable",
];

/// Whether the present state of an object shows that a warning about it no longer holds. `jobs` reads
/// the Jobs of its namespace.
pub fn is_past(object: &Value, event: &Value, jobs: impl FnOnce() -> Option<Arc<Collection>>) -> bool {
    let time = event_time(event);
    match event.text("reason") {
        reason if SETUP_REASONS.contains(&reason) => {
            let starts = container_statuses(object).flat_map(|status| {
                let runs = ["state.running", "state.terminated", "lastState.terminated"];
                runs.map(|run| status.at(run).time("startedAt"))
            });
            match starts.flatten().max() {
                Some(start) => Some(start) >= time,
                // A container gets a fault of its own only after the setup.
                None => container_statuses(object).any(|status| container_failure(status).is_some()),
            }
        }
        reason if IMAGE_REASONS.contains(&reason) => {
            let status =
                container_statuses(object).find(|status| container_of(event) == Some(status.text("name")));
            let running = status.filter(|status| status.at("state.running").is_object());
            running.is_some_and(|status| status.time("lastState.terminated.finishedAt") > time)
        }
        // The controller also warns of a Job that a user has started from its CronJob.
        "UnexpectedJob" => {
            let Some(UnexpectedJob(name)) = UnexpectedJob::find(event.text("message")) else {
                return false;
            };
            jobs().is_some_and(|jobs| {
                let job = jobs.get(object.namespace(), name);
                job.is_none_or(|job| job.at("metadata.annotations")[MANUAL_RUN] == "manual")
            })
        }
        _ => false,
    }
}
