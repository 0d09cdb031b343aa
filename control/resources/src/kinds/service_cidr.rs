//! ServiceCIDR and IPAddress.

use std::net::IpAddr;

use serde_json::Value;
use skiff_protocol::names::service_cidr::shows_acceptance;

use super::declared::DeclaredStrategy;
use crate::{
    print::{self, AGE, NAME, column},
    validate::{Errors, Path, fields, names},
    value::{get, list, text},
};

pub(crate) const SERVICE_CIDR: DeclaredStrategy = DeclaredStrategy {
    // Kubernetes does not validate the conditions of a ServiceCIDR.
    status: Some(|_, _| {}),
    validate: ranges,
    columns: &[NAME, column("CIDRs", "string", "The ranges of cluster IPs."), AGE],
    cells: |object| vec![print::joined(list(object, "spec.cidrs"), "", "")],
    ..DeclaredStrategy::CLUSTER
};

pub(crate) const IP_ADDRESS: DeclaredStrategy = DeclaredStrategy {
    name_rule: |name| match name.parse::<IpAddr>() {
        Ok(address) if address.to_string() == name => Vec::new(),
        Ok(address) => vec![format!("must be in canonical form (\"{address}\")")],
        Err(_) => vec!["must be a valid IP address, (e.g. 10.9.8.7 or 2001:db8::ffff)".to_owned()],
    },
    validate: |errors, object, _| parent(errors, object),
    immutable: &["spec.parentRef"],
    columns: &[
        NAME,
        column("ParentRef", "string", "The object that has the address."),
    ],
    cells: |object| {
        let parent = &object["spec"]["parentRef"];
        let resource = format!("{}.{}", text(parent, "resource"), text(parent, "group"));
        let mut parts = vec![
            resource.trim_end_matches('.'),
            text(parent, "namespace"),
            text(parent, "name"),
        ];
        parts.retain(|part| !part.is_empty());
        vec![parts.join("/").into()]
    },
    ..DeclaredStrategy::CLUSTER
};

fn ranges(errors: &mut Errors, object: &Value, old: Option<&Value>) {
    let path = Path::root("spec.cidrs");
    let cidrs = list(object, "spec.cidrs");
    if let Some(before) = old.map(|old| list(old, "spec.cidrs")) {
        // An update may only add the second family.
        if cidrs.len() != before.len() && (before.len(), cidrs.len()) != (1, 2) {
            errors.invalid(&path, cidrs, "field is immutable");
            return;
        }
        for (i, (new, old)) in cidrs.iter().zip(before).enumerate() {
            errors.immutable(&path.index(i), Some(new), Some(old));
        }
        if cidrs.len() == before.len() {
            return;
        }
        // Only a new range is checked for overlaps, and a cluster never gains a family.
        let mut conditions = old.iter().flat_map(|old| list(old, "status.conditions"));
        if conditions.any(|one| shows_acceptance(text(one, "type"), text(one, "status"), text(one, "reason")))
        {
            errors.invalid(
                &path,
                cidrs,
                "the range is in use; create another ServiceCIDR for the second family",
            );
            return;
        }
    }
    let mut is_ipv4 = Vec::new();
    for (i, cidr) in cidrs.iter().map(|cidr| text(cidr, "")).enumerate() {
        match crate::validate::cidr(errors, &path.index(i), cidr) {
            Some(range) if range.trunc().to_string() == cidr => is_ipv4.push(range.addr().is_ipv4()),
            Some(range) => errors.invalid(
                &path.index(i),
                cidr,
                &format!("must be in canonical form (\"{}\")", range.trunc()),
            ),
            None => {}
        }
    }
    if cidrs.is_empty() {
        errors.required(&path, "at least one CIDR required");
    } else if cidrs.len() > 2 || matches!(is_ipv4[..], [first, second] if first == second) {
        errors.invalid(
            &path,
            cidrs.to_vec(),
            "may specify no more than one IP for each IP family, i.e 192.168.0.0/24 and 2001:db8::/64",
        );
    }
}

fn parent(errors: &mut Errors, object: &Value) {
    let path = Path::root("spec.parentRef");
    let Some(parent) = get(object, "spec.parentRef") else {
        errors.required(&path, "");
        return;
    };
    fields::optional_name(errors, &path, parent, "group", names::dns1123_subdomain);
    fields::name(errors, &path, parent, "resource", names::path_segment);
    fields::name(errors, &path, parent, "name", names::path_segment);
    fields::optional_name(errors, &path, parent, "namespace", names::path_segment);
}
