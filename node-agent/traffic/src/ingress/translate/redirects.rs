//! The redirects that ingress-nginx derives from the routes of a host.

use std::{
    collections::{BTreeSet, HashMap, HashSet},
    sync::Arc,
};

use http::StatusCode;
use skiff_ingress::{Filter, Host, PathMatch};

use super::{
    Translator, describe,
    rule::CHALLENGE_PATHS,
    table::{Condition, Draft, Scope, Table},
};
use crate::ingress::source::Source;

impl<'a> Translator<'a> {
    /// Redirects `/` on the hosts with an `app-root` that have no route for it.
    pub(super) fn add_app_roots(&mut self, table: &mut Table<'a>) {
        let has_app_root = |route: &Draft<'_>| route.ingress.settings.app_root.is_some();
        if !table.routes.iter().any(has_app_root) {
            return;
        }
        table.narrow(Scope::Tenant);
        for index in 0..table.routes.len() {
            let Draft {
                ingress,
                ref host,
                rank,
                ..
            } = table.routes[index];
            let Some(path) = &ingress.settings.app_root else {
                continue;
            };
            let root = Condition::from(PathMatch::Exact("/".to_owned()));
            let is_foreign = |index: usize| table.routes[index].ingress.namespace != ingress.namespace;
            let is_served =
                |index: usize| is_foreign(index) || table.routes[index].condition.pattern.is_none();
            if table.same(ingress, host, &root).is_none()
                && !table.broader(ingress, host, &root.path).is_some_and(is_served)
            {
                let mut redirect = Draft::empty(ingress, host.clone(), root.path, rank);
                redirect.rule.filters.push(Filter::RedirectRoot(Arc::clone(path)));
                table.push(redirect);
            }
        }
    }

    /// Redirects `/app` to `/app/` where a prefix ends in a slash, unless the namespace also names the path
    /// without it.
    pub(super) fn add_slash_redirects(&self, table: &mut Table<'a>, ingresses: &[&'a Source]) {
        let is_directory = |route: &&mut Draft<'_>| {
            let ends_in_slash =
                matches!(&route.condition.path, PathMatch::Prefix(path) if path.ends_with('/'));
            ends_in_slash
                && !route.condition.prefix().is_empty()
                && route.condition.pattern.is_none()
                && self.has_nginx_defaults(route.ingress)
        };
        let directories: Vec<_> = table.routes.iter_mut().filter(is_directory).collect();
        if directories.is_empty() {
            return;
        }
        let routes = ingresses.iter().flat_map(|ingress| ingress.routes());
        let named: HashSet<_> = routes
            .map(|route| (&route.claim_rank.ingress.namespace, route.host, route.text))
            .collect();
        for route in directories {
            let bare = Some(route.condition.prefix());
            if !named.contains(&(&route.ingress.namespace, route.host.clone(), bare)) {
                route.rule.filters.insert(0, Filter::RedirectToSlash);
            }
        }
    }

    /// Redirects `www.HOST` to the host of a rule, or the name without `www.` to it, unless the namespace has
    /// paths for that name.
    ///
    /// The Ingress must name both hosts. The annotation is no claim, because the API server would not have
    /// ranked it.
    pub(super) fn add_www_redirects(&mut self, table: &mut Table<'a>, ingresses: &[&'a Source]) {
        let asks = |ingress: &&&Source| ingress.settings.redirects_www && ingress.settings.canary.is_none();
        let asking: Vec<_> = ingresses.iter().filter(asks).collect();
        if asking.is_empty() {
            return;
        }
        // The name stays redirected while a certificate for it is being issued.
        let routes = ingresses.iter().flat_map(|ingress| ingress.routes());
        let routed: HashSet<_> = routes
            .filter(|route| route.text.is_some_and(|path| !path.starts_with(CHALLENGE_PATHS)))
            .map(|route| (route.host, &route.claim_rank.ingress.namespace))
            .collect();
        let mut redirected = HashMap::new();
        for ingress in asking {
            let claimed: HashSet<_> = ingress.claimed_hosts().collect();
            let served = ingress.routes().into_iter().map(|route| route.host);
            for host in BTreeSet::from_iter(served) {
                let Host::Exact(to) = &host else { continue };
                let from = to
                    .strip_prefix("www.")
                    .map_or_else(|| format!("www.{to}"), str::to_owned);
                let other = Host::parse(&from);
                if !claimed.contains(&*from) {
                    let message = format!(
                        "from-to-www-redirect does not apply to {from:?}: add that host to a tls entry with a Secret, or as a rule without paths"
                    );
                    self.warn(ingress, "InvalidAnnotation", message);
                } else if !self.owners.is_owner(ingress, &other) {
                    let message =
                        format!("from-to-www-redirect needs a host that the namespace owns, unlike {from:?}");
                    self.warn(ingress, "RouteConflict", message);
                } else if let Ok(url) = format!("$scheme://{to}:$server_port$request_uri").parse()
                    && !routed.contains(&(other.clone(), &ingress.namespace))
                    && redirected.insert(other.clone(), *ingress).is_none()
                {
                    // The owner of a host comes before every other claim on it.
                    let mut redirect = Draft::empty(ingress, other, PathMatch::Prefix("/".to_owned()), 0);
                    redirect
                        .rule
                        .filters
                        .push(Filter::RedirectTo(StatusCode::PERMANENT_REDIRECT, url));
                    table.push(redirect);
                }
            }
        }
        for Draft { ingress, host, .. } in &table.routes {
            if let Some(owner) = redirected.get(host).filter(|owner| !owner.shares_with(ingress)) {
                let message = format!("{} is redirected by Ingress {}", describe(host), owner.key());
                self.warn(ingress, "RouteConflict", message);
            }
        }
    }
}
