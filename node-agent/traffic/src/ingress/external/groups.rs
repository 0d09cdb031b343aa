//! Keeps the backends of each ExternalName current.

use std::{
    collections::{BTreeMap, HashMap},
    sync::Arc,
};

use skiff_ingress::{BackendGroup, Reach};
use skiff_protocol::names::cluster_dns::service_of;

use super::{
    ExternalName, Purpose,
    lookup::{Answer, Lookup, Lookups},
    restrictions::{Fault, Restrictions},
};
use crate::services::subscription::{ResolvedService, Services};

/// The limit on the groups of one namespace, each of which may make every node ask its DNS server twice a
/// minute.
pub(super) const MAX_GROUPS: usize = 256;

pub(in crate::ingress) struct ExternalGroups {
    cluster_domain: String,
    lookups: Lookups,
    /// By the name of the group.
    entries: BTreeMap<String, Entry>,
    /// `None` while a part of them is unknown. No group has a backend then.
    restrictions: Option<Restrictions>,
}

struct Entry {
    name: ExternalName,
    /// The result of [`service_of`].
    service: Option<(String, bool)>,
    is_excess: bool,
    lookup: Option<Lookup>,
    /// The destination that `result` is about; `None` if a new result is due.
    evaluated: Option<Destination>,
    /// The result that the proxy has; `None` before the first one.
    result: Option<GroupResult>,
}

/// A group, or the reason why it is empty; `Err(None)` while an input is missing.
type GroupResult = Result<BackendGroup, Option<Fault>>;

/// The current meaning of a name.
enum Destination {
    Unknown,
    Service(Arc<ResolvedService>),
    Addresses(Answer),
}

impl Destination {
    fn is_same(&self, other: &Self) -> bool {
        match (self, other) {
            (Self::Unknown, Self::Unknown) => true,
            (Self::Service(one), Self::Service(other)) => Arc::ptr_eq(one, other),
            (Self::Addresses(one), Self::Addresses(other)) => Arc::ptr_eq(one, other),
            _ => false,
        }
    }
}

impl Entry {
    /// Returns what the name stands for, and starts or ends its lookup as needed.
    fn destination(&mut self, services: &Services, lookups: &Lookups) -> Destination {
        if self.is_excess {
            return Destination::Unknown;
        }
        if let Some((key, is_certain)) = &self.service {
            let Some(service) = services.get(key) else {
                return Destination::Unknown;
            };
            // A Service is often named after the short host name that it stands for.
            if *is_certain
                || !matches!(
                    **service,
                    ResolvedService::Missing | ResolvedService::ExternalName(..)
                )
            {
                self.lookup = None;
                return Destination::Service(Arc::clone(service));
            }
        }
        let start = || lookups.start(&self.name.namespace, &self.name.host);
        let answer = self.lookup.get_or_insert_with(start).answer();
        answer.map_or(Destination::Unknown, Destination::Addresses)
    }

    /// Returns the right by which the proxy uses the name. Policies guard only pods, and the name leads to
    /// pods only as that of a Service.
    fn reach(&self) -> Reach {
        let owner = self.service.as_ref().and_then(|(key, _)| key.split_once('/'));
        match self.name.purpose {
            _ if owner.is_some_and(|(namespace, _)| namespace == self.name.namespace) => Reach::Own,
            Purpose::Backend => Reach::Foreign,
            Purpose::AuthServer => Reach::ForeignAuth,
        }
    }

    fn evaluate(&self, destination: &Destination, restrictions: Option<&Restrictions>) -> GroupResult {
        if self.is_excess {
            return Err(Some(Fault::TooMany));
        }
        let restrictions = restrictions.ok_or(None)?;
        match (destination, &self.service) {
            (Destination::Service(service), Some((key, _))) => {
                Ok(restrictions.service(&self.name, key, service)?)
            }
            (Destination::Addresses(addresses), _) => Ok(restrictions.outside(&self.name, addresses)?),
            _ => Err(None),
        }
    }
}

impl ExternalGroups {
    pub(super) fn new(cluster_domain: String, lookups: Lookups) -> Self {
        Self {
            cluster_domain,
            lookups,
            entries: BTreeMap::new(),
            restrictions: None,
        }
    }

    /// Stores the names by their groups, and returns the groups that are no longer used.
    pub fn replace(&mut self, names: BTreeMap<&String, &ExternalName>) -> Vec<String> {
        let mut previous = std::mem::take(&mut self.entries);
        let mut counts = HashMap::<_, usize>::new();
        for (group, name) in names {
            let count = counts.entry(&name.namespace).or_default();
            *count += 1;
            let is_excess = *count > MAX_GROUPS;
            let kept = previous
                .remove(group)
                .filter(|entry| entry.name == *name && entry.is_excess == is_excess);
            let entry = kept.unwrap_or_else(|| Entry {
                name: name.clone(),
                service: if is_excess {
                    None
                } else {
                    service_of(&name.host, &name.namespace, &self.cluster_domain)
                },
                is_excess,
                lookup: None,
                evaluated: None,
                result: None,
            });
            self.entries.insert(group.clone(), entry);
        }
        previous.into_keys().collect()
    }

    pub(super) fn restrict(&mut self, restrictions: Option<Restrictions>) {
        if self.restrictions != restrictions {
            self.restrictions = restrictions;
            for entry in self.entries.values_mut() {
                entry.evaluated = None;
            }
        }
    }

    /// Returns the groups whose result has changed, by their names.
    pub fn update(&mut self, services: &Services) -> Vec<(String, BackendGroup, Reach)> {
        let mut changed = Vec::new();
        for (group, entry) in &mut self.entries {
            let destination = entry.destination(services, &self.lookups);
            if entry
                .evaluated
                .as_ref()
                .is_some_and(|evaluated| evaluated.is_same(&destination))
            {
                continue;
            }
            let result = entry.evaluate(&destination, self.restrictions.as_ref());
            entry.evaluated = Some(destination);
            if entry.result.as_ref() != Some(&result) {
                changed.push((group.clone(), result.clone().unwrap_or_default(), entry.reach()));
                entry.result = Some(result);
            }
        }
        changed
    }

    /// Returns when the addresses of a name have changed. Cancel-safe.
    pub async fn answered(&self) {
        self.lookups.answered.notified().await;
    }

    pub fn is_empty(&self) -> bool {
        self.entries.is_empty()
    }

    /// Returns `namespace/name` of the Services that the names may stand for.
    pub fn services(&self) -> impl Iterator<Item = &String> {
        self.entries
            .values()
            .flat_map(|entry| &entry.service)
            .map(|(key, _)| key)
    }

    /// Whether every name has its backends, or a reason why it has none.
    pub fn are_settled(&self) -> bool {
        self.entries
            .values()
            .all(|entry| matches!(entry.result, Some(Ok(_) | Err(Some(_)))))
    }

    pub(super) fn fault(&self, group: &str) -> Option<Fault> {
        let result = self.entries.get(group)?.result.as_ref()?;
        result.as_ref().err()?.clone()
    }
}
