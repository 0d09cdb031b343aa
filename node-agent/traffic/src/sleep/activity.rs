//! Tells the leader for how long Services have been idle on this node.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use skiff_netns_proxy::Proxy;
use skiff_protocol::sleep::Activity;
use tokio::time::timeout;

use super::{Sleeper, Sleepers};

/// The wait for an expected withdrawal to arrive, and again for the HTTP proxy to apply it.
const WITHDRAWAL_TIMEOUT: Duration = Duration::from_millis(500);

/// Returns the activity by UID. `asked` has the withdrawal that the leader expects of each Service, if any.
/// `routes_applied` resolves when the HTTP proxy has all endpoints that were published before its first poll.
///
/// Clients are counted after the withdrawal is in force, so no uncounted client can have reached an old
/// endpoint.
pub(crate) async fn report(
    sleepers: &Sleepers,
    proxy: &Proxy,
    asked: &BTreeMap<String, Option<String>>,
    routes_applied: impl Future<Output = ()>,
) -> BTreeMap<String, Activity> {
    let mut services = sleepers.services.subscribe();
    let lags = |sleeper: &Sleeper| {
        asked
            .get(&sleeper.uid)
            .is_some_and(|id| id.is_some() && *id != sleeper.withdrawal)
    };
    let _ = timeout(
        WITHDRAWAL_TIMEOUT,
        services.wait_for(|all| !all.values().any(lags)),
    )
    .await;
    let (before, gates): (Vec<_>, Vec<_>) = services
        .borrow()
        .iter()
        .filter(|(_, sleeper)| asked.contains_key(&sleeper.uid))
        .map(|(name, sleeper)| {
            (
                (name.clone(), sleeper.withdrawal.clone()),
                Arc::clone(&sleeper.gate),
            )
        })
        .unzip();
    let is_in_force = before.iter().any(|(_, id)| id.is_some())
        && timeout(WITHDRAWAL_TIMEOUT, routes_applied).await.is_ok();
    let idle_times = proxy.idle_times(&gates).await;
    let services = services.borrow();
    let reports = before
        .into_iter()
        .zip(idle_times)
        .filter_map(|((name, withdrawal), idle)| {
            let sleeper = services.get(&name)?;
            let activity = Activity {
                idle_millis: idle.map(|idle| idle.as_millis() as u64),
                withdrawal: withdrawal.filter(|id| is_in_force && sleeper.withdrawal.as_ref() == Some(id)),
            };
            Some((sleeper.uid.clone(), activity))
        });
    reports.collect()
}
