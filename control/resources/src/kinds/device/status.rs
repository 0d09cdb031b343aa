//! Validation of a ResourceClaim's status.

use std::collections::HashSet;

use ipnet::IpNet;
use serde_json::Value;

use super::{
    claim::{MAX_ITEMS, RequestNames, configuration, driver_data},
    slice::{binding_conditions, pool_name},
};
use crate::{
    kinds::pod::validate::node_selector,
    validate::{Errors, Path, fields, names, required_text, volume_source},
    value::{get, has, list, text},
};

const STATUS: Path<'static> = Path::root("status");
const RESULTS: &str = "allocation.devices.results";
const MAX_CONSUMERS: usize = 256;

pub(super) fn validate(errors: &mut Errors, claim: &Value) {
    let status = &claim["status"];
    fields::at_most(errors, &STATUS, status, "reservedFor", MAX_CONSUMERS);
    fields::unique(errors, &STATUS, status, "reservedFor", "uid");
    fields::each(
        errors,
        &STATUS,
        status,
        "reservedFor",
        |errors, path, consumer| {
            for field in ["resource", "name", "uid"] {
                required_text(errors, path, consumer, field);
            }
        },
    );
    if !has(status, "allocation") {
        fields::forbid(
            errors,
            &STATUS,
            status,
            &["reservedFor"],
            "may not be specified when `allocated` is not set",
        );
    }
    let allocated: HashSet<_> = list(status, RESULTS).iter().map(identity).collect();
    let devices = Path::root("status.devices");
    let mut seen = HashSet::new();
    for (index, device) in list(status, "devices").iter().enumerate() {
        let path = devices.index(index);
        let identity = identity(device);
        if !allocated.contains(&identity) {
            errors.invalid(
                &path,
                identity.join("/"),
                "must be an allocated device in the claim",
            );
        }
        if !seen.insert(identity) {
            errors.duplicate(&path.field("deviceID"), identity.join("/"));
        }
        reference(errors, &path, device);
        fields::standard_conditions(errors, &path, device);
        fields::member(errors, &path, device, "data", driver_data);
        fields::member(errors, &path, device, "networkData", network);
    }
}

/// Validates a new allocation. An existing one can only be removed.
pub(super) fn change(errors: &mut Errors, new: &Value, old: &Value) {
    if let [after @ Some(_), before @ Some(_)] = [new, old].map(|claim| get(claim, "status.allocation")) {
        errors.immutable(&STATUS.field("allocation"), after, before);
        return;
    }
    let status = &new["status"];
    let known = RequestNames::from_claim(&new["spec"]["devices"]);
    fields::member(errors, &STATUS, status, "allocation.nodeSelector", node_selector);
    fields::at_most(errors, &STATUS, status, RESULTS, MAX_ITEMS);
    fields::each(errors, &STATUS, status, RESULTS, |errors, path, result| {
        known.check(errors, &path.field("request"), &result["request"]);
        reference(errors, path, result);
        binding_conditions(errors, path, result);
    });
    fields::each(
        errors,
        &STATUS,
        status,
        "allocation.devices.config",
        |errors, path, config| {
            fields::choice(errors, path, config, "source", &["FromClaim", "FromClass"]);
            known.check_list(errors, path, config);
            configuration(errors, path, config);
        },
    );
}

fn identity(device: &Value) -> [&str; 4] {
    ["driver", "pool", "device", "shareID"].map(|field| text(device, field))
}

fn reference(errors: &mut Errors, path: &Path<'_>, device: &Value) {
    volume_source::driver(errors, path, device, "driver");
    pool_name(errors, path, device, "pool");
    fields::formatted(errors, path, device, "device", names::dns1123_label);
    fields::optional_name(errors, path, device, "shareID", |id| {
        let is_uuid = id.split('-').map(str::len).eq([8, 4, 4, 4, 12])
            && id.bytes().all(|b| matches!(b, b'-' | b'0'..=b'9' | b'a'..=b'f'));
        Vec::from_iter((!is_uuid).then(|| "must be a UUID in lower case".into()))
    });
}

fn network(errors: &mut Errors, path: &Path<'_>, data: &Value) {
    fields::max_length(errors, path, data, "interfaceName", 256);
    fields::max_length(errors, path, data, "hardwareAddress", 128);
    fields::at_most(errors, path, data, "ips", 16);
    fields::distinct(errors, path, data, "ips");
    fields::each_name(errors, path, data, "ips", |address| {
        let why = "must be a valid address in CIDR form, (e.g. 10.9.8.7/24 or 2001:db8::1/64)";
        let is_canonical = address
            .parse::<IpNet>()
            .is_ok_and(|parsed| parsed.to_string() == address);
        Vec::from_iter((!is_canonical).then(|| why.into()))
    });
}
