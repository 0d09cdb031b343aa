//! IPv6 egress. It goes through sockets while the host has an IPv6 default route, and is refused at once
//! while it has none, so that clients fall back to IPv4.

use std::{net::Ipv6Addr, time::Duration};

use ipnet::Ipv6Net;
use skiff_netns_proxy::{netns::Namespace, succession::Task};
use tracing::{info, warn};

use super::{Delivery, Listeners, Relay, to_sockets};
use crate::{
    Error, LINK_LOCAL,
    local_addresses::{self, ELSEWHERE_V6},
    nftables::{Family, Rule},
};

/// IPv4-mapped addresses, which never appear on a wire.
const MAPPED: Ipv6Net = Ipv6Net::new_assert(Ipv6Addr::new(0, 0, 0, 0, 0, 0xffff, 0, 0), 96);

/// Interval between checks of the host's routes. A check sends nothing.
const POLL_INTERVAL: Duration = Duration::from_secs(3);

/// Opens the listeners, and follows the host's routes.
pub(super) async fn start(relay: &Relay) -> Result<Vec<Task>, Error> {
    let (listeners, mut tasks) = relay.listen(Family::V6).await?;
    let egress = Ipv6Egress {
        relay: relay.clone(),
        listeners,
    };
    let has_default_route = has_default_route(&relay.host).await;
    egress.set(has_default_route).await?;
    tasks.push(Task::from(tokio::spawn(egress.follow(has_default_route))));
    Ok(tasks)
}

struct Ipv6Egress {
    relay: Relay,
    listeners: Listeners,
}

impl Ipv6Egress {
    /// Enables or disables pods' IPv6 egress.
    async fn set(&self, has_default_route: bool) -> Result<(), Error> {
        let rules = forwarding_rules(has_default_route.then_some(self.listeners));
        let delivery = if has_default_route {
            Delivery::Local
        } else {
            Delivery::Unrouted
        };
        self.relay.hand_over(Family::V6, rules, delivery).await
    }

    #[tracing::instrument(name = "IPv6 egress", skip_all)]
    async fn follow(self, mut has_default_route: bool) {
        let mut ticks = tokio::time::interval(POLL_INTERVAL);
        ticks.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
        loop {
            ticks.tick().await;
            let has_route_now = self::has_default_route(&self.relay.host).await;
            if has_route_now == has_default_route {
                continue;
            }
            match self.set(has_route_now).await {
                Ok(()) => {
                    info!(
                        has_default_route = has_route_now,
                        "the host's IPv6 default route changed"
                    );
                    has_default_route = has_route_now;
                }
                Err(error) => warn!(%error, "failed to set up IPv6 egress"),
            }
        }
    }
}

/// Whether the host has a route to the world.
async fn has_default_route(host: &Namespace) -> bool {
    let source = host.run(|| local_addresses::towards(ELSEWHERE_V6));
    matches!(source.await, Ok(Ok(_)))
}

/// Returns the rules that send outbound traffic to our sockets. Without sockets TCP is reset, which a client
/// notices sooner than the kernel's "no route" error.
fn forwarding_rules(listeners: Option<Listeners>) -> Vec<Rule> {
    let mut rules = vec![Rule::new().to(LINK_LOCAL).accept(), Rule::new().to(MAPPED).drop()];
    match listeners {
        Some(listeners) => rules.extend(to_sockets(Family::V6, listeners)),
        None => rules.push(Rule::new().protocol(libc::IPPROTO_TCP as u8).reset()),
    }
    rules
}
