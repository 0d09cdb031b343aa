//! Custom DNS in CoreDNS' syntax, as k3s and AKS import it: `hosts`, `forward` and `rewrite name`. No I/O.
//!
//! The block with the longest matching zone handles a query: rewrites, hosts, the cluster's names, node
//! names, then forwarding.

mod error;
mod parse;
mod rewrite;
mod syntax;
#[cfg(test)]
mod tests;

use std::sync::Arc;

use hickory_proto::rr::{Name, Record, RecordType};

pub use self::{
    error::{Error, Fault},
    parse::{Cluster, parse, parse_corefile},
};
use super::{
    hosts::Hosts,
    upstream::Stub,
    zone::{Answer, Zone},
};

/// A valid configuration. The default changes nothing.
#[derive(Default)]
pub struct Custom {
    /// The rules of the `*.override` keys, and of blocks for the root zone.
    root: Block,
    zones: Vec<(Name, Arc<Block>)>,
}

#[derive(Default)]
struct Block {
    rewrites: Vec<rewrite::Rewrite>,
    hosts: Vec<(Scope, Hosts)>,
    forwards: Vec<Forward>,
}

/// A `forward` directive. `None` stands for the host's name servers.
type Forward = (Scope, Option<Arc<Stub>>);

/// The names for which a directive has the last word.
struct Scope {
    zones: Vec<Name>,
    /// The zones of `except` or `fallthrough`.
    except: Vec<Name>,
}

impl Scope {
    fn has(&self, name: &Name) -> bool {
        is_within(&self.zones, name) && !is_within(&self.except, name)
    }
}

fn is_within(zones: &[Name], name: &Name) -> bool {
    zones.iter().any(|zone| zone.zone_of(name))
}

/// The outcome of a lookup on this node.
pub(super) struct Route {
    pub answer: Answer,
    /// The name after rewrites.
    pub name: Name,
    /// The servers for [`Answer::Elsewhere`]; `None` stands for the host's.
    pub stub: Option<Arc<Stub>>,
}

impl Custom {
    /// Adds the rules of `base`. They apply only to the names that this configuration leaves to them.
    #[must_use]
    pub fn over(mut self, base: Self) -> Self {
        self.root.rewrites.extend(base.root.rewrites);
        self.root.hosts.extend(base.root.hosts);
        self.root.forwards.extend(base.root.forwards);
        // Of two blocks for one zone, the last one counts.
        self.zones.splice(..0, base.zones);
        self
    }

    /// Looks up a name. Returns `None` for a query that must fail.
    pub(super) fn route(&self, zone: &Zone, nodes: &Hosts, asked: &Name, kind: RecordType) -> Option<Route> {
        let matching = self.zones.iter().filter(|(zone, _)| zone.zone_of(asked));
        let own = matching
            .max_by_key(|(zone, _)| zone.num_labels())
            .map(|(_, block)| &**block);
        let block = own.unwrap_or(&self.root);

        let mut answer = zone.answer(asked, kind);
        // A pattern that is too wide must not take the names of Services away.
        let exists = !matches!(answer, Answer::Elsewhere | Answer::NoName);
        let name = rewrite::apply(&block.rewrites, asked, exists)?;
        if name != *asked {
            answer = zone.answer(&name, kind);
        }
        if let Some(listed) = block
            .hosts
            .iter()
            .find_map(|(_, hosts)| hosts.answer(&name, kind))
        {
            answer = listed;
        } else if answer == Answer::Elsewhere
            && own.is_none()
            && matches!(kind, RecordType::A | RecordType::AAAA | RecordType::PTR)
            && let Some(node) = nodes.answer(&name, kind)
        {
            answer = node;
        }

        let mut stub = None;
        match &mut answer {
            Answer::Records { answers, .. } => restore_name(answers, &name, asked),
            Answer::Alias { alias, .. } => alias.name = asked.clone(),
            Answer::Elsewhere => {
                // The root zone always falls through, or one forgotten word would end all external names.
                let ends = |scope: &Scope| scope.has(&name) && !scope.zones.iter().any(Name::is_root);
                if kind != RecordType::PTR && block.hosts.iter().any(|(scope, _)| ends(scope)) {
                    return None;
                }
                let mut forwards = own
                    .into_iter()
                    .chain([&self.root])
                    .flat_map(|block| &block.forwards);
                stub = forwards
                    .find(|(scope, _)| scope.has(&name))
                    .and_then(|(_, stub)| stub.clone());
            }
            Answer::NoData | Answer::NoName | Answer::NotYet | Answer::Deferred(_) => {}
        }
        Some(Route { answer, name, stub })
    }
}

/// Undoes a rewrite in an answer, because resolvers drop records of a name that they did not ask for.
pub(super) fn restore_name(records: &mut [Record], rewritten: &Name, asked: &Name) {
    if rewritten != asked {
        for record in records.iter_mut().filter(|record| record.name == *rewritten) {
            record.name = asked.clone();
        }
    }
}
