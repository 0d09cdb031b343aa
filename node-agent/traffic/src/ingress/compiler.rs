//! Compiles the regular expressions of Ingresses in slices, before they are translated. A namespace keeps its
//! previous Ingresses until the expressions of its new ones are ready, and no other namespace waits for them.

use std::{
    collections::{HashMap, HashSet},
    sync::Arc,
};

use skiff_ingress::Pattern;

use super::{
    budget,
    source::Source,
    translate::{Expression, expressions},
};

#[derive(Default)]
pub(super) struct Compiler {
    /// The Ingresses to translate, sorted by namespace and name.
    ready: Vec<Arc<Source>>,
    /// The version being compiled for each namespace. A version takes no further change, so it is finished in
    /// bounded time, however often its Ingresses are written.
    pending: HashMap<String, Version>,
    /// The unused budget of each namespace that has no expressions and whose Ingresses all fit.
    room: HashMap<String, usize>,
    is_busy: bool,
    /// Whether Ingresses have been compiled. The first ones are compiled at once, because no earlier ones
    /// serve meanwhile.
    has_started: bool,
}

/// The Ingresses of one namespace at one moment, and their expressions that are not compiled yet.
struct Version {
    ingresses: Vec<Arc<Source>>,
    /// The expressions to compile, in reverse order.
    missing: Vec<Expression>,
}

impl Compiler {
    /// Whether [`Self::advance`] must be called again, even if nothing changes.
    pub fn is_busy(&self) -> bool {
        self.is_busy
    }

    /// Charges `wanted` to the budgets of their namespaces, compiles a slice for each namespace, and returns
    /// the Ingresses to translate. Both lists are sorted by namespace and name.
    pub fn advance(&mut self, wanted: &[&Arc<Source>]) -> &[Arc<Source>] {
        if self.apply_plain_edits(wanted) {
            return &self.ready;
        }
        let slice = if self.has_started {
            Pattern::SLICE
        } else {
            usize::MAX
        };
        self.has_started = true;
        let previous = std::mem::take(&mut self.ready);
        let mut begun = std::mem::take(&mut self.pending);
        self.is_busy = false;
        self.room.clear();
        let mut fitting = wanted.to_vec();
        budget::enforce(&mut fitting);
        for ingresses in fitting.chunk_by(|one, other| one.namespace == other.namespace) {
            let namespace = &ingresses[0].namespace;
            let mut version = match begun.remove(namespace) {
                Some(version) => {
                    // The Ingresses may have changed since this version was begun, so another pass is needed.
                    self.is_busy = true;
                    version
                }
                None if ingresses.iter().any(|ingress| ingress.settings.has_patterns()) => {
                    Version::new(ingresses)
                }
                None => {
                    self.ready.extend(ingresses.iter().copied().cloned());
                    if ingresses.iter().all(|ingress| ingress.exceeded.is_none()) {
                        let used: usize = ingresses.iter().map(|ingress| ingress.cost.plain).sum();
                        self.room
                            .insert(namespace.clone(), budget::NAMESPACE_BYTES - used);
                    }
                    continue;
                }
            };
            if version.compile(slice) {
                self.ready.extend(version.ingresses);
            } else {
                let kept = previous.iter().filter(|ingress| ingress.namespace == *namespace);
                self.ready.extend(kept.cloned());
                self.pending.insert(namespace.clone(), version);
                self.is_busy = true;
            }
        }
        let pairs = wanted.iter().zip(fitting);
        let replaced = pairs.filter(|(one, other)| !Arc::ptr_eq(one, other));
        self.free(replaced.map(|(one, _)| *one).collect());
        &self.ready
    }

    /// Takes over edits that need neither compiling nor a new division of a budget, without reading the
    /// Ingresses that are unchanged. Returns whether there was no other change.
    fn apply_plain_edits(&mut self, wanted: &[&Arc<Source>]) -> bool {
        if self.is_busy || !self.has_started || self.ready.len() != wanted.len() {
            return false;
        }
        let pairs = self.ready.iter_mut().zip(wanted);
        for (old, new) in pairs.filter(|(old, new)| !Arc::ptr_eq(old, new)) {
            let is_plain = old.namespace == new.namespace && !new.settings.has_patterns();
            match self.room.get_mut(&new.namespace) {
                Some(room)
                    if is_plain && old.name == new.name && new.cost.plain <= *room + old.cost.plain =>
                {
                    *room = *room + old.cost.plain - new.cost.plain;
                    *old = Arc::clone(new);
                }
                _ => return false,
            }
        }
        true
    }

    /// Frees the expressions of Ingresses that have no room, unless a version that is served or being
    /// compiled still has them.
    fn free(&self, without_room: Vec<&Arc<Source>>) {
        if without_room.is_empty() {
            return;
        }
        let pending = self.pending.values().flat_map(|version| &version.ingresses);
        let used: HashSet<_> = self.ready.iter().chain(pending).map(Arc::as_ptr).collect();
        for ingress in without_room {
            if !used.contains(&Arc::as_ptr(ingress)) {
                ingress.patterns.clear();
            }
        }
    }
}

impl Version {
    fn new(ingresses: &[&Arc<Source>]) -> Self {
        // An Ingress can turn the paths of the others on its hosts into expressions.
        let new = ingresses.iter().filter(|ingress| !ingress.patterns.is_prepared());
        let hosts: HashSet<_> = new.flat_map(|ingress| ingress.host_names()).collect();
        let affected = ingresses
            .iter()
            .filter(|ingress| ingress.host_names().any(|host| hosts.contains(host)));
        let mut missing = expressions(&Vec::from_iter(affected.map(|ingress| &***ingress)));
        missing.reverse();
        Self {
            ingresses: ingresses.iter().copied().cloned().collect(),
            missing,
        }
    }

    /// Compiles expressions up to the cost of `slice`, and returns whether none is left.
    fn compile(&mut self, mut slice: usize) -> bool {
        while slice > 0
            && let Some(Expression {
                patterns,
                text,
                syntax,
            }) = self.missing.pop()
        {
            slice = slice.saturating_sub(Pattern::cost(&text));
            // An error is cached, and the translation reports it.
            let _ = patterns.compile(&text, syntax);
        }
        if !self.missing.is_empty() {
            return false;
        }
        for ingress in &self.ingresses {
            ingress.patterns.set_prepared();
        }
        true
    }
}
