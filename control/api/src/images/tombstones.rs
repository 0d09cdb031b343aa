//! Ends the records of removed tags. A node runs its copy of a tag that the cluster does not know, because
//! that is how a restore looks. So a record stays until every node has dropped the tag.
//!
//! A node that is away delays this until it answers or its Node is deleted. A machine whose Node was deleted,
//! and that returns after `MIN_AGE`, can still run its copy.

use std::{collections::BTreeSet, time::Duration};

use futures::{StreamExt as _, stream};
use http::Method;
use skiff_store::key;
use skiff_tasks::retention;
use tokio::time::sleep;
use tracing::{debug, warn};

use super::{
    ImageService,
    catalog::{self, Name, Record as _},
    holders::{self, PARALLEL_NODES},
};
use crate::{keyspace, status::Status};

/// The least time that a record stays. It covers the machines that cannot be asked, because their Nodes were
/// deleted, and that come back.
const MIN_AGE: Duration = Duration::from_secs(30 * 86_400);
/// The delay of the first pass, for the nodes to connect. A laptop's cluster may never run for an hour.
const FIRST_DELAY: Duration = Duration::from_secs(60);
const INTERVAL: Duration = Duration::from_secs(3600);
const REQUEST_TIMEOUT: Duration = Duration::from_secs(60);

/// Expires records while this member leads. Runs no timer in a cluster without names.
#[tracing::instrument(name = "image_tombstones", skip_all)]
pub(super) async fn keep_expiring(service: &ImageService) {
    let store = service.storage.store();
    let mut delay = FIRST_DELAY;
    loop {
        catalog::wait_for_any(store, &[Name::PREFIX]).await;
        sleep(delay).await;
        delay = INTERVAL;
        let is_leader = store.leadership().borrow().is_leader;
        if is_leader && let Err(error) = expire(service).await {
            warn!(%error, "cannot expire the records of removed image tags");
        }
    }
}

/// Deletes the old records of the tags that no node has any more.
pub(super) async fn expire(service: &ImageService) -> Result<(), Status> {
    let store = service.storage.store();
    service.storage.fresh(None).await?;
    let mut due = catalog::list::<Name>(store, "")?;
    due.retain(|(_, record)| record.digest.is_none() && record.age() > retention::lifetime(MIN_AGE));
    if due.is_empty() {
        return Ok(());
    }
    // The keys are listed, so that a Node which cannot be read counts too.
    let nodes = keyspace::names(store, key::prefix("", "nodes", Some("")))?;
    if let Some(node) = nodes.iter().find(|node| !holders::is_ready(service, node)) {
        debug!(node, "the records of removed image tags wait for a node");
        return Ok(());
    }
    let on_node = |node: String| async move {
        let route = (Method::PUT, "/images/tags");
        holders::ask::<BTreeSet<String>>(service, &node, route, &(), REQUEST_TIMEOUT).await
    };
    let mut answers = stream::iter(nodes).map(on_node).buffer_unordered(PARALLEL_NODES);
    while let Some(answer) = answers.next().await {
        match answer {
            Ok(kept) => due.retain(|(name, _)| !kept.contains(name)),
            Err(error) => {
                debug!(%error, "the records of removed image tags wait for a node");
                return Ok(());
            }
        }
    }
    for (name, seen) in due {
        let delete = catalog::update(store, |edit| {
            if edit.get::<Name>(&name)?.as_ref() == Some(&seen) {
                edit.delete::<Name>(&name);
            }
            Ok(())
        });
        delete.await?;
    }
    Ok(())
}
