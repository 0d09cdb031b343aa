//! The changes to the cluster that take one confirmation and one write.

use http::Method;
use serde::Deserialize;
use serde_json::{Value, json};

use crate::{
    api::{Api, DEPLOYMENTS, Failure, JOBS, JSON, MERGE_PATCH, REPLICA_SETS, REVISIONS},
    object::Object as _,
    route::Target,
};

#[derive(Deserialize)]
#[serde(tag = "verb", rename_all = "lowercase")]
pub enum Action {
    Scale {
        replicas: u32,
    },
    Restart,
    /// `revision` names a ReplicaSet or a ControllerRevision.
    Rollback {
        revision: String,
    },
    Delete,
    Cordon,
    Uncordon,
    Suspend,
    Resume,
    Run,
}

impl Action {
    /// Applies the action to the object that the user saw, identified by `uid`, and describes the result.
    pub async fn apply(&self, api: &Api, target: &Target, uid: &str) -> Result<String, Failure> {
        let path = target.api_path();
        let name = &target.name;
        let object = api.get_same(&path, uid).await?;
        let set = async |field: &str, value: bool, done: &str| {
            let patch = json!({"metadata": {"uid": uid}, "spec": {field: value}});
            api.write(Method::PATCH, &path, MERGE_PATCH, &patch).await?;
            Ok(format!("{done} {name}"))
        };
        match self {
            Self::Restart | Self::Rollback { .. } if object.is("spec.paused") => {
                Err(Failure::Refused(format!("{name} is paused; resume it first")))
            }
            Self::Scale { replicas } => {
                let patch = json!({"spec": {"replicas": replicas}});
                api.write(Method::PATCH, &format!("{path}/scale"), MERGE_PATCH, &patch)
                    .await?;
                Ok(format!("Scaled {name} to {replicas}"))
            }
            Self::Restart => {
                let annotations = json!({"kubectl.kubernetes.io/restartedAt": jiff::Timestamp::now()});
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
                    ("application/json-patch+json", template_patch(&old))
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
            Self::Run => {
                let job = api
                    .write(
                        Method::POST,
                        &JOBS.collection(&target.namespace),
                        JSON,
                        &manual_job(&object),
                    )
                    .await?;
                Ok(format!("Started Job {}", job.name()))
            }
            Self::Delete => {
                let options = json!({"preconditions": {"uid": uid}, "propagationPolicy": "Background"});
                api.write(Method::DELETE, &path, JSON, &options).await?;
                Ok(format!("Deleted {name}"))
            }
        }
    }
}

/// Returns the Job that `kubectl create job --from` would create.
fn manual_job(cron_job: &Value) -> Value {
    let template = cron_job.at("spec.jobTemplate");
    let mut annotations = json!({"cronjob.kubernetes.io/instantiate": "manual"});
    for (key, value) in template.entries("metadata.annotations") {
        annotations[key] = value.clone();
    }
    let owner = json!({"apiVersion": "batch/v1", "kind": "CronJob", "name": cron_job.name(), "uid": cron_job.uid(), "controller": true});
    json!({"apiVersion": "batch/v1", "kind": "Job", "spec": template["spec"], "metadata": {
        "generateName": format!("{}-manual-", cron_job.name()),
        "labels": template.at("metadata.labels"),
        "annotations": annotations,
        "ownerReferences": [owner],
    }})
}

/// Returns the JSON patch that gives a Deployment the pod template of one of its ReplicaSets.
fn template_patch(replica_set: &Value) -> Value {
    let mut template = replica_set.at("spec.template").clone();
    skiff_formats::json::remove(&mut template, "metadata.labels.pod-template-hash");
    json!([{"op": "replace", "path": "/spec/template", "value": template}])
}
