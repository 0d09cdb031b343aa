//! Closes the routes by which a request could get around an access rule.
//!
//! A closed route stays in the table, so that its requests never fall through to a broader one.

use std::collections::{HashMap, HashSet};

use skiff_ingress::{Host, PathMatch};

use super::{
    Translator, describe,
    table::{Condition, Draft, Rank, Table},
};
use crate::ingress::source::Source;

impl<'a> Translator<'a> {
    /// Closes a route because of the access rules of `cause`.
    pub(super) fn close(&mut self, route: &mut Draft<'a>, cause: &Source) {
        if route.close() {
            let message = format!(
                "routes of {} are closed, because they would evade an access rule of Ingress {}: {}",
                describe(&route.host),
                cause.key(),
                cause.restriction.as_ref().map_or("", |rule| &rule.annotations)
            );
            self.warn(route.ingress, "UnsupportedAccessRule", message);
        }
    }

    /// Closes the prefixes of protected patterns that are invalid or read literally. Their requests would
    /// otherwise reach a broader route of the namespace.
    pub(super) fn close_prefixes(
        &mut self,
        table: &mut Table<'a>,
        uncovered: Vec<(&'a Source, Host, &str, Rank)>,
    ) {
        let mut regex_hosts = HashMap::new();
        for (ingress, host, prefix, rank) in uncovered {
            if self.hosts.get(ingress, &host).is_regex {
                regex_hosts.insert((host, &ingress.namespace), ingress);
                continue;
            }
            let condition = Condition::from(PathMatch::Prefix(prefix.to_owned()));
            // A name that the namespace does not own may be another's by a wildcard.
            let may_add = host == Host::Any || self.owners.is_owner(ingress, &host);
            let mut broader = table.broader(ingress, &host, &condition.path);
            if broader.is_none() && may_add {
                broader = table.default_backend(ingress, &Host::Any);
            }
            if broader.is_none_or(|index| table.routes[index].ingress.uid == ingress.uid) {
                continue;
            }
            if ingress.closure.is_none() {
                let message = format!(
                    "{prefix:?} answers 403, because a path below it is a pattern but use-regex is not set"
                );
                self.warn(ingress, "UnsupportedAccessRule", message);
            }
            match table.same(ingress, &host, &condition) {
                Some(index) => self.close(&mut table.routes[index], ingress),
                None => table.push(Draft::closed(ingress, host, condition.path, rank)),
            }
        }
        if regex_hosts.is_empty() {
            return;
        }
        // Any other pattern could match what an invalid one was to protect.
        for route in &mut table.routes {
            if let Some(cause) = regex_hosts.get(&(route.host.clone(), &route.ingress.namespace)) {
                self.close(route, cause);
            }
        }
        let mut hosts: Vec<_> = regex_hosts
            .into_iter()
            .map(|((host, _), ingress)| (host, ingress))
            .collect();
        hosts.sort_by(|one, other| one.0.cmp(&other.0));
        for (host, ingress) in hosts {
            self.close_rest(table, ingress, host);
        }
    }

    /// Keeps the unmatched requests of an owned host from the routes of other hosts, and from those of other
    /// tenants.
    fn close_rest(&self, table: &mut Table<'a>, ingress: &'a Source, host: Host) {
        if self.owners.is_owner(ingress, &host) && table.default_backend(ingress, &host).is_none() {
            table.push(Draft::closed(ingress, host, PathMatch::Default, 0));
        }
    }

    /// Applies the rules that reach beyond the paths of their Ingress. Only a host's owner closes routes of
    /// other namespaces.
    pub(super) fn close_hosts(&mut self, table: &mut Table<'a>, ingresses: &[&'a Source]) {
        let mut by_host = HashMap::new();
        let mut by_service = HashMap::new();
        for &ingress in ingresses {
            let Some(restriction) = &ingress.restriction else {
                continue;
            };
            // A host without routes has no other purpose than to carry the rule for the paths that others
            // add.
            let routed: HashSet<_> = ingress.routes().into_iter().map(|route| route.host).collect();
            let hosts = ingress.restricted_hosts().into_iter();
            for host in hosts.filter(|host| restriction.covers_hosts || !routed.contains(host)) {
                self.close_rest(table, ingress, host.clone());
                by_host.insert((host, ingress.namespace.as_str()), ingress);
            }
            for name in &ingress.unserved_services {
                by_service.insert(ingress.qualify(name), ingress);
            }
        }
        if by_host.is_empty() && by_service.is_empty() {
            return;
        }
        for route in &mut table.routes {
            let owner = self.owners.route_owner(&route.host);
            let mut closers = owner.into_iter().chain([route.ingress]);
            let cause =
                closers.find_map(|closer| by_host.get(&(route.host.clone(), closer.namespace.as_str())));
            let of_service = || {
                let mut backends = route.rule.backends.iter();
                backends.find_map(|backend| by_service.get(&backend.service))
            };
            if let Some(cause) = cause.or_else(of_service) {
                self.close(route, cause);
            }
        }
    }
}
