//! ResourceQuota arithmetic, shared by admission and the controller: the usage of an object, whether a
//! quota's scopes select it, and whether it fits. Source: Kubernetes documentation, "Resource Quotas"; the
//! messages are those of its admission plugin.

mod pods;
mod scopes;
#[cfg(test)]
mod tests;

use std::borrow::Borrow;

use serde_json::Value;
use skiff_objects::pod_resources::Amount as _;

pub use crate::kinds::pod::resources::Amounts;
pub use pods::released_at;

use crate::{
    kinds::{persistent_volume, pod::resources::amounts},
    quantity::Quantity,
    value::{entries, get, int, list, text},
};

/// Separates a storage class from a resource name, as in `fast.storageclass.storage.k8s.io/requests.storage`.
const BY_CLASS: &str = ".storageclass.storage.k8s.io/";
const CLAIMS: &str = "persistentvolumeclaims";
const STORAGE: &str = "requests.storage";

/// Returns the name of the class that provides the storage of a claim which names an alias, as
/// [`provider`](crate::class_alias::provider) does.
pub type ClassProvider<'a> = &'a (dyn Fn(&Value) -> Option<String> + Sync);

/// Measures the objects of one API resource.
#[derive(Clone, Copy)]
pub struct Evaluator<'a> {
    group: &'a str,
    plural: &'a str,
    class_provider: ClassProvider<'a>,
}

impl<'a> Evaluator<'a> {
    /// The evaluator of a namespaced resource; `None` for events, which no quota limits.
    pub fn new(group: &'a str, plural: &'a str) -> Option<Self> {
        let is_event = plural == "events" && matches!(group, "" | "events.k8s.io");
        (!is_event).then_some(Self {
            group,
            plural,
            class_provider: &|_| None,
        })
    }

    /// Returns an evaluator that counts a claim towards the class that provides its storage, besides the
    /// class that it names.
    #[must_use]
    pub fn with_aliases(self, class_provider: ClassProvider<'a>) -> Self {
        Self {
            class_provider,
            ..self
        }
    }

    /// Whether the quota limits its objects by their StorageClass.
    pub fn is_limited_by_class(self, quota: &Value) -> bool {
        self.limited(quota).any(|name| name.contains(BY_CLASS))
    }

    /// The plural of a core resource; empty for other groups.
    fn core(self) -> &'a str {
        if self.group.is_empty() { self.plural } else { "" }
    }

    fn count_name(self) -> String {
        match self.group {
            "" => format!("count/{}", self.plural),
            group => format!("count/{}.{group}", self.plural),
        }
    }

    /// Whether its objects count towards the quota resource `name`.
    fn tracks(self, name: &str) -> bool {
        if name.starts_with("count/") {
            return name == self.count_name();
        }
        match self.core() {
            "pods" => pods::tracks(name),
            "services" => matches!(name, "services" | "services.nodeports" | "services.loadbalancers"),
            CLAIMS => {
                let name = name.split_once(BY_CLASS).map_or(name, |(_, name)| name);
                matches!(name, CLAIMS | STORAGE)
            }
            "configmaps" | "secrets" | "replicationcontrollers" | "resourcequotas" => name == self.plural,
            _ => false,
        }
    }

    /// The names in `spec.hard` that its objects count towards.
    pub fn limited(self, quota: &Value) -> impl Iterator<Item = &str> {
        let names = entries(quota, "spec.hard").map(|(name, _)| name);
        names.filter(move |name| self.tracks(name))
    }

    /// Whether an object's usage can be told. The placeholder of an unreadable object has no spec.
    pub fn can_count(self, object: &Value) -> bool {
        !matches!(self.core(), "pods" | "services" | CLAIMS) || !object["spec"].is_null()
    }

    /// Whether an update can change an object's usage or scopes in a way that admission must check. Cheap,
    /// and false for the status updates of pods.
    pub fn is_affected(self, new: &Value, old: &Value) -> bool {
        match self.core() {
            "pods" | "services" => new["spec"] != old["spec"],
            CLAIMS => true,
            _ => false,
        }
    }

    /// The usage of one object at `now`, in seconds since the epoch.
    fn usage(self, object: &Value, now: i64) -> Amounts {
        let mut usage = match self.core() {
            "pods" => pods::usage(object, now),
            "services" => service_usage(object),
            CLAIMS => claim_usage(object, (self.class_provider)(object).as_deref()),
            plural if self.tracks(plural) => Amounts::from([(plural.to_owned(), Quantity::units(1))]),
            _ => Amounts::new(),
        };
        usage.insert(self.count_name(), Quantity::units(1));
        usage
    }

    /// Sums the objects in a quota's scopes. Has an entry, perhaps zero, for each [`limited`](Self::limited)
    /// name.
    pub fn total<V: Borrow<Value>>(self, quota: &Value, objects: &[V], now: i64) -> Amounts {
        let names = self.limited(quota);
        let mut total: Amounts = names.map(|name| (name.to_owned(), Quantity::ZERO)).collect();
        if total.is_empty() {
            return total;
        }
        let objects = objects.iter().map(<V as Borrow<Value>>::borrow);
        for object in objects.filter(|object| scopes::select(quota, self.core(), object)) {
            let mut usage = self.usage(object, now);
            usage.retain(|name, _| total.contains_key(name));
            total.add(&usage);
        }
        total
    }

    /// The amounts by which a create (no `old`) or an update raises the usage of a quota; empty if it raises
    /// none.
    ///
    /// # Errors
    /// The reason for a 403, if a container lacks a request or limit that the quota requires.
    pub fn requested(
        self,
        quota: &Value,
        new: &Value,
        old: Option<&Value>,
        now: i64,
    ) -> Result<Amounts, String> {
        let is_selected = |object: &&Value| scopes::select(quota, self.core(), object);
        if !is_selected(&new) {
            return Ok(Amounts::new());
        }
        let old = old.filter(is_selected);
        let before = self.total(quota, old.as_slice(), now);
        let mut requested = self.total(quota, &[new], now);
        requested.retain(|name, amount| {
            *amount = amount.minus(before[name]);
            *amount > Quantity::ZERO
        });
        // A pod that is older than the quota may still get a new image or toleration.
        if self.core() == "pods"
            && (old.is_none() || !requested.is_empty())
            && let Some(missing) = pods::unspecified(new, self.limited(quota))
        {
            let name = text(quota, "metadata.name");
            return Err(format!("failed quota: {name}: must specify {missing}"));
        }
        Ok(requested)
    }
}

/// Parses `status.used` of a quota.
pub fn used(quota: &Value) -> Amounts {
    amounts(get(quota, "status.used"))
}

/// Adds `requested` to `used`.
///
/// # Errors
/// The reason for a 403, if a sum is over its limit in `spec.hard`.
pub fn charge(quota: &Value, used: &Amounts, requested: &Amounts) -> Result<Amounts, String> {
    let hard = amounts(get(quota, "spec.hard"));
    let mut sum = used.clone();
    sum.add(requested);
    let is_exceeded = |name: &&String| hard.get(*name).is_some_and(|limit| sum[*name] > *limit);
    let exceeded: Vec<&String> = requested.keys().filter(is_exceeded).collect();
    if exceeded.is_empty() {
        return Ok(sum);
    }
    let show = |amounts: &Amounts| {
        let pair = |name: &&String| format!("{name}={}", amounts.get(*name).unwrap_or(&Quantity::ZERO));
        exceeded.iter().map(pair).collect::<Vec<_>>().join(",")
    };
    Err(format!(
        "exceeded quota: {}, requested: {}, used: {}, limited: {}",
        text(quota, "metadata.name"),
        show(requested),
        show(used),
        show(&hard)
    ))
}

fn service_usage(service: &Value) -> Amounts {
    let kind = text(service, "spec.type");
    let allocates = service["spec"]["allocateLoadBalancerNodePorts"] != false;
    let has_node_port = |port: &&Value| match kind {
        "NodePort" => true,
        "LoadBalancer" => allocates || int(port, "nodePort").is_some_and(|port| port != 0),
        _ => false,
    };
    let node_ports = list(service, "spec.ports").iter().filter(has_node_port).count();
    let counts = [
        ("services", 1),
        ("services.loadbalancers", i64::from(kind == "LoadBalancer")),
        (
            "services.nodeports",
            i64::try_from(node_ports).unwrap_or(i64::MAX),
        ),
    ];
    Amounts::from(counts.map(|(name, count)| (name.to_owned(), Quantity::units(count))))
}

/// A claim uses the larger of its request and the size that an expansion has allocated, in whole bytes.
fn claim_usage(claim: &Value, provider: Option<&str>) -> Amounts {
    let sizes = [
        "spec.resources.requests.storage",
        "status.allocatedResources.storage",
    ];
    // Validation has refused a size that is not a quantity.
    let sizes = sizes
        .iter()
        .filter_map(|path| Quantity::from_value(get(claim, path)?).ok());
    let size = match sizes.max().unwrap_or(Quantity::ZERO) {
        size if size.is_whole() => size,
        size => Quantity::units(size.to_units()),
    };
    let named = Some(persistent_volume::class(claim)).filter(|class| !class.is_empty());
    let mut usage = Amounts::new();
    for (name, amount) in [(CLAIMS, Quantity::units(1)), (STORAGE, size)] {
        usage.insert(name.to_owned(), amount);
        for class in named.into_iter().chain(provider) {
            usage.insert(format!("{class}{BY_CLASS}{name}"), amount);
        }
    }
    usage
}
