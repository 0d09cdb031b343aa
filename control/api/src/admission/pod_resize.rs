//! `PodResizeValidator`: refuses a resize that the pod's node could never grant.

use serde_json::Value;
use skiff_objects::{PodFacts as _, pod_resources::Amount as _};
use skiff_resources::{
    Part,
    kinds::pod::resources::{Amounts, amounts, pod_requests, with_pod_level},
    quantity::Quantity,
    value::get,
};

use super::attributes::{Attributes, Operation};
use crate::status::Status;

/// Refuses new requests of a bound pod that exceed the allocatable CPU or memory of its node.
pub(super) fn check(attributes: &Attributes<'_>, new: &Value) -> Result<(), Status> {
    let (Operation::Update(Part::Other("resize")), Some(old)) = (attributes.operation, attributes.old) else {
        return Ok(());
    };
    let wanted = requests(&new["spec"]);
    if wanted == requests(&old["spec"]) {
        return Ok(());
    }
    let name = old.node_name();
    let Some(node) = attributes.storage.try_peek("", "nodes", "", name)? else {
        return Ok(());
    };
    let excesses = excesses(&wanted, &amounts(get(&node, "status.allocatable")));
    if excesses.is_empty() {
        return Ok(());
    }
    let why = format!(
        "node didn't have enough allocatable resources: {}",
        excesses.join("; ")
    );
    // Autoscalers replace the pod when they see this cause.
    Err(attributes.forbidden(new, &why).with_cause("NodeCapacity", "", ""))
}

fn requests(spec: &Value) -> Amounts {
    let mut requests = with_pod_level(pod_requests(spec), spec, "resources.requests");
    requests.add(&amounts(get(spec, "overhead")));
    requests
}

/// Describes the requests that exceed the allocatable amounts, in millicores and bytes.
fn excesses(requests: &Amounts, allocatable: &Amounts) -> Vec<String> {
    let describe = |name: &str, number: fn(Quantity) -> i64| {
        let requested = requests.get(name).copied().map_or(0, number);
        let most = allocatable.get(name).copied().map_or(0, number);
        (requested > most).then(|| format!("{name}, requested: {requested}, allocatable: {most}"))
    };
    let both = [
        describe("cpu", Quantity::to_milli),
        describe("memory", Quantity::to_units),
    ];
    both.into_iter().flatten().collect()
}
