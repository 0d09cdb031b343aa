//! The sum of a pod's containers ([`total`]) and its QoS class ([`qos_class`]), on which the API, the
//! scheduler and the agent must agree. Each of them passes amounts in its own type, so that none converts a
//! pod.
//!
//! Source: Kubernetes' `component-helpers/resource` and `ComputePodQOS`.

use std::{collections::BTreeMap, ops::Add};

use crate::{ContainerFacts as _, containers::Spec};

/// The requests or the limits of a container, of one resource or of several.
pub trait Amount {
    /// The amount of a pod without containers.
    const ZERO: Self;

    /// Adds `other`, resource by resource.
    fn add(&mut self, other: &Self);

    /// Takes the maximum, resource by resource.
    fn raise(&mut self, other: &Self);

    /// As [`Self::add`], but may leave out the resources that `self` does not name.
    fn add_to_named(&mut self, other: &Self) {
        self.add(other);
    }
}

/// Returns the most that a pod's containers need at one time: all containers and sidecars together, or one
/// init container beside the sidecars before it. `amount` reads one container.
///
/// The result includes neither the overhead nor pod-level resources.
pub fn total<S: Spec, A: Amount>(spec: &S, amount: impl Fn(&S::Container) -> A) -> A {
    let [main, init] = spec.main_and_init();
    let mut running = A::ZERO;
    for container in main {
        running.add(&amount(container));
    }
    let mut sidecars = A::ZERO;
    let mut starting = A::ZERO;
    for container in init {
        let mut own = amount(container);
        if container.is_sidecar() {
            sidecars.add(&own);
            running.add(&own);
        } else {
            // Only the resources that this container names can exceed the running pod's amount.
            own.add_to_named(&sidecars);
            starting.raise(&own);
        }
    }
    running.raise(&starting);
    running
}

/// The amount of one resource. `None` is unlimited.
impl Amount for Option<i64> {
    const ZERO: Self = Some(0);

    fn add(&mut self, other: &Self) {
        *self = self.zip(*other).map(|(own, other)| own.saturating_add(other));
    }

    fn raise(&mut self, other: &Self) {
        *self = self.zip(*other).map(|(own, other)| own.max(other));
    }
}

/// Amounts by resource name.
impl<Q: Copy + Ord + Add<Output = Q>> Amount for BTreeMap<String, Q> {
    const ZERO: Self = Self::new();

    fn add(&mut self, other: &Self) {
        combine(self, other, Q::add);
    }

    fn raise(&mut self, other: &Self) {
        combine(self, other, Q::max);
    }

    /// Keeps the sum linear for a pod with thousands of init containers and resource names.
    fn add_to_named(&mut self, other: &Self) {
        for (name, own) in self {
            if let Some(other) = other.get(name) {
                *own = *own + *other;
            }
        }
    }
}

fn combine<Q: Copy>(amounts: &mut BTreeMap<String, Q>, others: &BTreeMap<String, Q>, merge: fn(Q, Q) -> Q) {
    for (name, other) in others {
        if let Some(own) = amounts.get_mut(name) {
            *own = merge(*own, *other);
        } else {
            amounts.insert(name.clone(), *other);
        }
    }
}

/// Selects one of the two amounts of a resource.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Bound {
    /// The amount in `requests`.
    Request,
    /// The amount in `limits`.
    Limit,
}

/// Returns `Guaranteed`, `Burstable` or `BestEffort`.
///
/// `pod_level` and `containers` are the `resources` of the pod and of all its containers and init containers,
/// and `stated` reads an amount from them. The pod level alone decides if it names CPU or memory, even as
/// zero.
pub fn qos_class<R: Copy, Q: PartialOrd>(
    pod_level: R,
    containers: impl IntoIterator<Item = R>,
    zero: &Q,
    stated: impl Fn(R, Bound, &str) -> Option<Q>,
) -> &'static str {
    const NAMES: [&str; 2] = ["cpu", "memory"];
    let mut has_amounts = false;
    let mut is_guaranteed = true;
    let mut count = |resources| {
        for name in NAMES {
            let request = stated(resources, Bound::Request, name).filter(|amount| amount > zero);
            let limit = stated(resources, Bound::Limit, name).filter(|amount| amount > zero);
            has_amounts |= request.is_some() || limit.is_some();
            is_guaranteed &= limit.is_some() && request == limit;
        }
    };
    let is_stated = |bound| NAMES.iter().any(|name| stated(pod_level, bound, name).is_some());
    if is_stated(Bound::Request) || is_stated(Bound::Limit) {
        count(pod_level);
    } else {
        containers.into_iter().for_each(count);
    }
    match (has_amounts, is_guaranteed) {
        (false, _) => "BestEffort",
        (true, true) => "Guaranteed",
        (true, false) => "Burstable",
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    #[test]
    fn an_init_container_counts_beside_the_sidecars_before_it() {
        let sum = |main: Value, init: Value| {
            let spec = json!({"containers": main, "initContainers": init});
            total(&spec, |container| container["amount"].as_i64())
        };
        let main = json!({"amount": 10});
        let sidecar = json!({"amount": 5, "restartPolicy": "Always"});
        let init = json!({"amount": 30});
        assert_eq!(sum(json!([main, main]), json!([sidecar])), Some(25));
        assert_eq!(sum(json!([main]), json!([sidecar, init])), Some(35));
        assert_eq!(sum(json!([main]), json!([init, sidecar])), Some(30));
        assert_eq!(sum(json!([main]), json!([{}])), None);
    }

    #[test]
    fn a_pod_level_amount_of_zero_still_decides_the_class() {
        // Each pair is the request and the limit of both resources.
        let class = |pod_level: [Option<i64>; 2], containers: &[[Option<i64>; 2]]| {
            qos_class(pod_level, containers.iter().copied(), &0, |pair, bound, _| {
                pair[bound as usize]
            })
        };
        let none = [None, None];
        let equal = [Some(1), Some(1)];
        assert_eq!(class(none, &[equal]), "Guaranteed");
        assert_eq!(class(none, &[equal, none]), "Burstable");
        assert_eq!(class(none, &[[Some(0), Some(1)]]), "Burstable");
        assert_eq!(class(equal, &[none]), "Guaranteed");
        assert_eq!(class([Some(0), None], &[equal]), "BestEffort");
    }
}
