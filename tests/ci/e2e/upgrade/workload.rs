//! An application that runs through an upgrade: a Deployment and a Service on each node.

use anyhow::{Context, Result, ensure};
use k8s_openapi::api::core::v1::Pod;
use kube::api::ListParams;
use serde_json::{Value, json};
use skiff_tests::{Cluster, Namespace, container_status, eventually, is_ready, web_deployment};

use crate::{has, same};

/// Prints the PID and start time of the process that wrote `/state/pid`, which any restart changes.
const IDENTITY: &str = "cut -d ' ' -f 1,22 /proc/$(cat /state/pid)/stat; cat /secret/password";

pub struct Workload<'c> {
    ns: Namespace<'c>,
    replicas: Vec<Replica>,
}

struct Replica {
    /// Names the node, and its Deployment and Service.
    node: String,
    pod: String,
    /// Output of [`IDENTITY`] before the upgrade.
    identity: String,
}

impl<'c> Workload<'c> {
    /// Starts one pod on each node, with volumes, behind a NetworkPolicy.
    pub fn start(cluster: &'c Cluster, nodes: &[&str]) -> Result<Self> {
        let ns = cluster.namespace()?;
        ns.apply(&[
            json!({"apiVersion": "v1", "kind": "Secret", "metadata": {"name": "secret"},
                "stringData": {"password": "swordfish"}}),
            json!({"apiVersion": "networking.k8s.io/v1", "kind": "NetworkPolicy", "metadata": {"name": "own-namespace"},
                "spec": {"podSelector": {}, "ingress": [{"from": [{"podSelector": {}}]}]}}),
        ])?;
        let mut replicas = Vec::new();
        for (index, node) in nodes.iter().enumerate() {
            ns.apply(&manifests(node, &cluster.image("v1")?, index == 0))?;
            let pod = ready_pod(&ns, node)?;
            replicas.push(Replica {
                identity: shell(&ns, &pod, IDENTITY)?,
                node: (*node).to_owned(),
                pod,
            });
        }
        let workload = Self { ns, replicas };
        workload.check()?;
        Ok(workload)
    }

    /// Checks that no container has restarted, and that exec, logs, DNS and Services work between all nodes.
    pub fn check(&self) -> Result<()> {
        for replica in &self.replicas {
            // The node's stream to a restarted server takes a moment to reconnect.
            let identity = eventually("kubectl exec", || {
                self.ns
                    .kubectl(["exec", &replica.pod, "-c", "state", "--", "sh", "-c", IDENTITY])
                    .succeeds()
            })?;
            same(&identity, &replica.identity)?;
            same(restarts(&self.ns.wait_ready(&replica.pod)?), Some(0))?;
            same(
                self.ns
                    .kubectl(["logs", &replica.pod, "-c", "state"])
                    .succeeds()?
                    .as_str(),
                "started\n",
            )?;
        }
        self.check_traffic()
    }

    /// Checks that each pod reaches the Service of each node by name.
    pub fn check_traffic(&self) -> Result<()> {
        for replica in &self.replicas {
            for target in &self.replicas {
                let request = format!("timeout 3 wget -q -O - http://{}/", target.node);
                eventually(&format!("{} to reach {}", replica.node, target.node), || {
                    has(&shell(&self.ns, &replica.pod, &request)?, &[&target.pod])
                })?;
            }
        }
        Ok(())
    }

    /// Checks that the new agents can restart containers in pods that the old ones started, and replace those
    /// pods.
    pub fn check_still_managed(&self) -> Result<()> {
        for replica in &self.replicas {
            // The container's end may cut the exec off.
            let _ = shell(&self.ns, &replica.pod, "kill $(cat /state/pid)");
            self.ns.wait_pod(&replica.pod, "to restart", |pod| {
                restarts(pod) == Some(1) && is_ready(pod)
            })?;
            self.ns.kubectl(["delete", "pod", &replica.pod]).succeeds()?;
            ensure!(ready_pod(&self.ns, &replica.node)? != replica.pod);
        }
        Ok(())
    }
}

fn manifests(node: &str, image: &str, shares_pids: bool) -> [Value; 2] {
    let mut deployment = web_deployment(node, image, 1);
    let spec = &mut deployment["spec"]["template"]["spec"];
    spec["nodeSelector"] = json!({"kubernetes.io/hostname": node});
    spec["shareProcessNamespace"] = shares_pids.into();
    spec["volumes"] =
        json!([{"name": "state", "emptyDir": {}}, {"name": "secret", "secret": {"secretName": "secret"}}]);
    let script = "trap exit TERM; echo started; echo $$ >/state/pid; sleep 100000 & wait";
    let state = json!({
        "name": "state", "image": image, "command": ["sh", "-c", script.replace('$', "$$")],
        "volumeMounts": [{"name": "state", "mountPath": "/state"}, {"name": "secret", "mountPath": "/secret"}],
        "startupProbe": {"exec": {"command": ["test", "-s", "/state/pid"]}, "periodSeconds": 1, "timeoutSeconds": 30,
            "failureThreshold": 60},
    });
    spec["containers"] = json!([spec["containers"][0], state]);
    let service = json!({
        "apiVersion": "v1", "kind": "Service", "metadata": {"name": node},
        "spec": {"selector": {"app": node}, "ports": [{"port": 80, "targetPort": "http"}]},
    });
    [deployment, service]
}

/// Waits for the ready pod of a Deployment and returns its name.
fn ready_pod(ns: &Namespace<'_>, deployment: &str) -> Result<String> {
    let selector = ListParams::default().labels(&format!("app={deployment}"));
    eventually("a ready pod", || {
        let pods = ns.cluster().block_on(ns.api::<Pod>().list(&selector))?;
        let ready = pods.iter().find(|pod| is_ready(pod));
        ready
            .and_then(|pod| pod.metadata.name.clone())
            .with_context(|| format!("{:?}", pods.items))
    })
}

fn shell(ns: &Namespace<'_>, pod: &str, script: &str) -> Result<String> {
    ns.exec(pod, Some("state"), &["sh", "-c", script])
}

/// Restarts of both containers together.
fn restarts(pod: &Pod) -> Option<i32> {
    let count = |name| container_status(pod, name).map(|status| status.restart_count);
    Some(count("web")? + count("state")?)
}
