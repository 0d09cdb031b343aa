//! The changes to the cluster that take one confirmation and one write.

use std::time::Duration;

use http::{Method, StatusCode};
use jiff::Timestamp;
use serde::Deserialize;
use serde_json::{Value, json};
use tokio::time::Instant;

use crate::{
    api::{
        Api, CLAIMS, DEPLOYMENTS, Failure, JOBS, JSON, MERGE_PATCH, NAMESPACES, PODS, REPLICA_SETS, REVISIONS,
    },
    edit::create::name_suffix,
    format,
    object::{MANUAL_RUN, Object as _, claim_users, plain},
    route::Target,
};

/// How long a deletion may take before its result says what it waits for.
const DELETION_TIMEOUT: Duration = Duration::from_secs(1);
const DELETION_POLL: Duration = Duration::from_millis(100);
/// A Job's name has at most 63 characters, and that of a manual run ends in 13 of its own.
const MAX_RUN_PREFIX: usize = 50;
/// The annotations that a Deployment keeps when it is rolled back. It gets the others from the ReplicaSet.
/// Source: kubectl, `annotationsToSkip`.
const KEPT_ANNOTATIONS: [&str; 6] = [
    "kubectl.kubernetes.io/last-applied-configuration",
    "deployment.kubernetes.io/revision",
    "deployment.kubernetes.io/revision-history",
    "deployment.kubernetes.io/desired-replicas",
    "deployment.kubernetes.io/max-replicas",
    "deprecated.deployment.rollback.to",
];

/// An action. `requested` is the time at which its dialog was opened, so a repeated request makes the same
/// write, and has no further effect.
#[derive(Deserialize)]
#[serde(tag = "verb", rename_all = "lowercase")]
pub enum Action {
    Scale {
        replicas: u32,
    },
    Restart {
        requested: Timestamp,
    },
    /// `revision` names a ReplicaSet or a ControllerRevision.
    Rollback {
        revision: String,
    },
    Delete,
    Cordon,
    Uncordon,
    Suspend,
    Resume,
    Run {
        requested: Timestamp,
    },
}

impl Action {
    /// Applies the action to the object that the user saw, identified by `uid`, and describes the result.
    pub async fn apply(&self, api: &Api, target: &Target, uid: &str) -> Result<String, Failure> {
        let path = target.api_path();
        let name = &target.name;
        let object = match api.get_same(&path, uid).await {
            Err(Failure::NotFound(_)) if matches!(self, Self::Delete) => {
                return Ok(format!("{name} is already gone"));
            }
            other => other?,
        };
        let set = async |field: &str, value: bool, done: &str| {
            let patch = json!({"metadata": {"uid": uid}, "spec": {field: value}});
            api.write(Method::PATCH, &path, MERGE_PATCH, &patch).await?;
            Ok(format!("{done} {name}"))
        };
        match self {
            Self::Restart { .. } | Self::Rollback { .. } if object.is("spec.paused") => {
                Err(Failure::Refused(format!("{name} is paused; resume it first")))
            }
            Self::Scale { replicas } => {
                let patch = json!({"spec": {"replicas": replicas}});
                api.write(Method::PATCH, &format!("{path}/scale"), MERGE_PATCH, &patch)
                    .await?;
                Ok(format!("Scaled {name} to {replicas}"))
            }
            Self::Restart { requested } => {
                let annotations = json!({"kubectl.kubernetes.io/restartedAt": requested});
                let patch = json!({"spec": {"template": {"metadata": {"annotations": annotations}}}});
                api.write(Method::PATCH, &path, MERGE_PATCH, &patch).await?;
                Ok(format!("Restarting {name}"))
            }
            Self::Rollback { revision } => {
                let is_deployment = target.resource == DEPLOYMENTS;
                let history = if is_deployment { &REPLICA_SETS } else { &REVISIONS };
                let old = api.get(&history.object(&target.namespace, revision)).await?;
                if old.controller().is_none_or(|owner| owner["uid"] != uid) {
                    return Err(Failure::Refused(format!(
                        "{revision} is not a revision of {name}"
                    )));
                }
                let (media, patch) = if is_deployment {
                    let Some(patch) = rollback_patch(&object, &old) else {
                        return Ok(format!("{name} already has the template of that revision"));
                    };
                    ("application/json-patch+json", patch)
                } else {
                    ("application/strategic-merge-patch+json", old["data"].clone())
                };
                api.write(Method::PATCH, &path, media, &patch).await?;
                Ok(format!("Rolling {name} back"))
            }
            Self::Cordon => set("unschedulable", true, "Cordoned").await,
            Self::Uncordon => set("unschedulable", false, "Uncordoned").await,
            Self::Suspend => set("suspend", true, "Suspended").await,
            Self::Resume => set("suspend", false, "Resumed").await,
            Self::Run { requested } => {
                let job = manual_job(&object, *requested);
                let reply = api
                    .send(Method::POST, &JOBS.collection(&target.namespace), JSON, &job)
                    .await?;
                if reply.status == StatusCode::CONFLICT && reply.body["reason"] == "AlreadyExists" {
                    return Ok(format!("Job {} was already started", job.name()));
                }
                reply.checked()?;
                Ok(format!("Started Job {}", job.name()))
            }
            Self::Delete => delete(api, target, uid).await,
        }
    }
}

/// Deletes an object, and says whether it is gone or what it waits for.
async fn delete(api: &Api, target: &Target, uid: &str) -> Result<String, Failure> {
    let path = target.api_path();
    let name = &target.name;
    let options = json!({"preconditions": {"uid": uid}, "propagationPolicy": "Background"});
    api.write(Method::DELETE, &path, JSON, &options).await?;
    let deadline = Instant::now() + DELETION_TIMEOUT;
    loop {
        match api.get(&path).await {
            Ok(object) if object.uid() == uid && Instant::now() < deadline => {
                tokio::time::sleep(DELETION_POLL).await
            }
            Ok(object) if object.uid() == uid => {
                return Ok(format!(
                    "{name} is terminating, waiting for {}",
                    obstacle(api, target, &object).await
                ));
            }
            Ok(_) | Err(Failure::NotFound(_)) => return Ok(format!("Deleted {name}")),
            Err(failure) => {
                return Ok(format!(
                    "The deletion of {name} was accepted, but its result cannot be read: {failure}"
                ));
            }
        }
    }
}

/// Names what keeps a terminating object from disappearing.
async fn obstacle(api: &Api, target: &Target, object: &Value) -> String {
    let listed = |noun: &str, names: &[String]| {
        format!(
            "{noun}{} {}",
            if names.len() == 1 { "" } else { "s" },
            format::some_of(names)
        )
    };
    // If the pods cannot be read, the claim's finalizer is named instead.
    if target.resource == CLAIMS
        && let Ok(pods) = api.get(&PODS.collection(&target.namespace)).await
    {
        let users =
            Vec::from_iter(claim_users(object, pods.items("items").iter()).map(|pod| pod.name().to_owned()));
        if !users.is_empty() {
            return listed("pod", &users);
        }
    }
    match &Vec::from_iter(object.items("metadata.finalizers").iter().map(plain))[..] {
        [] if target.resource == PODS => "its containers to stop".into(),
        [] if target.resource == NAMESPACES => "its objects to be deleted".into(),
        [] => "the server".into(),
        finalizers => listed("finalizer", finalizers),
    }
}

/// Returns the Job that `kubectl create job --from` would create.
fn manual_job(cron_job: &Value, requested: Timestamp) -> Value {
    let template = cron_job.at("spec.jobTemplate");
    let mut annotations = json!({MANUAL_RUN: "manual"});
    for (key, value) in template.entries("metadata.annotations") {
        annotations[key] = value.clone();
    }
    let prefix = format!("{:.MAX_RUN_PREFIX$}", cron_job.name());
    let suffix = name_suffix(&format!("{} {requested}", cron_job.uid()));
    let owner = json!({"apiVersion": "batch/v1", "kind": "CronJob", "name": cron_job.name(), "uid": cron_job.uid(), "controller": true});
    json!({"apiVersion": "batch/v1", "kind": "Job", "spec": template["spec"], "metadata": {
        "name": format!("{}-manual-{suffix}", prefix.trim_end_matches('.')),
        "labels": template.at("metadata.labels"),
        "annotations": annotations,
        "ownerReferences": [owner],
    }})
}

/// Returns the JSON patch of `kubectl rollout undo`, or `None` if the Deployment has the ReplicaSet's
/// template.
fn rollback_patch(deployment: &Value, replica_set: &Value) -> Option<Value> {
    let [current, template] = [deployment, replica_set].map(|object| {
        let mut template = object.at("spec.template").clone();
        skiff_formats::json::remove(&mut template, "metadata.labels.pod-template-hash");
        template
    });
    if template == current {
        return None;
    }
    let is_kept = |key: &str| KEPT_ANNOTATIONS.contains(&key);
    let kept = deployment
        .entries("metadata.annotations")
        .filter(|(key, _)| is_kept(key));
    let restored = replica_set
        .entries("metadata.annotations")
        .filter(|(key, _)| !is_kept(key));
    let annotations = Value::from_iter(
        kept.chain(restored)
            .map(|(key, value)| (key.clone(), value.clone())),
    );
    Some(json!([
        {"op": "replace", "path": "/spec/template", "value": template},
        {"op": "add", "path": "/metadata/annotations", "value": annotations},
    ]))
}
