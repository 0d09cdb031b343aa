//! Three nodes whose simulated agents do at once what a placement asks for.

use k8s_openapi::api::{apps::v1::StatefulSet, core::v1::Event, storage::v1::StorageClass};

use super::*;
use crate::testing::Cluster;

pub struct World {
    pub cluster: Cluster,
    /// Nodes that neither report nor renew their lease.
    pub down: Vec<&'static str>,
    /// Changes each report before it is written.
    pub tamper: fn(&Status, &mut Report),
}

impl World {
    /// Runs the pod `db-0` on `n1`, with the claims `a` and `b`, whose class has these parameters.
    pub async fn new(parameters: Value) -> Self {
        let mut world = Self {
            cluster: Cluster::new(),
            down: Vec::new(),
            tamper: |_, _| {},
        };
        let api = world.cluster.api.clone();
        for name in ["n1", "n2", "n3"] {
            world.cluster.node(name, "1");
            world.set::<Node>(
                name,
                "metadata.annotations",
                json!({VOLUME_DIR: format!("/{name}")}),
            );
        }
        api.put::<StorageClass>(json!({"metadata": {"name": "local"}, "provisioner": PROVISIONER, "parameters": parameters, "volumeBindingMode": "WaitForFirstConsumer"}));
        for name in ["a", "b"] {
            world.add_claim(name, json!({SELECTED_NODE: "n1"}), None);
        }
        let template = json!({"metadata": {"labels": {"app": "db"}}, "spec": pod_spec(&["a", "b"])});
        api.put::<StatefulSet>(json!({"metadata": {"namespace": "default", "name": "db"}, "spec": {"replicas": 1, "selector": {"matchLabels": {"app": "db"}}, "template": template}}));
        world.cluster.start();
        world.run(1).await;
        for name in ["a", "b"] {
            world.annotate_volume(name, CREATED, "7");
        }
        world.run(1).await;
        world
    }

    pub fn add_claim(&self, name: &str, annotations: Value, source: Option<&str>) {
        let source = source.map(|name| json!({"kind": "PersistentVolumeClaim", "name": name}));
        self.cluster.api.put::<PersistentVolumeClaim>(json!({"metadata": {"namespace": "default", "name": name, "annotations": annotations},
            "spec": {"storageClassName": "local", "dataSource": source, "accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "1Gi"}}}}));
    }

    pub fn add_pod(&self, name: &str, spec: Value) {
        self.cluster
            .api
            .put::<Pod>(json!({"metadata": {"namespace": "default", "name": name}, "spec": spec}));
    }

    pub fn get<T: Object>(&self, name: &str) -> T {
        self.cluster.api.one(scope::<T>(), name).unwrap()
    }

    pub fn set<T: Object>(&self, name: &str, path: &str, value: Value) {
        self.cluster.api.change::<T>(scope::<T>(), name, |object| {
            skiff_resources::value::set(object, path, value)
        });
    }

    pub fn annotate<T: Object>(&self, name: &str, key: &str, value: &str) {
        self.cluster.api.change::<T>(scope::<T>(), name, |object| {
            object["metadata"]["annotations"][key] = json!(value)
        });
    }

    pub fn annotate_volume(&self, claim: &str, key: &str, value: &str) {
        self.annotate::<PersistentVolume>(self.volume(claim).unwrap().name(), key, value);
    }

    pub fn delete<T: Object>(&self, name: &str) {
        self.cluster
            .api
            .remove::<T>(scope::<T>(), name, &DeleteOptions::default());
    }

    pub fn volume(&self, claim: &str) -> Option<PersistentVolume> {
        self.cluster
            .api
            .all()
            .into_iter()
            .find(|volume| matching::claim_ref(volume).unwrap().name.as_deref() == Some(claim))
    }

    pub fn status(&self, claim: &str) -> Status {
        status_of(&self.volume(claim).unwrap())
    }

    /// Returns the nodes of `a`, `b` and `db-0`.
    pub fn places(&self) -> [String; 3] {
        [
            self.status("a").owner,
            self.status("b").owner,
            self.get::<Pod>("db-0").node_name().into(),
        ]
    }

    pub fn phases(&self) -> [Option<Phase>; 2] {
        ["a", "b"].map(|claim| Some(self.status(claim).placement.handover?.phase))
    }

    pub fn request(&self, claim: &str, action: Action) {
        let claim_uid = self.get::<PersistentVolumeClaim>(claim).uid().into();
        let request = Request {
            id: record::new_id(),
            claim_uid,
            epoch: self.status(claim).placement.epoch,
            action,
        };
        self.annotate::<PersistentVolumeClaim>(claim, REQUEST, &encode(&request));
    }

    pub async fn ask(&self, action: Action) {
        self.request("a", action);
        self.run(2).await;
    }

    /// Asserts that claim `a` shows this answer to its request.
    #[track_caller]
    pub fn assert_answer(&self, is_success: bool, text: &str) {
        let status: Status = decode(self.get::<PersistentVolumeClaim>("a").annotations(), STATUS)
            .unwrap()
            .unwrap();
        let answer = status.placement.answer.expect(text);
        assert!(
            answer.is_success == is_success && answer.message.contains(text),
            "{text}: {answer:?}"
        );
        assert_eq!(answer.request, status.placement.handled);
    }

    pub fn has_event(&self, reason: &str) -> bool {
        self.cluster
            .api
            .all::<Event>()
            .iter()
            .any(|event| event.reason.as_deref() == Some(reason))
    }

    pub fn set_ready(&mut self, node: &'static str, is_ready: bool) {
        self.down.retain(|name| *name != node);
        self.down.extend((!is_ready).then_some(node));
        self.cluster.beat(node);
        self.set::<Node>(
            node,
            "status.conditions",
            json!([{"type": "Ready", "status": if is_ready { "True" } else { "False" }}]),
        );
    }

    /// Lets this many seconds of cluster time pass.
    pub async fn run(&self, seconds: u64) {
        let api = &self.cluster.api;
        let steps = 12 + seconds / 10;
        for _ in 0..steps {
            tokio::time::sleep(Duration::from_millis(seconds * 1000 / steps)).await;
            for pod in api
                .all::<Pod>()
                .iter()
                .filter(|pod| pod.is_terminating() && !self.down.contains(&pod.node_name()))
            {
                api.remove::<Pod>(
                    "default",
                    pod.name(),
                    &DeleteOptions {
                        grace_seconds: Some(0),
                        ..DeleteOptions::default()
                    },
                );
            }
            if self.down.is_empty() {
                self.cluster.agents(|_| true);
            }
            for node in api
                .all::<Node>()
                .iter()
                .map(Object::name)
                .filter(|node| !self.down.contains(node))
            {
                self.cluster.beat(node);
                for volume in api
                    .all::<PersistentVolume>()
                    .iter()
                    .filter(|volume| volume.labels().contains_key(&format!("{MEMBER_PREFIX}{node}")))
                {
                    let report = self.report(node, volume);
                    self.annotate::<PersistentVolume>(
                        volume.name(),
                        &format!("{REPORT_PREFIX}{node}"),
                        &encode(&report),
                    );
                }
            }
        }
    }

    fn report(&self, node: &str, volume: &PersistentVolume) -> Report {
        let status = status_of(volume);
        let placement = &status.placement;
        let mut report = status.reports.get(node).cloned().unwrap_or_default();
        let seal = Seal {
            epoch: placement.epoch,
            time: self.cluster.clock.now(),
        };
        let claim = matching::claim_ref(volume).unwrap().name.clone().unwrap();
        let is_held = || {
            self.cluster.api.all::<Pod>().iter().any(|pod| {
                pod.node_name() == status.owner
                    && !pod.is_terminating()
                    && matching::pod_claims(pod).any(|used| used.name == claim)
            })
        };
        report.cleared = placement.retired.iter().map(|retired| retired.id).collect();
        for standby in placement.standbys.iter().filter(|standby| standby.node == node) {
            report.sealed.entry(standby.id).or_insert(seal);
        }
        match (&placement.handover, &placement.fill) {
            (_, Some(fill)) => report.installed = Some(Installed { id: fill.id, seal }),
            (Some(handover), _) if handover.to != node => report.copied = Some(handover.id),
            (Some(handover), _) if handover.phase == Phase::Install => {
                report.installed = Some(Installed {
                    id: handover.id,
                    seal,
                })
            }
            (Some(handover), _) if handover.phase == Phase::Stop && !is_held() => {
                _ = report.sealed.entry(handover.id).or_insert(seal)
            }
            _ => {}
        }
        report.backup = placement.backup.as_ref().map(|order| Backup {
            order: order.id,
            snapshot: "ab".into(),
            time: order.time,
            added_bytes: 1,
            lineage: None,
        });
        report.verified = placement.verify.as_ref().map(|order| Verification {
            order: order.id,
            snapshot: "ab".into(),
            time: order.time,
        });
        (self.tamper)(&status, &mut report);
        report
    }
}

fn status_of(volume: &PersistentVolume) -> Status {
    Status::from_annotations(record::owner(volume), volume.annotations()).unwrap()
}

fn scope<T: Object>() -> &'static str {
    if matches!(T::KIND, "Node" | "PersistentVolume" | "StorageClass") {
        ""
    } else {
        "default"
    }
}

pub fn pod_spec(claims: &[&str]) -> Value {
    let volumes: Vec<_> = claims
        .iter()
        .map(|name| json!({"name": name, "persistentVolumeClaim": {"claimName": name}}))
        .collect();
    json!({"volumes": volumes, "terminationGracePeriodSeconds": 30, "tolerations": [{"operator": "Exists", "effect": "NoExecute"}],
        "containers": [{"name": "c", "image": "i", "resources": {"requests": {"cpu": "400m"}}}]})
}
