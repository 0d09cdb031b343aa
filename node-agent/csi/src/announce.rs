//! Writes the registered drivers to the CSINode, and their node IDs and topology to the Node.

use std::{sync::Arc, time::Duration};

use http::Method;
use serde_json::{Value, json};
use skiff_formats::json;
use skiff_node_client::retry;

use crate::{
    api::STORAGE,
    context::Context,
    error::Error,
    messages::{Map, NodeInfo},
};

/// The Node annotation that holds a JSON object from driver names to node IDs.
const NODE_IDS: &str = "csi.volume.kubernetes.io/nodeid";

/// How long the drivers of an earlier agent have to register again.
const EXPIRY: Duration = Duration::from_secs(60);

/// Removes the drivers that left while no agent ran.
pub(crate) async fn expire(context: Arc<Context>) {
    let mut own = context.node.object.subscribe();
    let node = own
        .wait_for(Option::is_some)
        .await
        .ok()
        .and_then(|node| node.clone());
    let Some(text) = node.and_then(|node| node.metadata.annotations.as_ref()?.get(NODE_IDS).cloned()) else {
        return;
    };
    let ids = match parse_ids(&text) {
        Ok(ids) => ids,
        Err(error) => {
            error.log("failed to find the CSI drivers of an earlier agent");
            return;
        }
    };
    tokio::time::sleep(EXPIRY).await;
    context.drivers.send_modify(|drivers| {
        for name in ids.into_keys() {
            drivers.entry(name).or_default();
        }
    });
    context.announce.notify_one();
}

/// Parses the annotation [`NODE_IDS`]. Like the kubelet, the node never overwrites one that does not parse.
/// Source: `buildNodeIDMapFromAnnotation` in Kubernetes' `nodeinfomanager.go`.
fn parse_ids(text: &str) -> Result<Map, Error> {
    if text.is_empty() {
        return Ok(Map::new());
    }
    let ids: Option<Map> = serde_json::from_str(text).map_err(Error::NodeIds)?;
    Ok(ids.unwrap_or_default())
}

/// Announces all drivers after a deregistration, a failed write, or the recreation of the Node.
#[tracing::instrument(name = "csi_announcer", skip_all)]
pub(crate) async fn keep(context: Arc<Context>) {
    let mut own = context.node.object.subscribe();
    let mut backoff = retry::backoff(Duration::from_secs(30));
    loop {
        let uid = own.borrow().as_ref().map(|node| node.metadata.uid.clone());
        let names: Vec<_> = context.drivers.borrow().keys().cloned().collect();
        let mut outcome = Ok(());
        for name in names {
            outcome = outcome.and(Box::pin(sync(&context, &name)).await);
        }
        if let Err(error) = outcome {
            error.log("failed to announce a CSI driver");
            tokio::time::sleep(backoff.next_jittered()).await;
            continue;
        }
        backoff.reset();
        tokio::select! {
            () = context.announce.notified() => {}
            _ = own.wait_for(|node| node.as_ref().map(|node| &node.metadata.uid) != uid.as_ref()) => {}
        }
    }
}

/// Adds, updates or removes one driver. The entries of others stay, because they may be about to register
/// with a new agent.
pub(crate) async fn sync(context: &Context, driver: &str) -> Result<(), Error> {
    let _guard = context.announcing.lock().await;
    let instance = context.instance(driver);
    let info = instance.as_ref().map(|instance| &instance.info);
    let node = context.api.get(&context.node_path()).await?;
    // The labels are written first, because provisioners expect one for each topology key in the CSINode.
    if let Some(patch) = node_patch(&node["metadata"], driver, info)? {
        context
            .api
            .send(Method::PATCH, &context.node_path(), patch)
            .await?;
    }
    write_csi_node(
        context,
        &node["metadata"]["uid"],
        driver,
        info.map(|info| entry(driver, info)),
    )
    .await?;
    context.drivers.send_if_modified(|drivers| {
        drivers.retain(|name, instances| name != driver || info.is_some() || !instances.is_empty());
        false
    });
    Ok(())
}

fn topology(info: Option<&NodeInfo>) -> Map {
    let topology = info.and_then(|info| info.accessible_topology.as_ref());
    topology
        .map(|topology| topology.segments.clone())
        .unwrap_or_default()
}

/// Returns the change to the Node, if any. Labels stay after a deregistration, because PersistentVolumes
/// refer to them.
fn node_patch(metadata: &Value, driver: &str, info: Option<&NodeInfo>) -> Result<Option<Value>, Error> {
    let mut labels = Map::new();
    for (key, value) in topology(info) {
        match metadata["labels"][&key].as_str() {
            None => {
                labels.insert(key, value);
            }
            Some(known) if known == value => {}
            Some(_) => return Err(Error::Topology { key, value }),
        }
    }
    let text = metadata["annotations"][NODE_IDS].as_str().unwrap_or_default();
    let mut ids = parse_ids(text)?;
    let id = info.map(|info| info.node_id.clone());
    if ids.remove(driver) == id && labels.is_empty() {
        return Ok(None);
    }
    ids.extend(id.map(|id| (driver.to_owned(), id)));
    let ids = (!ids.is_empty()).then(|| json!(ids).to_string());
    Ok(Some(
        json!({"metadata": {"labels": labels, "annotations": {NODE_IDS: ids}}}),
    ))
}

fn entry(driver: &str, info: &NodeInfo) -> Value {
    let keys: Vec<_> = topology(Some(info)).into_keys().collect();
    let mut entry = json!({"name": driver, "nodeID": info.node_id, "topologyKeys": keys});
    if info.max_volumes_per_node > 0 {
        entry["allocatable"] = json!({"count": info.max_volumes_per_node.min(i32::MAX.into())});
    }
    entry
}

async fn write_csi_node(
    context: &Context,
    node_uid: &Value,
    driver: &str,
    entry: Option<Value>,
) -> Result<(), Error> {
    let api = &context.api;
    let name = &context.node.name;
    let collection = format!("{STORAGE}/csinodes");
    let path = format!("{collection}/{name}");
    let mut object = api.get_or_null(&path).await?;
    // A CSINode that an earlier Node owns is replaced, because the garbage collector may be about to delete
    // it.
    if !object.is_null() && object["metadata"]["ownerReferences"][0]["uid"] != *node_uid {
        api.send(Method::DELETE, &path, Value::Null).await?;
        context.announce.notify_one();
        object = Value::Null;
    }
    if object.is_null() {
        let Some(entry) = entry else { return Ok(()) };
        let owner = json!({"apiVersion": "v1", "kind": "Node", "name": name, "uid": node_uid});
        let object = json!({
            "apiVersion": "storage.k8s.io/v1", "kind": "CSINode",
            "metadata": {"name": name, "ownerReferences": [owner]}, "spec": {"drivers": [entry]},
        });
        return api.send(Method::POST, &collection, object).await.map(drop);
    }
    let mut drivers = json::list(&object, "spec.drivers").to_vec();
    let write = |drivers: &[Value]| api.send(Method::PATCH, &path, json!({"spec": {"drivers": drivers}}));
    if let Some(index) = drivers.iter().position(|known| known["name"] == driver) {
        let mut known = drivers.remove(index);
        known["topologyKeys"] = json::list(&known, "topologyKeys").into();
        if Some(known) == entry {
            return Ok(());
        }
        // An entry is immutable, so a change takes two writes.
        write(&drivers).await?;
    }
    if let Some(entry) = entry {
        drivers.push(entry);
        write(&drivers).await?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::messages::Topology;

    #[test]
    fn a_driver_changes_only_its_own_id_and_no_existing_label() {
        let segments = [("zone".into(), "a".into())].into();
        let info = NodeInfo {
            node_id: "2".into(),
            max_volumes_per_node: 0,
            accessible_topology: Some(Topology { segments }),
        };
        let patch = |metadata: &Value, info| {
            let patch = node_patch(metadata, "new", info).unwrap();
            patch.map(|patch| patch["metadata"].clone())
        };
        let before = json!({"labels": {}, "annotations": {NODE_IDS: r#"{"old":"1"}"#}});
        let after = json!({"labels": {"zone": "a"}, "annotations": {NODE_IDS: r#"{"new":"2","old":"1"}"#}});
        assert_eq!(patch(&before, Some(&info)), Some(after.clone()));
        assert_eq!(patch(&after, Some(&info)), None);
        assert_eq!(patch(&after, None), Some(before));
        let clash = node_patch(&json!({"labels": {"zone": "b"}}), "new", Some(&info));
        assert!(matches!(clash, Err(Error::Topology { .. })));
    }

    #[test]
    fn node_ids_that_do_not_parse_are_not_overwritten() {
        let info = NodeInfo {
            node_id: "2".into(),
            max_volumes_per_node: 0,
            accessible_topology: None,
        };
        let patch = |text: &str| node_patch(&json!({"annotations": {NODE_IDS: text}}), "new", Some(&info));
        assert!(matches!(patch(r#"{"old":"1""#), Err(Error::NodeIds(_))));
        assert!(patch("").is_ok() && patch("null").is_ok());
    }
}
