//! Drains a node by the rules of `kubectl drain --ignore-daemonsets`. A drain advances only while the browser
//! asks for progress.

use std::{collections::HashSet, time::Duration};

use http::{Method, StatusCode};
use serde_json::{Value, json};
use skiff_objects::{NodeFacts as _, PodFacts as _};
use skiff_protocol::volume::FOLLOW_POD;
use skiff_resources::local_volume::placement_to_move;
use tokio::time::Instant;

use crate::{
    actions::Action,
    api::{Api, CLAIMS, DAEMON_SETS, Failure, JSON, PODS, VOLUMES, url},
    object::Object as _,
    route::Target,
};

const POLL_INTERVAL: Duration = Duration::from_millis(500);
const EVICTION_INTERVAL: Duration = Duration::from_secs(2);

/// A permanent loss from an eviction. The user consents to it for the pods that were shown.
#[derive(Clone, Debug, PartialEq)]
pub enum Loss {
    EmptyDir,
    /// The volume of this claim is deleted with the pod, although kubectl does not ask about it. The claim is
    /// being deleted, or belongs to the pod as that of an ephemeral volume does.
    Volume(String),
    /// This claim or its volume cannot be read, so it may be such a volume.
    UnknownVolume(String),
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
    async fn plan(api: &Api, node: &Value, object: Value) -> Result<Self, Failure> {
        let is_finished = object.has_ended();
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
        let mut pod = Self {
            object,
            state,
            losses: Vec::new(),
            volumes: Vec::new(),
        };
        if matches!(pod.state, State::Stays(_)) {
            return Ok(pod);
        }
        if !is_finished {
            let volumes = pod.object.items("spec.volumes");
            if volumes.iter().any(|volume| volume["emptyDir"].is_object()) {
                pod.losses.push(Loss::EmptyDir);
            }
            if !is_managed {
                pod.losses.push(Loss::Unmanaged);
            }
            let paths = volumes
                .iter()
                .filter_map(|volume| volume.at("hostPath.path").as_str());
            pod.volumes
                .extend(paths.map(|path| format!("The host path {path} stays on this node.")));
        }
        for name in Vec::from_iter(pod.object.claim_names().map(String::from)) {
            match read_volume(api, pod.object.namespace(), &name).await {
                Ok((claim, volume)) => pod.add_volume(node, &claim, &volume, is_finished),
                Err(Failure::NotFound(_)) => {}
                Err(Failure::Forbidden(_)) => pod.losses.push(Loss::UnknownVolume(name)),
                Err(failure) => return Err(failure),
            }
        }
        Ok(pod)
    }

    /// Notes what the eviction does to the volume of a claim.
    fn add_volume(&mut self, node: &Value, claim: &Value, volume: &Value, is_finished: bool) {
        let name = claim.name();
        let mut owners = claim.items("metadata.ownerReferences").iter();
        let is_released = claim.is_deleting() || owners.any(|owner| owner["uid"] == self.object.uid());
        let is_retained =
            volume.at("spec.persistentVolumeReclaimPolicy") == "Retain" && !volume.is_deleting();
        let fate = if is_released && !is_retained {
            self.losses.push(Loss::Volume(name.into()));
            return;
        } else if is_released {
            "is retained, but the claim is deleted with the pod".into()
        } else if is_finished || volume.at("spec.nodeAffinity").is_null() {
            return;
        } else if placement_to_move(node, claim, volume).is_some() {
            "moves with the pod, if another node can take it".into()
        } else {
            format!("is local and does not move ({FOLLOW_POD}), so a new pod may wait for this node")
        };
        self.volumes.push(format!("The volume of claim {name} {fate}."));
    }

    /// Returns the token with which the browser consents to a loss of this pod.
    pub fn consent(&self, loss: &Loss) -> String {
        format!("{loss:?}/{}", self.object.uid())
    }

    fn check(&self, consents: &[String]) -> Result<(), Failure> {
        if self
            .losses
            .iter()
            .all(|loss| consents.contains(&self.consent(loss)))
        {
            return Ok(());
        }
        let message = format!(
            "evicting {} needs your consent; open Drain again",
            self.object.key()
        );
        Err(Failure::Refused(message))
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

/// Reads a claim and its volume. A claim without a volume counts as not found.
async fn read_volume(api: &Api, namespace: &str, name: &str) -> Result<(Value, Value), Failure> {
    let claim = api.get(&CLAIMS.object(namespace, name)).await?;
    let volume = match claim.text("spec.volumeName") {
        "" => return Err(Failure::NotFound(format!("claim {name} has no volume"))),
        volume => api.get(&VOLUMES.object("", volume)).await?,
    };
    Ok((claim, volume))
}

pub struct Drain {
    api: Api,
    node: Target,
    uid: String,
    consents: Vec<String>,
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
            consents: Vec::new(),
            pods: Vec::new(),
            failure: None,
        };
        drain.refresh().await?;
        Ok(drain)
    }

    /// Cordons the node, if the user has consented to every loss.
    pub async fn start(&mut self, consents: Vec<String>) -> Result<(), Failure> {
        self.consents = consents;
        self.check()?;
        Action::Cordon.apply(&self.api, &self.node, &self.uid).await?;
        // A pod may have arrived just before the cordon.
        self.failure = self.refresh().await.and_then(|()| self.check()).err();
        Ok(())
    }

    fn check(&self) -> Result<(), Failure> {
        self.pods.iter().try_for_each(|pod| pod.check(&self.consents))
    }

    async fn list(&self) -> Result<Value, Failure> {
        let selector = format!("spec.nodeName={}", self.node.name);
        self.api
            .get(&url(&PODS.collection(""), [("fieldSelector", &*selector)]))
            .await
    }

    async fn refresh(&mut self) -> Result<(), Failure> {
        let node = self.api.get_same(&self.node.api_path(), &self.uid).await?;
        let mut known: HashSet<_> = self.pods.iter().map(|pod| pod.object.uid().to_owned()).collect();
        for pod in self.list().await?.items("items") {
            if known.insert(pod.uid().to_owned()) {
                self.pods.push(Pod::plan(&self.api, &node, pod.clone()).await?);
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
        if !node.is_cordoned() {
            return Err(Failure::Refused("the node was uncordoned".into()));
        }
        let present = self.list().await?;
        let present: HashSet<_> = present.items("items").iter().map(|pod| pod.uid()).collect();
        for pod in &mut self.pods {
            pod.state = match &pod.state {
                State::Stays(_) => continue,
                _ if !present.contains(pod.object.uid()) => State::Gone,
                State::Blocked(_, since) if since.elapsed() < EVICTION_INTERVAL => continue,
                State::Planned | State::Blocked(..) => {
                    // A claim may have been deleted while the eviction waited.
                    *pod = Pod::plan(&self.api, &node, pod.object.clone()).await?;
                    pod.check(&self.consents)?;
                    if matches!(pod.state, State::Stays(_)) {
                        continue;
                    }
                    pod.evict(&self.api).await
                }
                _ => continue,
            };
        }
        Ok(())
    }
}
