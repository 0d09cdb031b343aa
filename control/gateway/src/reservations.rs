//! Finds the reservations of listeners, which are the claims that they have been granted.
//!
//! The leader records each reservation in the listener's condition [`CONDITION`], where tenants cannot write
//! and every server finds it. A record counts until it is overwritten, even if the listener has changed or is
//! gone. Otherwise a tenant could let another take its port, and return with the old record.

use std::collections::{HashMap, HashSet};

use serde_json::{Value, json};
use skiff_formats::json::list;

use crate::{
    Gateway, Kind, Meta, Update,
    listeners::Listener,
    objects::{Object, Objects, oldest_first},
    ports::{Claim, LIMIT_MESSAGE, Ports},
};

/// The type of a listener's condition that says whether it has its port. While it is true, its message is the
/// [`Claim`] as JSON.
pub const CONDITION: &str = "skiff.dev/PortHeld";

/// The stored decision about one listener.
pub struct ListenerDecision {
    listener: String,
    /// The generation of the object that the decision was made for.
    generation: i64,
    outcome: Outcome,
}

enum Outcome {
    Recorded(Claim),
    /// Release 0.4.0 or earlier gave the listener its port, and did not record which.
    Unrecorded,
    Refused,
}

impl ListenerDecision {
    /// Reads the decisions in the status of a Gateway or ListenerSet.
    pub fn read_all(status: &Value) -> Vec<Self> {
        list(status, "listeners").iter().filter_map(Self::read).collect()
    }

    fn read(entry: &Value) -> Option<Self> {
        let find = |name: &str| {
            list(entry, "conditions")
                .iter()
                .find(|known| known["type"] == name)
        };
        let conflicted = find("Conflicted")?;
        let generation = conflicted["observedGeneration"].as_i64()?;
        let message = |condition: &Value| condition["message"].as_str().unwrap_or_default().to_owned();
        // A leader of release 0.4.0 may have updated the other conditions, and left the record as it was.
        let record = find(CONDITION).filter(|record| record["observedGeneration"] == generation);
        let outcome = match record {
            _ if conflicted["status"] != "False" => Outcome::Refused,
            Some(record) if record["status"] == "True" => {
                // The condition is true, so the listener has its port even if the record cannot be parsed.
                serde_json::from_str(&message(record)).map_or(Outcome::Unrecorded, Outcome::Recorded)
            }
            Some(_) => Outcome::Refused,
            // A status of an earlier release has no record, and only its message tells this refusal from
            // others.
            None if find("Accepted").is_some_and(|accepted| message(accepted).starts_with(LIMIT_MESSAGE)) => {
                Outcome::Refused
            }
            None => Outcome::Unrecorded,
        };
        Some(Self {
            listener: entry["name"].as_str()?.to_owned(),
            generation,
            outcome,
        })
    }

    fn record(&self) -> Option<&Claim> {
        match &self.outcome {
            Outcome::Recorded(claim) => Some(claim),
            Outcome::Unrecorded | Outcome::Refused => None,
        }
    }
}

/// Returns the message of [`CONDITION`] for a listener that has its port.
pub fn record(listener: &Listener) -> Option<String> {
    let claim = listener.claim.as_ref()?;
    listener.has_port.then(|| json!(claim).to_string())
}

/// Returns the ports with all reservations. `gateways` have their listeners, none of them placed, and
/// `previous` is this server's last result.
pub fn reserve(objects: &Objects, gateways: &[Gateway], previous: &[Gateway]) -> Ports {
    let mut ports = Ports::default();
    for gateway in oldest_first(&objects.gateways) {
        reserve_recorded(&mut ports, Kind::Gateway, &gateway.meta, gateway.decisions());
    }
    for set in oldest_first(&objects.listener_sets) {
        reserve_recorded(&mut ports, Kind::ListenerSet, &set.meta, set.decisions());
    }
    let served = previous.iter().flat_map(Gateway::all_listeners);
    let served = served.filter(|listener| listener.has_port);
    let served: HashMap<_, _> = served.map(|listener| (&listener.key, &listener.claim)).collect();
    for gateway in gateways {
        let own = (gateway.meta(), gateway.object.decisions(), &gateway.listeners);
        let sets = gateway.sets.iter();
        let sets = sets.map(|set| (&set.object.meta, set.object.decisions(), &set.listeners));
        for (meta, decisions, listeners) in [own].into_iter().chain(sets) {
            for listener in listeners {
                let decision = decisions.iter().find(|decision| {
                    decision.listener == listener.spec.name && decision.generation == meta.generation
                });
                let is_held = match decision {
                    Some(decision) => matches!(decision.outcome, Outcome::Unrecorded),
                    // Memory counts only until the leader has decided, so servers that saw changes in
                    // different orders come to agree.
                    None => served.get(&listener.key) == Some(&&listener.claim),
                };
                if is_held && let Some(claim) = &listener.claim {
                    ports.reserve(claim.clone());
                }
            }
        }
    }
    ports
}

fn reserve_recorded(ports: &mut Ports, kind: Kind, meta: &Meta, decisions: &[ListenerDecision]) {
    for claim in decisions.iter().filter_map(ListenerDecision::record) {
        ports.reserve(Claim {
            namespace: meta.namespace.clone(),
            is_of_set: kind == Kind::ListenerSet,
            ..claim.clone()
        });
    }
}

/// Returns the updates that end the reservations of objects which get no other status: Gateways that have
/// left skiff's classes, and ListenerSets without a Gateway of those classes.
pub fn releases(objects: &Objects, gateways: &[Gateway]) -> Vec<Update> {
    let owners = gateways.iter().flat_map(Gateway::owners);
    let resolved: HashSet<&str> = owners.map(|(_, meta, _)| &*meta.uid).collect();
    let of_gateways = objects
        .gateways
        .values()
        .filter(|gateway| !resolved.contains(&*gateway.meta.uid));
    let of_sets = objects
        .listener_sets
        .values()
        .filter(|set| !resolved.contains(&*set.meta.uid));
    of_gateways
        .filter_map(|gateway| release(Kind::Gateway, gateway))
        .chain(of_sets.filter_map(|set| release(Kind::ListenerSet, set)))
        .collect()
}

fn release<S>(kind: Kind, object: &Object<S>) -> Option<Update> {
    object.decisions().iter().find_map(ListenerDecision::record)?;
    // Entries without the condition are another controller's.
    let mut entries = list(&object.status(), "listeners").to_vec();
    entries.retain(|entry| {
        list(entry, "conditions")
            .iter()
            .all(|known| known["type"] != CONDITION)
    });
    Some(Update {
        kind,
        meta: object.meta.clone(),
        status: json!({"listeners": entries}),
    })
}
