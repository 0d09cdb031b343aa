//! Persistent volumes that are in use through an upgrade: one on each node.

use std::fs;

use anyhow::{Result, ensure};
use jiff::Timestamp;
use serde_json::{Value, json};
use skiff_tests::{Cluster, Host, Namespace, eventually, shell_pod};
use tempfile::TempDir;

use super::Releases;
use crate::{has, same};

pub struct Volumes<'c> {
    ns: Namespace<'c>,
    /// The nodes, each of which gives its name to a claim and its pod. Empty if the old release has no
    /// volumes.
    nodes: Vec<&'c Host>,
}

/// Returns a pod with a claim at `/data`.
pub fn pod_with_claim(name: &str, claim: &str, image: &str, script: &str) -> Value {
    let mut pod = shell_pod(name, image, script);
    pod["spec"]["volumes"] = json!([{"name": "data", "persistentVolumeClaim": {"claimName": claim}}]);
    pod["spec"]["containers"][0]["volumeMounts"] = json!([{"name": "data", "mountPath": "/data"}]);
    pod
}

impl<'c> Volumes<'c> {
    /// Starts a pod on each node that has written one line to a new volume.
    pub fn start(releases: &Releases, cluster: &'c Cluster, nodes: &[&'c Host]) -> Result<Self> {
        let volumes = Self {
            ns: cluster.namespace()?,
            nodes: if releases.old_is_at_least(2)? {
                nodes.to_vec()
            } else {
                Vec::new()
            },
        };
        for node in &volumes.nodes {
            let spec =
                json!({"accessModes": ["ReadWriteOncePod"], "resources": {"requests": {"storage": "1Gi"}}});
            volumes
                .ns
                .apply(&[json!({"apiVersion": "v1", "kind": "PersistentVolumeClaim",
                "metadata": {"name": node.name()}, "spec": spec})])?;
            volumes.append(node.name(), "old\n", "old")?;
        }
        Ok(volumes)
    }

    /// Gives the first volume a standby copy on the second node, and a backup, if the old release has those.
    pub fn protect(&self, releases: &Releases) -> Result<Option<TempDir>> {
        if !releases.old_is_at_least(3)? {
            return Ok(None);
        }
        let dir = tempfile::Builder::new()
            .prefix("repository-")
            .tempdir_in("/tmp")?;
        let cluster = self.ns.cluster();
        let password = cluster.home().join("password");
        fs::write(&password, "correct horse")?;
        [dir.path(), &password]
            .into_iter()
            .try_for_each(|path| cluster.user().own(path))?;
        let base = dir.path().display();
        let password = password.display();
        cluster
            .skiff(format!(
                "volume repository add nas {base} --password-file {password}"
            ))
            .succeeds()?;
        let settings = "skiff.dev/quiesce=stop skiff.dev/standby-interval=2s skiff.dev/backup-repository=nas skiff.dev/backup-keep=last=1";
        self.ns
            .kubectl(format!("annotate pvc {} {settings}", self.nodes[0].name()))
            .succeeds()?;
        self.wait_for_standby()?;
        self.on_first("backup")?;
        Ok(Some(dir))
    }

    /// Checks that the new release restores and expires the old one's backup, and goes on with its standby
    /// copy.
    pub fn check_still_protected(&self) -> Result<()> {
        let old = self.on_first("backups -o json")?;
        self.on_first("verify")?;
        self.wait_for_standby()?;
        self.on_first("backup")?;
        let new: Vec<Value> = serde_json::from_str(&self.on_first("backups -o json")?)?;
        ensure!(
            matches!(&new[..], [only] if only["id"].as_str().is_some_and(|id| !old.contains(id))),
            "{new:?}"
        );
        let status: Value = serde_json::from_str(&self.on_first("status -o json")?)?;
        same([&status["problems"], &status["otherCopies"]], [&json!([]); 2])?;
        self.ns
            .kubectl(format!(
                "annotate pvc {} skiff.dev/standby-interval-",
                self.nodes[0].name()
            ))
            .succeeds()?;
        eventually("the standby copy to be deleted", || {
            same(self.nodes[1].skiff("volume list").succeeds()?.lines().count(), 2)
        })
    }

    fn on_first(&self, command: &str) -> Result<String> {
        self.ns
            .cluster()
            .skiff(format!(
                "volume {command} {}/{}",
                self.ns.name(),
                self.nodes[0].name()
            ))
            .succeeds()
    }

    fn wait_for_standby(&self) -> Result<()> {
        let now = Timestamp::now();
        eventually("an update of the standby copy", || {
            let status: Value = serde_json::from_str(&self.on_first("status -o json")?)?;
            ensure!(
                status["standbys"][0]["time"]
                    .as_str()
                    .and_then(|time| time.parse().ok())
                    > Some(now),
                "{status}"
            );
            Ok(())
        })
    }

    /// Checks that each pod has started again, and has found the line of its first start.
    pub fn check_reopened(&self) -> Result<()> {
        for node in &self.nodes {
            eventually("the line of the first start", || {
                has(
                    &self.ns.kubectl(["logs", node.name()]).succeeds()?,
                    &["old\nold\n"],
                )
            })?;
        }
        Ok(())
    }

    /// Checks that the new release knows the volumes to be in use, gives them to new pods, and deletes them
    /// with their claims.
    pub fn check_still_managed(&self) -> Result<()> {
        for node in &self.nodes {
            let name = node.name();
            let listed = || {
                Ok(serde_json::from_str::<Vec<Value>>(
                    &node.skiff("volume list -o json").succeeds()?,
                )?)
            };
            let volumes: Result<_> = listed();
            same(
                volumes?.iter().map(|volume| &volume["inUse"]).collect(),
                vec![&json!(true)],
            )?;
            self.ns.kubectl(["delete", "pod", name]).succeeds()?;
            self.append(name, "old\nnew\n", "new")?;
            self.ns.kubectl(["delete", "pod,pvc", name]).succeeds()?;
            eventually("the data to be deleted", || {
                let left = listed()?;
                ensure!(left.is_empty(), "{left:?}");
                Ok(())
            })?;
        }
        Ok(())
    }

    /// Starts a pod on a node that adds a line to its volume, which must then hold `expected`.
    fn append(&self, node: &str, expected: &str, line: &str) -> Result<()> {
        let script = format!("trap exit TERM; echo {line} >>/data/file; cat /data/file; sleep 100000 & wait");
        let mut pod = pod_with_claim(node, node, &self.ns.cluster().image("v1")?, &script);
        pod["spec"]["restartPolicy"] = "Always".into();
        pod["spec"]["nodeSelector"] = json!({"kubernetes.io/hostname": node});
        self.ns.apply(&[pod])?;
        self.ns.wait_ready(node)?;
        eventually("the volume's content", || {
            has(&self.ns.kubectl(["logs", node]).succeeds()?, &[expected])
        })
    }
}
