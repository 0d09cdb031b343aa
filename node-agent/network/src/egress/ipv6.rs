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
    let (taken, mut tasks) = relay.listen(Family::V6).await?;
    let second = Ipv6Egress {
        relay: relay.clone(),
        taken,
    };
    let has_way = has_way(&relay.host).await;
    second.set(has_way).await?;
    tasks.push(Task::from(tokio::spawn(second.follow(has_way))));
    Ok(tasks)
}

struct Ipv6Egress {
    relay: Relay,
    taken: Listeners,
}

impl Ipv6Egress {
    /// Enables or disables pods' IPv6 egress.
    async fn set(&self, has_way: bool) -> Result<(), Error> {
        let rules = carried(has_way.then_some(self.taken));
        let delivery = if has_way {
            Delivery::Local
        } else {
            Delivery::Unrouted
        };
        self.relay.hand_over(Family::V6, rules, delivery).await
    }

    async fn follow(self, mut has_way: bool) {
        let mut looks = tokio::time::interval(POLL_INTERVAL);
        looks.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
        loop {
            looks.tick().await;
            let now = self::has_way(&self.relay.host).await;
            if now == has_way {
                continue;
            }
            match self.set(now).await {
                Ok(()) => {
                    info!(has_way = now, "the host's IPv6 default route changed");
                    has_way = now;
                }
                Err(error) => warn!(%error, "failed to set up IPv6 egress"),
            }
        }
    }
}

/// Whether the host has a route to the world.
async fn has_way(host: &Namespace) -> bool {
    let looked = host.run(|| local_addresses::towards(ELSEWHERE_V6));
    matches!(looked.await, Ok(Ok(_)))
}

/// Returns the rules that send outbound traffic to our sockets. Without sockets TCP is reset, which a client
/// notices sooner than the kernel's "no route" error.
fn carried(taken: Option<Listeners>) -> Vec<Rule> {
    let mut rules = vec![Rule::new().to(LINK_LOCAL).accept(), Rule::new().to(MAPPED).drop()];
    match taken {
        Some(taken) => rules.extend(to_sockets(Family::V6, taken)),
        None => rules.push(Rule::new().protocol(libc::IPPROTO_TCP as u8).reset()),
    }
    rules
}
