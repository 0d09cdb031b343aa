//! Finds the cluster's servers and agents, and asks each for its status.

use std::time::Duration;

use anyhow::{Context as _, Result, bail};
use futures::{StreamExt as _, TryStreamExt as _, stream};
use k8s_openapi::api::core::v1::Node;
use kube::ResourceExt as _;
use skiff_health::Group;
use skiff_objects::Conditions as _;

use super::{
    plan::{Observation, Target},
    remote::{CONCURRENCY, Remote, RequestError},
};
use crate::{earlier_releases, members, requests};

/// The time for a daemon to answer. A node needs some to connect again after a server's restart.
pub const ANSWER_TIMEOUT: Duration = Duration::from_secs(15);

/// Returns the daemons. While any server is of an earlier release, it returns only those of earlier releases,
/// because that server may be the one that answers, and passes on no request.
pub async fn run(remote: &Remote) -> Result<Vec<(Target, Observation)>> {
    let mut daemons = list(remote).await?;
    let is_earlier_server = |(target, is_earlier): &(Target, bool)| *is_earlier && target.is_server();
    if daemons.iter().any(is_earlier_server) {
        daemons.retain(|(_, is_earlier)| *is_earlier);
    }
    let observe = |(target, is_earlier): (Target, bool)| async move {
        if is_earlier {
            return Ok((target, Observation::EarlierRelease));
        }
        let limit = match target {
            Target::Node { is_ready: false, .. } => Duration::ZERO,
            _ => ANSWER_TIMEOUT,
        };
        let observation = match remote.ready_status(&target, limit).await {
            Ok(status) => Observation::Answered(status),
            Err(RequestError::EarlierRelease) => Observation::EarlierRelease,
            Err(RequestError::Refused(why)) if target.is_server() => bail!("ask {target}: {why}"),
            // A single node must not keep the others from their upgrade.
            Err(RequestError::Refused(why) | RequestError::Unanswered(why)) => Observation::Down(why),
        };
        Ok((target, observation))
    };
    stream::iter(daemons)
        .map(observe)
        .buffered(CONCURRENCY)
        .try_collect()
        .await
}

/// Returns each daemon, and whether its release lacks `skiff upgrade`. A real kubelet is left out.
async fn list(remote: &Remote) -> Result<Vec<(Target, bool)>> {
    let group = members::ask(&remote.client).await?;
    let group: Group = serde_json::from_value(group).context("parse the list of members")?;
    let mut daemons = Vec::new();
    for member in group.members {
        let is_earlier = member
            .version
            .as_deref()
            .is_none_or(earlier_releases::lacks_upgrade);
        let target = Target::Server {
            id: member.id,
            name: member.name,
            is_leader: group.leader == Some(member.id),
        };
        daemons.push((target, is_earlier));
    }
    for node in requests::list::<Node>(&remote.client).await? {
        let info = node.status.as_ref().and_then(|status| status.node_info.as_ref());
        if let Some(version) = info.and_then(|info| info.container_runtime_version.strip_prefix("skiff://")) {
            let target = Target::Node {
                name: node.name_any(),
                is_ready: node.is_ready(),
            };
            daemons.push((target, earlier_releases::lacks_upgrade(version)));
        }
    }
    Ok(daemons)
}
