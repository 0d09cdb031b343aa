//! Reads the volumes' reclaim policies from the stopped store. A node's own record of a policy may be out of
//! date, so it can only keep a volume, and never lets a purge delete one.

use std::collections::BTreeMap;

use anyhow::{Context as _, Result, ensure};
use k8s_openapi::api::core::v1::PersistentVolume;
use skiff_control::{members::identity::Identity, snapshot::Offline};
use skiff_node_agent::volumes::{Owner, Store};

use crate::{
    node::volumes,
    paths::{Paths, exists},
    topology::{Layout, Node},
};

/// The start of the keys of PersistentVolumes in the store.
const PREFIX: &str = "/registry/core/persistentvolumes/";

/// The reclaim policies of a cluster's volumes.
#[derive(Debug, PartialEq)]
pub enum Policies {
    /// The policies do not decide, because the cluster may outlive this node.
    Elsewhere,
    /// A store cannot be read in full.
    Unreadable,
    /// The policy of each volume, by name.
    Stored(BTreeMap<String, String>),
}

impl Policies {
    /// Reads the policies of a stopped cluster. Records each `Retain` with its volume, because a purge that
    /// is interrupted may leave only an outdated store. Enters the pods' user namespace if there are volumes.
    pub fn load(paths: &Paths) -> Result<Self> {
        // All servers of a cluster with several local nodes end with this machine.
        let has_layout = Layout::exists(&paths.data);
        if !has_layout && !is_only_server(paths) {
            return Ok(Self::Elsewhere);
        }
        let nodes = if has_layout {
            Node::all(paths).into_iter().map(|node| node.paths).collect()
        } else {
            vec![paths.clone()]
        };
        let stores = Vec::from_iter(nodes.iter().map(volumes::store));
        if !stores.iter().any(Store::may_have_volumes) {
            return Ok(Self::Stored(BTreeMap::new()));
        }
        // Opening a store starts threads, after which no user namespace can be entered.
        skiff_node_agent::map_ids()?;
        let policies = match read(&nodes) {
            Ok(policies) => policies,
            Err(error) => {
                eprintln!("skiff: warning: cannot read the volumes' reclaim policies: {error:#}");
                return Ok(Self::Unreadable);
            }
        };
        for store in &stores {
            if let Err(error) = record(&policies, store) {
                eprintln!("skiff: warning: failed to record a volume's reclaim policy: {error:#}");
            }
        }
        Ok(Self::Stored(policies))
    }
}

/// Whether this machine is its cluster's only server. False if the key or the members cannot be read.
fn is_only_server(paths: &Paths) -> bool {
    let is_alone = |own: Identity| own.members.iter().all(|member| member.id == own.id);
    paths.ca_key().exists() && Identity::load(&paths.data).ok().flatten().is_some_and(is_alone)
}

/// Reads the stores of these nodes. One of several servers may have missed a change, so `Delete` counts only
/// if no store has another policy.
fn read(nodes: &[Paths]) -> Result<BTreeMap<String, String>> {
    let mut policies = BTreeMap::new();
    for node in nodes {
        let dir = node.data.join("store");
        if !exists(&dir)? {
            continue;
        }
        let member = Identity::load(&node.data)?.unwrap_or_else(Identity::first).id;
        let store = Offline::open(&dir, member).with_context(|| format!("open {dir:?}"))?;
        ensure!(store.lost() == 0, "the end of the log in {dir:?} is corrupt");
        for value in store.values(PREFIX).values() {
            let volume: PersistentVolume = serde_json::from_slice(value)
                .with_context(|| format!("parse a PersistentVolume in {dir:?}"))?;
            let policy = volume.spec.and_then(|spec| spec.persistent_volume_reclaim_policy);
            if let Some((name, policy)) = volume.metadata.name.zip(policy)
                && policies.get(&name).is_none_or(|known| known == "Delete")
            {
                policies.insert(name, policy);
            }
        }
    }
    Ok(policies)
}

/// Records each `Retain` with its volume.
fn record(policies: &BTreeMap<String, String>, store: &Store) -> Result<()> {
    for volume in store.list()? {
        let is_retained = policies
            .get(&volume.name)
            .is_some_and(|policy| policy == "Retain");
        if is_retained && store.owner(&volume)? == Owner::ThisNode {
            store.retain(&volume)?;
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use serde_json::json;
    use skiff_store::{Config, Op, Txn, Value, key};

    use super::*;

    /// Creates a stopped server whose volume `pv` has this policy.
    async fn server(dir: &std::path::Path, policy: &str) -> Paths {
        let paths = Paths::new(dir.join(policy), dir.join("run"));
        std::fs::create_dir(&paths.data).unwrap();
        let store = skiff_store::Store::open(Config::new(paths.data.join("store")))
            .await
            .unwrap();
        let volume = json!({"metadata": {"name": "pv"}, "spec": {"persistentVolumeReclaimPolicy": policy}});
        let value = Value {
            bytes: volume.to_string().into(),
            revision_at: None,
        };
        let put = Op::Put(key::object("", "persistentvolumes", "", "pv"), value);
        let txn = Txn {
            compare: Vec::new(),
            ops: vec![put],
        };
        store.commit(txn).await.unwrap();
        store.close().await.unwrap();
        paths
    }

    #[tokio::test]
    async fn a_retain_in_any_store_counts_and_a_store_that_cannot_be_read_is_an_error() {
        let dir = tempfile::tempdir().unwrap();
        let stale = server(dir.path(), "Delete").await;
        let current = server(dir.path(), "Retain").await;
        let worker = Paths::new(dir.path().join("worker"), dir.path().join("run"));
        let policy = |nodes: [&Paths; 2]| read(&nodes.map(Paths::clone)).map(|found| found["pv"].clone());
        assert_eq!(policy([&stale, &worker]).unwrap(), "Delete");
        assert_eq!(policy([&stale, &current]).unwrap(), "Retain");
        assert_eq!(policy([&current, &stale]).unwrap(), "Retain");
        std::fs::write(current.data.join("store/FORMAT"), "nonsense").unwrap();
        policy([&stale, &current]).unwrap_err();
    }
}
