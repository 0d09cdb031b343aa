//! The `spec` of each kind, in all its versions. Unknown fields are ignored, and no default of a CRD is
//! relied on.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use serde_json::Value;
use skiff_protocol::gateway::{Cors, HeaderEdits, UrlEdits};

use crate::Kind;

pub type Labels = BTreeMap<String, String>;

#[derive(Clone, Default, PartialEq, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct Class {
    pub controller_name: String,
    pub parameters_ref: Option<Reference>,
}

#[derive(Clone, Default, PartialEq, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct Gateway {
    pub gateway_class_name: String,
    pub listeners: Vec<Listener>,
    pub addresses: Vec<Typed>,
    pub infrastructure: Infrastructure,
    pub allowed_listeners: Allowed,
    pub tls: GatewayTls,
}

#[derive(Clone, Default, PartialEq, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct Infrastructure {
    pub labels: Labels,
    pub annotations: Labels,
    pub parameters_ref: Option<Reference>,
}

#[derive(Clone, Default, PartialEq, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct GatewayTls {
    pub backend: BackendIdentity,
    pub frontend: Frontend,
}

#[derive(Clone, Default, PartialEq, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct BackendIdentity {
    pub client_certificate_ref: Option<Reference>,
}

#[derive(Clone, Default, PartialEq, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct Frontend {
    pub default: FrontendTls,
    pub per_port: Vec<PortTls>,
}

#[derive(Clone, Default, PartialEq, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct PortTls {
    pub port: u16,
    pub tls: FrontendTls,
}

#[derive(Clone, Default, PartialEq, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct FrontendTls {
    pub validation: Option<ClientValidation>,
}

#[derive(Clone, Default, PartialEq, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct ClientValidation {
    pub ca_certificate_refs: Vec<Reference>,
    pub mode: String,
}

#[derive(Clone, Default, PartialEq, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct ListenerSet {
    pub parent_ref: Reference,
    pub listeners: Vec<Listener>,
}

#[derive(Clone, Default, PartialEq, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct Listener {
    pub name: String,
    pub hostname: String,
    pub port: u16,
    pub protocol: String,
    pub tls: ListenerTls,
    pub allowed_routes: Allowed,
}

#[derive(Clone, Default, PartialEq, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct ListenerTls {
    pub mode: Option<String>,
    pub certificate_refs: Vec<Reference>,
    pub options: Labels,
    /// The client validation as Gateway API versions before v1.4 place it.
    pub frontend_validation: Option<ClientValidation>,
}

#[derive(Clone, Default, PartialEq, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct Allowed {
    pub namespaces: Namespaces,
    pub kinds: Vec<Reference>,
}

#[derive(Clone, Default, PartialEq, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct Namespaces {
    pub from: Option<String>,
    pub selector: Option<Selector>,
}

#[derive(Clone, Default, PartialEq, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct Selector {
    pub match_labels: Labels,
    pub match_expressions: Vec<Requirement>,
}

#[derive(Clone, Default, PartialEq, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct Requirement {
    pub key: String,
    pub operator: String,
    pub values: Vec<String>,
}

/// A route of any kind.
#[derive(Clone, Default, PartialEq, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct Route {
    pub parent_refs: Vec<Reference>,
    pub hostnames: Vec<String>,
    pub rules: Vec<Rule>,
}

#[derive(Clone, Default, PartialEq, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct Rule {
    pub matches: Vec<Match>,
    pub filters: Vec<Filter>,
    pub backend_refs: Vec<BackendRef>,
    pub timeouts: Timeouts,
    pub retry: Option<Retry>,
    pub session_persistence: Option<Value>,
}

#[derive(Clone, Default, PartialEq, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct Match {
    pub path: Option<Typed>,
    /// A string in an HTTPRoute, and an object in a GRPCRoute.
    pub method: Value,
    pub headers: Vec<Typed>,
    pub query_params: Vec<Typed>,
}

/// An address, or a match of a path, header or query parameter.
#[derive(Clone, Default, PartialEq, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct Typed {
    pub r#type: Option<String>,
    pub name: String,
    pub value: String,
}

#[derive(Clone, Default, PartialEq, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct Filter {
    pub r#type: String,
    pub request_header_modifier: Option<HeaderEdits>,
    pub response_header_modifier: Option<HeaderEdits>,
    pub request_redirect: Option<UrlEdits>,
    pub url_rewrite: Option<UrlEdits>,
    pub request_mirror: Option<Mirror>,
    pub cors: Option<Cors>,
}

#[derive(Clone, Default, PartialEq, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct Mirror {
    pub backend_ref: Reference,
    pub percent: Option<u32>,
    pub fraction: Option<Fraction>,
}

#[derive(Clone, Default, PartialEq, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct Fraction {
    pub numerator: u32,
    pub denominator: Option<u32>,
}

#[derive(Clone, Default, PartialEq, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct BackendRef {
    #[serde(flatten)]
    pub reference: Reference,
    pub weight: Option<u32>,
    pub filters: Vec<Filter>,
}

#[derive(Clone, Default, PartialEq, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct Timeouts {
    pub request: Option<String>,
    pub backend_request: Option<String>,
}

#[derive(Clone, Default, PartialEq, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct Retry {
    pub codes: Vec<u16>,
    pub attempts: Option<u32>,
    pub backoff: Option<String>,
}

#[derive(Clone, Default, PartialEq, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct Grant {
    pub from: Vec<Reference>,
    pub to: Vec<Reference>,
}

#[derive(Clone, Default, PartialEq, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct Policy {
    pub target_refs: Vec<Reference>,
    /// The target in `v1alpha2`, whose other fields are not read. Its backends thus fail instead of getting
    /// plain text.
    pub target_ref: Option<Reference>,
    pub validation: BackendValidation,
}

#[derive(Clone, Default, PartialEq, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct BackendValidation {
    pub ca_certificate_refs: Vec<Reference>,
    #[serde(rename = "wellKnownCACertificates")]
    pub well_known: String,
    pub hostname: String,
    pub subject_alt_names: Vec<SubjectName>,
}

#[derive(Clone, Default, PartialEq, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct SubjectName {
    pub hostname: Option<String>,
    pub uri: Option<String>,
}

#[derive(Clone, Default, PartialEq, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct Service {
    pub r#type: String,
    pub ports: Vec<ServicePort>,
}

#[derive(Clone, Default, PartialEq, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct ServicePort {
    pub name: String,
    pub port: u16,
    pub protocol: Option<String>,
}

/// A reference of any sort.
#[derive(Clone, Default, PartialEq, Deserialize, Serialize)]
#[serde(default, rename_all = "camelCase")]
pub struct Reference {
    pub group: Option<String>,
    pub kind: Option<String>,
    pub namespace: Option<String>,
    pub name: String,
    pub section_name: Option<String>,
    pub port: Option<u16>,
}

impl Reference {
    /// Returns the referenced kind, if it is a known one. `default` supplies an absent group or kind.
    pub fn kind_or(&self, default: Kind) -> Option<Kind> {
        let group = self.group.as_deref().unwrap_or(default.group());
        let name = self.kind.as_deref().unwrap_or(default.name());
        Kind::ALL
            .into_iter()
            .find(|kind| kind.name() == name && kind.group() == group)
    }

    /// Returns `namespace/name` of the target, as seen from `namespace`.
    pub fn key(&self, namespace: &str) -> String {
        format!("{}/{}", self.namespace.as_deref().unwrap_or(namespace), self.name)
    }
}

impl Selector {
    pub fn matches(&self, labels: &Labels) -> bool {
        let expressions = self.match_expressions.iter();
        let expressions = expressions.map(|one| (&*one.key, &*one.operator, &*one.values));
        skiff_protocol::selector::matches(Some(&self.match_labels), expressions, labels)
    }
}

impl ClientValidation {
    pub fn is_optional(&self) -> bool {
        self.mode == "AllowInsecureFallback"
    }
}
