//! Endpoints.

use std::net::IpAddr;

use serde_json::Value;

use crate::{
    Column, Strategy,
    print::{self, AGE, NAME, column},
    validate::{
        Errors, Path, fields,
        meta::{self as metadata, Scope},
        names, port,
    },
    value::{int, list, list_mut, set_default_text, text},
    warn,
};

pub(crate) struct Endpoints;

impl Strategy for Endpoints {
    fn default(&self, object: &mut Value) {
        for subset in list_mut(object, "subsets") {
            for port in list_mut(subset, "ports") {
                set_default_text(port, "protocol", "TCP");
            }
        }
    }

    fn check_create(&self, errors: &mut Errors, object: &Value) {
        metadata::object(errors, object, Scope::Namespaced, names::dns1123_subdomain);
        let subsets = Path::root("subsets");
        for (i, subset) in list(object, "subsets").iter().enumerate() {
            let path = subsets.index(i);
            if list(subset, "addresses").is_empty() && list(subset, "notReadyAddresses").is_empty() {
                errors.required(&path, "must specify `addresses` or `notReadyAddresses`");
            }
            for field in ["addresses", "notReadyAddresses"] {
                fields::each(errors, &path, subset, field, |errors, at, address| {
                    usable_ip(errors, &at.field("ip"), text(address, "ip"));
                    fields::optional_name(errors, at, address, "nodeName", names::dns1123_subdomain);
                    fields::name_or_empty(errors, at, address, "hostname", names::dns1123_label);
                });
            }
            let ports = list(subset, "ports");
            let at = path.field("ports");
            for (i, found) in ports.iter().enumerate() {
                let at = at.index(i);
                fields::optional_name(errors, &at, found, "appProtocol", names::qualified_name);
                match text(found, "name") {
                    "" if ports.len() > 1 => errors.required(&at.field("name"), ""),
                    "" => {}
                    name => errors.invalid_each(&at.field("name"), name, names::dns1123_label(name)),
                }
                port(errors, &at.field("port"), int(found, "port").unwrap_or_default());
                fields::choice(errors, &at, found, "protocol", &["SCTP", "TCP", "UDP"]);
            }
        }
    }

    fn columns(&self) -> &'static [Column] {
        const COLUMNS: &[Column] = &[
            NAME,
            column("Endpoints", "string", "Ready addresses with their ports."),
            AGE,
        ];
        COLUMNS
    }

    fn own_cells(&self, object: &Value, _now: i64) -> Vec<Value> {
        let mut found = Vec::new();
        let subsets = list(object, "subsets");
        for subset in subsets {
            let ports = list(subset, "ports");
            let addresses = list(subset, "addresses");
            if ports.is_empty() {
                found.extend(addresses.iter().map(|a| text(a, "ip").to_owned()));
            }
            for port in ports {
                let number = int(port, "port").unwrap_or_default();
                found.extend(addresses.iter().map(|a| print::host_port(text(a, "ip"), number)));
            }
        }
        let none = if subsets.is_empty() { "<none>" } else { "" };
        vec![print::first_three(&found, none).into()]
    }

    fn warnings(&self, object: &Value) -> Vec<String> {
        let mut found = Vec::new();
        warn::each(&Path::root(""), object, "subsets", |path, subset| {
            for field in ["addresses", "notReadyAddresses"] {
                warn::each(path, subset, field, |path, address| {
                    warn::ip(&mut found, &path.field("ip"), &address["ip"])
                });
            }
        });
        found
    }
}

/// Requires an address that a Service may send traffic to.
pub(super) fn usable_ip(errors: &mut Errors, path: &Path<'_>, text: &str) {
    let Ok(address) = text.parse::<IpAddr>() else {
        crate::validate::ip(errors, path, text);
        return;
    };
    // The checks apply to every spelling of an address: ::ffff:127.0.0.1 is loopback too.
    let address = address.to_canonical();
    if address.is_unspecified() {
        errors.invalid(path, text, &format!("may not be unspecified ({text})"));
    }
    if address.is_loopback() {
        errors.invalid(
            path,
            text,
            "may not be in the loopback range (127.0.0.0/8, ::1/128)",
        );
    }
    let link_local = match address {
        IpAddr::V4(v4) => v4.is_link_local(),
        IpAddr::V6(v6) => v6.is_unicast_link_local(),
    };
    if link_local {
        errors.invalid(
            path,
            text,
            "may not be in the link-local range (169.254.0.0/16, fe80::/10)",
        );
    }
    let is_link_local_multicast = match address {
        IpAddr::V4(v4) => v4.octets()[..3] == [224, 0, 0],
        IpAddr::V6(v6) => v6.segments()[0] & 0xff0f == 0xff02,
    };
    if is_link_local_multicast {
        errors.invalid(
            path,
            text,
            "may not be in the link-local multicast range (224.0.0.0/24, ff02::/10)",
        );
    }
}
