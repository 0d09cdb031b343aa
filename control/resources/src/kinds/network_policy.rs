//! NetworkPolicy.

use serde_json::{Value, json};

use crate::{
    Column, Part, Strategy, meta,
    print::{self, AGE, NAME, column},
    validate::{
        Errors, Path, cidr, fields, labels,
        meta::{self as metadata, Scope},
        names, port, port_or_name, required_text,
    },
    value::{get, int, list, list_mut, set, set_default, text},
    warn,
};

pub(crate) struct NetworkPolicy;

/// The two directions: field of the rules, its peers, and the policy type.
const DIRECTIONS: [(&str, &str, &str); 2] = [("ingress", "from", "Ingress"), ("egress", "to", "Egress")];

impl Strategy for NetworkPolicy {
    fn default(&self, object: &mut Value) {
        let Some(spec) = object.get_mut("spec") else {
            return;
        };
        if list(spec, "policyTypes").is_empty() {
            let mut types = vec!["Ingress"];
            if !list(spec, "egress").is_empty() {
                types.push("Egress");
            }
            set(spec, "policyTypes", json!(types));
        }
        for (rules, ..) in DIRECTIONS {
            for rule in list_mut(spec, rules) {
                for port in list_mut(rule, "ports") {
                    set_default(port, "protocol", "TCP");
                }
            }
        }
    }

    fn prepare_create(&self, object: &mut Value) {
        meta::first_generation(object);
    }

    fn prepare_update(&self, _part: Part, new: &mut Value, old: &Value) {
        meta::count_changes(new, old, &["spec"]);
    }

    fn check_create(&self, errors: &mut Errors, object: &Value) {
        super::network_limits::policy(errors, object, None);
        policy(errors, object);
    }

    fn check_update(&self, errors: &mut Errors, _part: Part, new: &Value, old: &Value) {
        metadata::update(errors, new, old);
        super::network_limits::policy(errors, new, Some(old));
        policy(errors, new);
    }

    fn warnings(&self, object: &Value) -> Vec<String> {
        let mut found = Vec::new();
        for (rules, peers, _) in DIRECTIONS {
            warn::each(&Path::root("spec"), &object["spec"], rules, |path, rule| {
                warn::each(path, rule, peers, |path, peer| {
                    warn::cidr(&mut found, &path.field("ipBlock.cidr"), &peer["ipBlock"]["cidr"]);
                    warn::each(path, peer, "ipBlock.except", |path, except| {
                        warn::cidr(&mut found, path, except)
                    });
                });
            });
        }
        found
    }

    fn columns(&self) -> &'static [Column] {
        const COLUMNS: &[Column] = &[
            NAME,
            column("Pod-Selector", "string", "The pods the policy is for."),
            AGE,
        ];
        COLUMNS
    }

    fn own_cells(&self, object: &Value, _now: i64) -> Vec<Value> {
        vec![print::label_selector(get(object, "spec.podSelector")).into()]
    }
}

fn policy(errors: &mut Errors, object: &Value) {
    metadata::object(errors, object, Scope::Namespaced, names::dns1123_subdomain);
    let path = Path::root("spec");
    let spec = &object["spec"];
    labels::selector(errors, &path.field("podSelector"), get(spec, "podSelector"));
    for (rules, peers, _) in DIRECTIONS {
        fields::each(errors, &path, spec, rules, |errors, path, rule| {
            fields::each(errors, path, rule, "ports", policy_port);
            fields::each(errors, path, rule, peers, policy_peer);
        });
    }
    let types = list(spec, "policyTypes");
    let types_path = path.field("policyTypes");
    if types.len() > DIRECTIONS.len() {
        errors.invalid(
            &types_path,
            types.to_vec(),
            "may not specify more than two policyTypes",
        );
        return;
    }
    for (i, kind) in types.iter().enumerate() {
        errors.enumerated(&types_path.index(i), Some(kind), &["Ingress", "Egress"]);
    }
}

fn policy_port(errors: &mut Errors, path: &Path<'_>, value: &Value) {
    fields::optional_choice(errors, path, value, "protocol", &["SCTP", "TCP", "UDP"]);
    let first = get(value, "port");
    let last = int(value, "endPort");
    if first.is_some() {
        port_or_name(errors, &path.field("port"), first);
    }
    let Some(last) = last else { return };
    let path = path.field("endPort");
    match first {
        None => errors.invalid(&path, last, "may not be specified when `port` is not specified"),
        Some(Value::String(_)) => {
            errors.invalid(&path, last, "may not be specified when `port` is non-numeric")
        }
        Some(first) => {
            if first.as_i64().is_some_and(|first| last < first) {
                errors.invalid(&path, first.clone(), "must be greater than or equal to `port`");
            }
            port(errors, &path, last);
        }
    }
}

fn policy_peer(errors: &mut Errors, path: &Path<'_>, peer: &Value) {
    let selectors = ["podSelector", "namespaceSelector"];
    for field in selectors {
        labels::selector(errors, &path.field(field), get(peer, field));
    }
    let has_selector = selectors.iter().any(|field| get(peer, field).is_some());
    match get(peer, "ipBlock") {
        None if !has_selector => errors.required(path, "must specify a peer"),
        None => {}
        Some(block) => {
            ip_block(errors, &path.field("ipBlock"), block);
            if has_selector {
                errors.forbidden(path, "may not specify both ipBlock and another peer");
            }
        }
    }
}

fn ip_block(errors: &mut Errors, path: &Path<'_>, block: &Value) {
    if !required_text(errors, path, block, "cidr") {
        return;
    }
    let Some(whole) = cidr(errors, &path.field("cidr"), text(block, "cidr")) else {
        return;
    };
    fields::each(errors, path, block, "except", |errors, path, except| {
        let except = text(except, "");
        if let Some(part) = cidr(errors, path, except)
            && (!whole.contains(&part) || part.prefix_len() <= whole.prefix_len())
        {
            errors.invalid(path, except, "must be a strict subset of `cidr`");
        }
    });
}
