//! EndpointSlice.

use std::{collections::BTreeSet, net::IpAddr};

use serde_json::Value;

use super::endpoints::usable_ip;

use crate::{
    Column, Part, Strategy, meta,
    print::{self, AGE, NAME, column},
    validate::{
        Errors, Path, fields,
        meta::{self as metadata, Scope},
        names,
    },
    value::{get, int, list, list_mut, remove, set_default, text},
};

pub(crate) struct EndpointSlice;

impl Strategy for EndpointSlice {
    fn default(&self, object: &mut Value) {
        for port in list_mut(object, "ports") {
            set_default(port, "name", "");
            set_default(port, "protocol", "TCP");
        }
    }

    fn prepare_create(&self, object: &mut Value) {
        drop_topology(object);
        meta::first_generation(object);
    }

    fn prepare_update(&self, _part: Part, new: &mut Value, old: &Value) {
        if get(new, "endpoints") != get(old, "endpoints") {
            drop_topology(new);
        }
        meta::count_changes(
            new,
            old,
            &["metadata.labels", "endpoints", "ports", "addressType"],
        );
    }

    fn check_create(&self, errors: &mut Errors, object: &Value) {
        metadata::object(errors, object, Scope::Namespaced, names::dns1123_subdomain);
        let kind = text(object, "addressType");
        errors.one_of(&Path::root("addressType"), kind, &["FQDN", "IPv4", "IPv6"]);
        endpoints(errors, list(object, "endpoints"), kind);
        ports(errors, list(object, "ports"));
    }

    fn check_update(&self, errors: &mut Errors, _part: Part, new: &Value, old: &Value) {
        metadata::update(errors, new, old);
        errors.immutable_field("addressType", new, old);
        errors.append(self.validate(new));
    }

    fn warnings(&self, object: &Value) -> Vec<String> {
        let is_fqdn = text(object, "addressType") == "FQDN";
        Vec::from_iter(is_fqdn.then(|| "spec.addressType: FQDN endpoints are deprecated".into()))
    }

    fn columns(&self) -> &'static [Column] {
        const COLUMNS: &[Column] = &[
            NAME,
            column("AddressType", "string", "Family of the addresses."),
            column("Ports", "string", "Ports of every endpoint."),
            column("Endpoints", "string", "Addresses of the endpoints."),
            AGE,
        ];
        COLUMNS
    }

    fn own_cells(&self, object: &Value, _now: i64) -> Vec<Value> {
        let ports: Vec<String> = list(object, "ports")
            .iter()
            .map(|p| match int(p, "port") {
                Some(number) => number.to_string(),
                None if p.get("name").is_some_and(Value::is_string) => text(p, "name").to_owned(),
                None => "*".to_owned(),
            })
            .collect();
        let addresses: Vec<String> = list(object, "endpoints")
            .iter()
            .flat_map(|e| list(e, "addresses"))
            .filter_map(|a| a.as_str().map(str::to_owned))
            .collect();
        vec![
            text(object, "addressType").into(),
            unset(print::first_three(&ports, "")).into(),
            unset(print::first_three(&addresses, "")).into(),
        ]
    }
}

/// A single port with an empty name also prints as unset.
fn unset(text: String) -> String {
    if text.is_empty() {
        "<unset>".to_owned()
    } else {
        text
    }
}

const MAX_ENDPOINTS: usize = 1000;
const MAX_ADDRESSES: usize = 100;
const MAX_HINTS: usize = 8;
const MAX_PORTS: usize = 20000;

fn endpoints(errors: &mut Errors, endpoints: &[Value], kind: &str) {
    let path = Path::root("endpoints");
    if endpoints.len() > MAX_ENDPOINTS {
        errors.too_many(&path, endpoints.len(), MAX_ENDPOINTS);
        return;
    }
    for (i, endpoint) in endpoints.iter().enumerate() {
        let path = path.index(i);
        let at = path.field("addresses");
        let addresses = list(endpoint, "addresses");
        if addresses.is_empty() {
            errors.required(&at, "must contain at least 1 address");
        } else if addresses.len() > MAX_ADDRESSES {
            errors.too_many(&at, addresses.len(), MAX_ADDRESSES);
        }
        for (i, address) in addresses.iter().enumerate() {
            let at = at.index(i);
            let address = address.as_str().unwrap_or_default();
            let parsed = address.parse::<IpAddr>().ok();
            match kind {
                "IPv4" | "IPv6" if parsed.is_some_and(|ip| ip.is_ipv4() != (kind == "IPv4")) => {
                    errors.invalid(
                        &path.field("addresses"),
                        address,
                        &format!("must be an {kind} address"),
                    );
                }
                "IPv4" | "IPv6" => usable_ip(errors, &at, address),
                "FQDN" => errors.invalid_each(&at, address, domain(address)),
                _ => {}
            }
        }
        fields::optional_name(errors, &path, endpoint, "hostname", names::dns1123_label);
        fields::optional_name(errors, &path, endpoint, "nodeName", names::dns1123_subdomain);
        hints(errors, &path, endpoint, "hints.forZones", names::label_value);
        hints(
            errors,
            &path,
            endpoint,
            "hints.forNodes",
            names::dns1123_subdomain,
        );
    }
}

fn ports(errors: &mut Errors, ports: &[Value]) {
    let path = Path::root("ports");
    if ports.len() > MAX_PORTS {
        errors.too_many(&path, ports.len(), MAX_PORTS);
        return;
    }
    let mut seen = BTreeSet::new();
    for (i, found) in ports.iter().enumerate() {
        let path = path.index(i);
        let name = text(found, "name");
        if !name.is_empty() {
            errors.invalid_each(&path.field("name"), name, names::dns1123_label(name));
        }
        if !seen.insert(name) {
            errors.duplicate(&path.field("name"), name);
        }
        fields::optional_choice(errors, &path, found, "protocol", &["SCTP", "TCP", "UDP"]);
        fields::optional_name(errors, &path, found, "appProtocol", names::qualified_name);
    }
}

fn hints(errors: &mut Errors, path: &Path<'_>, endpoint: &Value, field: &str, rule: metadata::NameRule) {
    if list(endpoint, field).len() > MAX_HINTS {
        fields::at_most(errors, path, endpoint, field, MAX_HINTS);
        return;
    }
    fields::unique(errors, path, endpoint, field, "name");
    fields::each(errors, path, endpoint, field, |errors, path, hint| {
        fields::optional_name(errors, path, hint, "name", rule)
    });
}

fn domain(name: &str) -> Vec<String> {
    let name = name.strip_suffix('.').unwrap_or(name);
    let mut wrong = names::dns1123_subdomain(name);
    if wrong.is_empty() && !name.contains('.') {
        wrong.push("should be a domain with at least two segments separated by dots".into());
    }
    wrong
}

/// Drops a field that only the removed version `v1beta1` could write.
fn drop_topology(slice: &mut Value) {
    for endpoint in list_mut(slice, "endpoints") {
        remove(endpoint, "deprecatedTopology");
    }
}
