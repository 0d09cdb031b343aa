//! Drains a node by the rules of `kubectl drain --ignore-daemonsets`. A drain advances only while the browser
//! asks for progress.

use std::time::Duration;

use http::{Method, StatusCode};
use serde_json::{Value, json};
use skiff_protocol::volume::FOLLOW_POD;
use tokio::time::Instant;

use crate::{
    actions::Action,
    api::{Api, CLAIMS, DAEMON_SETS, Failure, JSON, PODS, Resource, url},
    object::Object as _,
    route::Target,
};

const POLL_INTERVAL: Duration = Duration::from_millis(500);
const EVICTION_INTERVAL: Duration = Duration::from_secs(2);

/// A permanent loss from an eviction. The user consents to it for the pods that were shown.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Loss {
    EmptyDir,
    /// kubectl does not ask about ephemeral volumes, but their claims are deleted with the pod.
    EphemeralVolume,
    Unmanaged,
}

pub enum State {
    /// The pod is not evicted, for this reason.
    Stays(&'static str),
    Planned,
    /// The eviction must be retried, for example because of a PodDisruptionBudget. Holds the message and the
    /// time of the attempt.
    Blocked(String, Instant),
    Terminating,
    Gone,
    Failed(String),
}

pub struct Pod {
    pub object: Value,
    pub state: State,
    pub losses: Vec<Loss>,
    /// Warnings about the pod's volumes that are bound to the node.
    pub volumes: Vec<String>,
}

impl Pod {
    async fn plan(api: &Api, object: Value) -> Result<Self, Failure> {
        let is_finished = matches!(object.text("status.phase"), "Succeeded" | "Failed");
        let mut state = State::Planned;
        let mut is_managed = object.controller().is_some();
        if object.at("metadata.annotations")["kubernetes.io/config.mirror"].is_string() {
            state = State::Stays("Static pod");
        } else if let Some(owner) = object.controller()
            && (owner.text("apiVersion"), owner.text("kind")) == ("apps/v1", "DaemonSet")
            && !is_finished
        {
            match api
                .get(&DAEMON_SETS.object(object.namespace(), owner.text("name")))
                .await
            {
                Ok(_) => state = State::Stays("Pod of a DaemonSet"),
                Err(Failure::NotFound(_)) => is_managed = false,
                Err(failure) => return Err(failure),
            }
        }
        let mut losses = Vec::new();
        let mut volumes = Vec::new();
        if matches!(state, State::Planned) && !is_finished {
            let has = |kind: &str| {
                object
                    .items("spec.volumes")
                    .iter()
                    .any(|volume| volume[kind].is_object())
            };
            if has("emptyDir") {
                losses.push(Loss::EmptyDir);
            }
            if has("ephemeral") {
                losses.push(Loss::EphemeralVolume);
            }
            if !is_managed {
                losses.push(Loss::Unmanaged);
            }
            for volume in object.items("spec.volumes") {
                volumes.extend(local_volume(api, object.namespace(), volume).await);
            }
        }
        Ok(Self {
            object,
            state,
            losses,
            volumes,
        })
    }

    /// Returns the token with which the browser consents to a loss of this pod.
    pub fn consent(&self, loss: Loss) -> String {
        format!("{loss:?}/{}", self.object.uid())
    }

    async fn evict(&self, api: &Api) -> State {
        let namespace = self.object.namespace();
        let name = self.object.name();
        let eviction = json!({"apiVersion": "policy/v1", "kind": "Eviction", "metadata": {"namespace": namespace, "name": name},
            "deleteOptions": {"preconditions": {"uid": self.object.uid()}}});
        let path = format!("{}/eviction", PODS.object(namespace, name));
        let reply = match api.send(Method::POST, &path, JSON, &eviction).await {
            Ok(reply) => reply,
            Err(failure) => return State::Blocked(failure.to_string(), Instant::now()),
        };
        let cause = reply.body.items("details.causes").first().unwrap_or(&Value::Null);
        let message = format!("{} {}", reply.body.text("message"), cause.text("message"));
        match reply.status {
            status if status.is_success() || status == StatusCode::NOT_FOUND => State::Terminating,
            StatusCode::TOO_MANY_REQUESTS | StatusCode::CONFLICT => State::Blocked(message, Instant::now()),
            _ if cause["reason"] == "NamespaceTerminating" => State::Blocked(message, Instant::now()),
            _ => State::Failed(message),
        }
    }
}

async fn local_volume(api: &Api, namespace: &str, volume: &Value) -> Option<String> {
    if let Some(path) = volume.at("hostPath.path").as_str() {
        return Some(format!("The host path {path} stays on this node."));
    }
    let name = volume.at("persistentVolumeClaim.claimName").as_str()?;
    let read = async {
        let claim = api.get(&CLAIMS.object(namespace, name)).await.ok()?;
        let path = Resource::new("v1", "persistentvolumes").object("", claim.at("spec.volumeName").as_str()?);
        Some((claim, api.get(&path).await.ok()?))
    };
    let fate = match read.await {
        None => "cannot be read, and may be local to this node".into(),
        Some((_, volume)) if volume.at("spec.nodeAffinity").is_null() => return None,
        Some((claim, _)) if claim.at("metadata.annotations")[FOLLOW_POD] == "true" => {
            "moves with the pod, if another node can take it".into()
        }
        Some(_) => format!("is local: unless it moves ({FOLLOW_POD}), a new pod waits for this node"),
    };
    Some(format!("The volume of claim {name} {fate}."))
}

pub struct Drain {
    api: Api,
    node: Target,
    uid: String,
    pub pods: Vec<Pod>,
    /// Why the drain was given up.
    pub failure: Option<Failure>,
}

impl Drain {
    /// Finds what a drain would do, and changes nothing.
    pub async fn plan(api: Api, node: Target, uid: String) -> Result<Self, Failure> {
        let mut drain = Self {
            api,
            node,
            uid,
            pods: Vec::new(),
            failure: None,
        };
        drain.refresh().await?;
        Ok(drain)
    }

    /// Cordons the node, if the user has consented to every loss.
    pub async fn start(&mut self, consents: &[String]) -> Result<(), Failure> {
        self.check(consents)?;
        Action::Cordon.apply(&self.api, &self.node, &self.uid).await?;
        // A pod may have arrived just before the cordon.
        self.failure = self.refresh().await.and_then(|()| self.check(consents)).err();
        Ok(())
    }

    fn check(&self, consents: &[String]) -> Result<(), Failure> {
        let lacks_consent = |pod: &&Pod| {
            pod.losses
                .iter()
                .any(|loss| !consents.contains(&pod.consent(*loss)))
        };
        if let Some(pod) = self.pods.iter().find(lacks_consent) {
            let message = format!(
                "evicting {} needs your consent; open Drain again",
                pod.object.key()
            );
            return Err(Failure::Refused(message));
        }
        Ok(())
    }

    async fn list(&self) -> Result<Value, Failure> {
        let selector = format!("spec.nodeName={}", self.node.name);
        self.api
            .get(&url(&PODS.collection(""), [("fieldSelector", &*selector)]))
            .await
    }

    async fn refresh(&mut self) -> Result<(), Failure> {
        for pod in self.list().await?.items("items") {
            if self.pods.iter().all(|known| known.object.uid() != pod.uid()) {
                self.pods.push(Pod::plan(&self.api, pod.clone()).await?);
            }
        }
        Ok(())
    }

    pub fn is_over(&self) -> bool {
        let is_settled = |pod: &Pod| matches!(pod.state, State::Stays(_) | State::Gone | State::Failed(_));
        self.failure.is_some() || self.pods.iter().all(is_settled)
    }

    /// Waits one poll interval, marks the pods that are gone, and evicts those that are due.
    pub async fn advance(&mut self) -> Result<(), Failure> {
        tokio::time::sleep(POLL_INTERVAL).await;
        let node = self.api.get_same(&self.node.api_path(), &self.uid).await?;
        if !node.is("spec.unschedulable") {
            return Err(Failure::Refused("the node was uncordoned".into()));
        }
        let present = self.list().await?;
        let is_present = |uid: &str| present.items("items").iter().any(|pod| pod.uid() == uid);
        for pod in &mut self.pods {
            pod.state = match &pod.state {
                State::Stays(_) => continue,
                _ if !is_present(pod.object.uid()) => State::Gone,
                State::Blocked(_, since) if since.elapsed() < EVICTION_INTERVAL => continue,
                State::Planned | State::Blocked(..) => pod.evict(&self.api).await,
                _ => continue,
            };
        }
        Ok(())
    }
}
