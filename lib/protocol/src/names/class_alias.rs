//! The class names of kind and k3s, for which skiff's own classes stand in while no class has such a name.

/// Annotation of skiff's IngressClass and of a StorageClass: with the value `true`, the class stands in for
/// the aliases.
pub const ANNOTATION: &str = "skiff.dev/class-aliases";
/// The names of the default StorageClasses of kind and k3s.
pub const STORAGE: [&str; 2] = ["standard", "local-path"];
/// The alias of an IngressClass that also gets the defaults of ingress-nginx.
pub const NGINX: &str = "nginx";
/// The alias of an IngressClass that k3s has.
pub const TRAEFIK: &str = "traefik";
/// The aliases of the IngressClass, each with the values of `spec.controller` of the controllers that go by
/// that name.
pub const INGRESS: [(&str, &[&str]); 2] = [
    (NGINX, &["k8s.io/ingress-nginx", "nginx.org/ingress-controller"]),
    (TRAEFIK, &["traefik.io/ingress-controller"]),
];

/// Whether this value of [`ANNOTATION`] turns the aliases on.
pub fn is_on(annotation: Option<&str>) -> bool {
    annotation == Some("true")
}

/// Whether `name` is one of the aliases of the IngressClass.
pub fn is_ingress(name: &str) -> bool {
    INGRESS.iter().any(|(alias, _)| *alias == name)
}
