//! Keeps Services off the API's virtual IP.

use std::{collections::BTreeSet, net::IpAddr};

use serde_json::Value;
use skiff_formats::json::{list, text};

use super::attributes::Attributes;
use crate::{members::VIRTUAL_IP_PREFIX, status::Status};

/// Refuses a Service that newly names a virtual IP. One that named it before can still be changed and
/// finalized.
pub(super) fn check(attributes: &Attributes<'_>, object: &Value) -> Result<(), Status> {
    if !attributes.resource.is("", "services") {
        return Ok(());
    }
    let before = attributes.old.map(claimed).unwrap_or_default();
    for address in claimed(object).difference(&before) {
        let key = format!("{VIRTUAL_IP_PREFIX}{address}");
        if attributes.storage.store().get(key.as_bytes()).is_some() {
            let why = format!("{address} is the virtual IP of the API servers");
            return Err(attributes.forbidden(object, &why));
        }
    }
    Ok(())
}

fn claimed(service: &Value) -> BTreeSet<IpAddr> {
    let listed = ["spec.externalIPs", "spec.clusterIPs"].map(|path| list(service, path));
    let listed = listed.into_iter().flatten().filter_map(Value::as_str);
    let balancers = list(service, "status.loadBalancer.ingress").iter();
    listed
        .chain(balancers.map(|ingress| text(ingress, "ip")))
        .chain(["spec.loadBalancerIP", "spec.clusterIP"].map(|path| text(service, path)))
        .filter_map(|address| address.parse::<IpAddr>().ok())
        .map(|address| address.to_canonical())
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_field_and_spelling_of_an_external_address_is_a_claim() {
        let service = serde_json::json!({
            "spec": {"externalIPs": ["::ffff:192.0.2.1"], "loadBalancerIP": "192.0.2.2", "clusterIPs": ["192.0.2.4"]},
            "status": {"loadBalancer": {"ingress": [{"hostname": "a"}, {"ip": "192.0.2.3"}]}},
        });
        let expected = [1_u8, 2, 3, 4].map(|last| IpAddr::from([192, 0, 2, last]));
        assert_eq!(claimed(&service), BTreeSet::from(expected));
    }
}
