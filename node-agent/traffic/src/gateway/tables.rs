//! The listeners and routes of this node. A route is translated when it changes, and only its listeners'
//! tables are set again.

use std::{
    collections::{BTreeMap, HashMap, HashSet},
    sync::Arc,
};

use skiff_ingress::{Host, Mode, Proxy, Route, Site, SiteListener, Table};
use skiff_protocol::gateway::{self as config, Item, Listener, Protocol};

use super::{
    backends::Uses,
    compiler::{CompiledRoute, Compiler},
    stream::Batch,
    tls::Keyring,
    translate,
};

/// The sort key of a route: its creation time, `namespace/name`, and key.
type Rank = (String, String, String);

struct ListenerTable {
    listener: Listener,
    table: Table,
    entries: BTreeMap<Rank, Vec<Arc<Route>>>,
    /// Whether `table` lacks a change of `entries`.
    is_dirty: bool,
}

#[derive(Default)]
pub(super) struct Tables {
    keyring: Keyring,
    listeners: BTreeMap<String, ListenerTable>,
    routes: HashMap<String, CompiledRoute>,
    compiler: Compiler,
}

impl Tables {
    /// Records changes, which have no effect on traffic yet. Returns whether [`Self::sites`] has changed.
    pub fn update(&mut self, batch: Batch, proxy: &Proxy, uses: &mut Uses) -> bool {
        let mut items = batch.items;
        if batch.is_complete {
            let known = self.compiler.keys().chain(self.listeners.keys());
            for key in known.chain(self.keyring.keys()) {
                items.entry(key.clone()).or_default();
            }
        }
        // `changed` collects the keys of changed listeners and certificates, and `stale` those of the routes
        // to translate.
        let mut changed = HashSet::new();
        let mut stale = HashSet::new();
        for (key, item) in items {
            match item {
                Some(Item::Route(route)) => self.compiler.set(key, route),
                Some(Item::Listener(listener))
                    if self
                        .listeners
                        .get(&key)
                        .is_some_and(|known| known.listener == listener) => {}
                Some(Item::Listener(listener)) => {
                    // The listener gets a new table, so that new routes never meet its old settings.
                    let new = ListenerTable {
                        listener,
                        table: proxy.new_table(),
                        entries: BTreeMap::new(),
                        is_dirty: false,
                    };
                    self.listeners.insert(key.clone(), new);
                    changed.insert(key);
                }
                other => {
                    self.compiler.remove(&key);
                    let is_changed = match self.listeners.remove(&key) {
                        Some(_) => true,
                        None => self.keyring.set(&key, other.as_ref()),
                    };
                    if is_changed {
                        changed.insert(key);
                    }
                }
            }
        }
        for (key, new) in self.compiler.advance(&self.routes) {
            if self.routes.get(&key).map(|old| &old.route) == new.as_ref().map(|new| &new.route) {
                continue;
            }
            self.remove_route(&key, uses);
            if let Some(new) = new {
                uses.count(&new.route, 1);
                self.routes.insert(key.clone(), new);
                stale.insert(key);
            }
        }
        if !changed.is_empty() {
            let affected = self
                .routes
                .iter()
                .filter(|(_, known)| dependencies(&known.route).any(|key| changed.contains(key)));
            stale.extend(affected.map(|(key, _)| key.clone()));
        }
        for key in &stale {
            self.translate(key);
        }
        !changed.is_empty()
    }

    /// Whether [`Self::update`] has held back changes, and must be called again.
    pub fn is_busy(&self) -> bool {
        self.compiler.is_busy()
    }

    fn remove_route(&mut self, key: &str, uses: &mut Uses) {
        let Some(CompiledRoute { route, .. }) = self.routes.remove(key) else {
            return;
        };
        uses.count(&route, -1);
        for attachment in &route.attachments {
            if let Some(known) = self.listeners.get_mut(&attachment.listener) {
                known.entries.remove(&rank(key, &route));
                known.is_dirty = true;
            }
        }
    }

    fn translate(&mut self, key: &str) {
        let CompiledRoute { route, patterns } = &self.routes[key];
        let is_passthrough = |key: &str| {
            self.listeners
                .get(key)
                .is_some_and(|known| known.listener.protocol == Protocol::Passthrough)
        };
        let translated = translate::route(route, patterns, &mut self.keyring, is_passthrough);
        for (attachment, entries) in route.attachments.iter().zip(translated) {
            if let Some(known) = self.listeners.get_mut(&attachment.listener) {
                known.entries.insert(rank(key, route), entries);
                known.is_dirty = true;
            }
        }
    }

    /// Gives the changed routes to the proxy.
    pub fn publish(&mut self) {
        for known in self.listeners.values_mut() {
            if std::mem::take(&mut known.is_dirty) {
                known
                    .table
                    .set(known.entries.values().flatten().cloned().collect());
            }
        }
    }

    /// Returns each listener with its oldest route.
    pub fn listeners(&self) -> impl Iterator<Item = (&Listener, Option<&config::Route>)> {
        let oldest = |known: &ListenerTable| Some(&self.routes.get(&known.entries.keys().next()?.2)?.route);
        self.listeners
            .values()
            .map(move |known| (&known.listener, oldest(known)))
    }

    pub fn sites(&self) -> Vec<Site> {
        let mut sites: BTreeMap<_, Vec<_>> = BTreeMap::new();
        for ListenerTable { listener, table, .. } in self.listeners.values() {
            let termination = || self.keyring.termination(listener).unwrap_or_default();
            let mode = match listener.protocol {
                Protocol::Udp => continue,
                Protocol::Http => Mode::Http,
                Protocol::Https => Mode::Https(termination()),
                Protocol::Terminate => Mode::Terminate(termination()),
                Protocol::Passthrough => Mode::Passthrough,
                Protocol::Tcp => Mode::Tcp,
            };
            sites.entry(listener.socket).or_default().push(SiteListener {
                host: Host::parse(&listener.host),
                mode,
                table: table.clone(),
            });
        }
        sites
            .into_iter()
            .map(|(socket, listeners)| Site {
                address: socket.address,
                port: socket.port,
                listeners,
            })
            .collect()
    }
}

fn rank(key: &str, route: &config::Route) -> Rank {
    (route.created.clone(), route.owner.clone(), key.to_owned())
}

/// Returns the keys of the items that a route's translation depends on.
fn dependencies(route: &config::Route) -> impl Iterator<Item = &String> {
    let targets = route.rules.iter().flat_map(config::Rule::targets);
    let roots = targets.filter_map(|target| target.tls.as_ref()?.roots.as_ref());
    route
        .attachments
        .iter()
        .flat_map(|one| one.identity.iter().chain([&one.listener]))
        .chain(roots)
}
