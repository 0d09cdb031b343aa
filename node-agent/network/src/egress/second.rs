//! Egress of the second family: through sockets as long as the host itself has a way to the IPv6 world, refused at once while it
//! has none, so that clients go on with IPv4.

use std::{
    io,
    net::{Ipv6Addr, UdpSocket},
    time::Duration,
};

use ipnet::Ipv6Net;
use skiff_netns_proxy::netns::Namespace;
use tokio_util::task::AbortOnDropHandle;
use tracing::{info, warn};

use super::{Relay, Taken, to_sockets};
use crate::{
    Error, LINK_LOCAL,
    nftables::{Family, Rule},
};

/// IPv4 addresses as sockets of the other family name them; never seen on a wire.
const MAPPED: Ipv6Net = Ipv6Net::new_assert(Ipv6Addr::new(0, 0, 0, 0, 0, 0xffff, 0, 0), 96);

/// Pause between two looks at the host's routes. Nothing is sent for it.
const LOOK: Duration = Duration::from_secs(3);

/// Listens, and follows what the host has.
pub(super) async fn start(relay: &Relay) -> Result<Vec<AbortOnDropHandle<()>>, Error> {
    let (taken, mut tasks) = relay.listen(Family::V6).await?;
    let second = Second {
        relay: relay.clone(),
        taken,
    };
    let has_way = has_way(&relay.host).await;
    second.set(has_way).await?;
    tasks.push(AbortOnDropHandle::new(tokio::spawn(second.follow(has_way))));
    Ok(tasks)
}

struct Second {
    relay: Relay,
    taken: Taken,
}

impl Second {
    /// Opens the way of pods to the world, or closes it.
    async fn set(&self, has_way: bool) -> Result<(), Error> {
        let rules = carried(has_way.then_some(self.taken));
        self.relay.hand_over(Family::V6, rules, has_way).await
    }

    async fn follow(self, mut has_way: bool) {
        let mut looks = tokio::time::interval(LOOK);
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
    let looked = host.run(|| -> io::Result<()> {
        let socket = UdpSocket::bind(("::", 0))?;
        // Set aside for documentation (RFC 3849): only the route to it is asked for.
        socket.connect(("2001:db8::1", 9))
    });
    matches!(looked.await, Ok(Ok(())))
}

/// What leaves the cluster goes to our sockets; without those TCP is reset, which a client sees sooner than the
/// kernel's word that there is no route.
fn carried(taken: Option<Taken>) -> Vec<Rule> {
    let mut rules = vec![Rule::new().to(LINK_LOCAL).accept(), Rule::new().to(MAPPED).drop()];
    match taken {
        Some(taken) => rules.extend(to_sockets(Family::V6, taken)),
        None => rules.push(Rule::new().protocol(libc::IPPROTO_TCP as u8).reset()),
    }
    rules
}
