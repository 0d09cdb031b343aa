//! The settings that an Ingress makes for all paths of a host. ingress-nginx applies them across namespaces;
//! skiff only within one.

use std::{collections::HashMap, sync::Arc};

use skiff_ingress::Host;

use crate::ingress::source::Source;

#[derive(Clone, Copy, Default)]
pub(super) struct HostSettings<'a> {
    pub has_tls: bool,
    /// Whether every path is a regular expression.
    pub is_regex: bool,
    pub app_root: Option<&'a Arc<str>>,
}

/// The settings of each host, by namespace.
#[derive(Default)]
pub(super) struct Hosts<'a>(HashMap<&'a str, HashMap<Host, HostSettings<'a>>>);

impl<'a> Hosts<'a> {
    pub fn new(ingresses: &[&'a Source]) -> Self {
        let mut hosts = Self::default();
        for ingress in ingresses {
            let settings = &ingress.settings;
            if settings.canary.is_some() {
                continue;
            }
            for host in ingress.tls_hosts() {
                hosts.entry(ingress, Host::parse(host)).has_tls = true;
            }
            if !(settings.uses_regex || settings.rewrite.is_some() || settings.app_root.is_some()) {
                continue;
            }
            for route in ingress.routes() {
                let host = hosts.entry(ingress, route.host);
                host.is_regex |= route
                    .text
                    .is_some_and(|text| settings.uses_regex || settings.rewrite_of(text).is_some());
                host.app_root = host.app_root.or(settings.app_root.as_ref());
            }
        }
        hosts
    }

    fn entry(&mut self, ingress: &'a Source, host: Host) -> &mut HostSettings<'a> {
        self.0
            .entry(&ingress.namespace)
            .or_default()
            .entry(host)
            .or_default()
    }

    pub fn get(&self, ingress: &Source, host: &Host) -> HostSettings<'a> {
        self.0
            .get(&*ingress.namespace)
            .and_then(|hosts| hosts.get(host))
            .copied()
            .unwrap_or_default()
    }
}
