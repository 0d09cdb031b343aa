//! Names by which nodes report on the built-in Ingress. Those of IngressClasses are in
//! [`crate::ingress::class`].

/// Annotation of a Node: its Ingress listeners, as JSON. It exists while an Ingress is served.
pub const LISTENERS: &str = "skiff.dev/ingress";
