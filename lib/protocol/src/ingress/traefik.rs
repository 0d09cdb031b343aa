//! Finds the effect of the Traefik Middlewares that an Ingress names. Only a redirect to HTTPS is
//! implemented. Any other Middleware may restrict access, so it closes the routes, and so does one that
//! cannot be found.
//!
//! Source: Traefik's `pkg/provider/kubernetes/crd/kubernetes.go` for the names, and
//! `pkg/middlewares/redirect` for the redirect.

use serde_json::Value;

/// The annotation of an Ingress that lists its Middlewares, each as `NAMESPACE-NAME@kubernetescrd`.
pub const ANNOTATION: &str = "traefik.ingress.kubernetes.io/router.middlewares";
/// The API groups of the kind: the current one, and that of Traefik before 2.10.
pub const GROUPS: [&str; 2] = ["traefik.io", "traefik.containo.us"];
/// The version of the kind in both groups.
pub const VERSION: &str = "v1alpha1";
/// The name of the resource in both groups.
pub const PLURAL: &str = "middlewares";

const PROVIDER: &str = "@kubernetescrd";
/// The most Middlewares that are examined for one Ingress. The limit also ends a chain that contains itself.
const MAX_MIDDLEWARES: usize = 32;
const MAX_NAMESPACE_BYTES: usize = 63;
/// The length of the longest namespace, a hyphen and the longest name.
const MAX_ID_BYTES: usize = MAX_NAMESPACE_BYTES + 1 + 253;

/// The part of a Middleware that decides its effect.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Middleware {
    /// A `redirectScheme` to HTTPS.
    Redirect(Redirect),
    /// A `chain` of Middlewares of the same namespace, each by its [`id`].
    Chain(Vec<String>),
    /// Any other Middleware, or an invalid one.
    Unsupported,
}

/// A redirect from HTTP to HTTPS.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Redirect {
    /// Whether clients may remember the redirect.
    pub is_permanent: bool,
    /// The port to redirect to, unless that is the usual one.
    pub port: Option<u16>,
}

/// The reason why the Middlewares of an Ingress close its routes.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Fault {
    /// The annotation names something else than a Middleware object, such as an entry of Traefik's
    /// configuration file.
    #[error("it must list Middleware objects, each as NAMESPACE-NAME{PROVIDER}")]
    InvalidReference,
    /// No Middleware has this id.
    #[error("no Middleware has the NAMESPACE-NAME {0:?}")]
    Missing(String),
    /// The Middleware with this id does something else than redirect.
    #[error("the Middleware {0:?} may restrict access; only redirectScheme to https is supported")]
    Unsupported(String),
    /// Middlewares with different effects have this id.
    #[error("several different Middlewares have the NAMESPACE-NAME {0:?}; rename one")]
    Ambiguous(String),
    /// The id fits several namespaces, and one of them has no such Middleware.
    #[error(
        "the NAMESPACE-NAME {id:?} also fits the namespace {namespace:?}, which has no such Middleware; name one of the \
         Ingress's own namespace"
    )]
    MissingIn {
        /// The id in the annotation.
        id: String,
        /// The namespace that lacks the Middleware.
        namespace: String,
    },
    /// The annotation and its chains name too many Middlewares.
    #[error("it leads to more than {MAX_MIDDLEWARES} Middlewares, or a chain contains itself")]
    TooMany,
}

/// Returns the name by which Traefik refers to a Middleware. Several objects can have the same one, such as
/// `a/b-c` and `a-b/c`.
pub fn id(namespace: &str, name: &str) -> String {
    let words = [namespace, name].map(|part| part.split(|one: char| !one.is_alphanumeric()));
    let words = words.into_iter().flatten().filter(|word| !word.is_empty());
    words.collect::<Vec<_>>().join("-")
}

/// Returns the beginning that the [`id`]s of a namespace's Middlewares have in common, without its hyphen.
pub fn namespace_id(namespace: &str) -> String {
    id(namespace, "")
}

impl Middleware {
    /// Reads the `spec` of a Middleware in `namespace`. Traefik refuses one that has several types.
    pub fn parse(namespace: &str, spec: &Value) -> Self {
        let mut types = spec.as_object().into_iter().flatten();
        let known = match (types.next(), types.next()) {
            (Some((name, settings)), None) if name == "redirectScheme" => {
                Redirect::parse(settings).map(Self::Redirect)
            }
            (Some((name, settings)), None) if name == "chain" => {
                members(namespace, settings).map(Self::Chain)
            }
            _ => None,
        };
        known.unwrap_or(Self::Unsupported)
    }
}

impl Redirect {
    fn parse(settings: &Value) -> Option<Self> {
        if settings["scheme"] != "https" {
            return None;
        }
        let port: u16 = match &settings["port"] {
            Value::Null => 443,
            Value::String(text) if text.is_empty() => 443,
            Value::String(text) => text.parse().ok()?,
            number => number.as_u64()?.try_into().ok()?,
        };
        (port != 0).then_some(Self {
            is_permanent: settings["permanent"] == true,
            port: Some(port).filter(|port| *port != 443),
        })
    }
}

/// Returns the ids of a chain's members. By Traefik's default, a chain cannot name another namespace.
fn members(namespace: &str, chain: &Value) -> Option<Vec<String>> {
    let members = chain["middlewares"].as_array()?;
    if members.is_empty() || members.len() > MAX_MIDDLEWARES {
        return None;
    }
    let member = |member: &Value| {
        let name = member["name"].as_str()?;
        let named = &member["namespace"];
        let is_own = named.is_null() || named == "" || named == namespace;
        (is_own && name.len() <= MAX_ID_BYTES && !name.contains('@')).then(|| id(namespace, name))
    };
    members.iter().map(member).collect()
}

/// The Middlewares and the namespaces of a cluster.
pub trait Lookup {
    /// Returns the effect of each Middleware in `namespace` with this [`id`].
    fn find(&self, id: &str, namespace: &str) -> impl Iterator<Item = Middleware>;

    /// Returns the namespaces with this [`namespace_id`], whether or not they have Middlewares.
    fn namespaces(&self, id: &str) -> impl Iterator<Item = &str>;
}

/// Returns the redirect that the [`ANNOTATION`] of an Ingress in `namespace` asks for. The first redirect
/// answers, as in Traefik.
///
/// An Ingress may name a Middleware of any namespace. An id that begins with the Ingress's own namespace is
/// looked up only there, and any other in every namespace that it begins with. So no namespace can replace
/// the Middleware of another, or supply it while it is missing.
///
/// # Errors
/// Any of the Middlewares cannot be honoured, so the routes must be closed.
pub fn resolve(all: &impl Lookup, namespace: &str, annotation: &str) -> Result<Redirect, Fault> {
    let own_prefix = format!("{}-", namespace_id(namespace));
    let mut room = MAX_MIDDLEWARES;
    let mut first = None;
    for reference in annotation.split(',') {
        let id = reference.trim().strip_suffix(PROVIDER);
        let id = id.filter(|id| id.len() <= MAX_ID_BYTES);
        let id = id.ok_or(Fault::InvalidReference)?;
        let redirect = if id.starts_with(&own_prefix) {
            follow(all, id, namespace, &mut room)?
        } else {
            follow_everywhere(all, id, &mut room)?
        };
        first = first.or(Some(redirect));
    }
    first.ok_or(Fault::InvalidReference)
}

/// Returns the redirect on which all namespaces that an id fits agree. Each must have the Middleware, because
/// the id does not say which of them is meant.
fn follow_everywhere(all: &impl Lookup, id: &str, room: &mut usize) -> Result<Redirect, Fault> {
    let hyphens = id.match_indices('-').map(|(end, _)| end);
    let ends = hyphens.take_while(|end| *end <= MAX_NAMESPACE_BYTES);
    let mut agreed = None;
    let mut lacking = None;
    for namespace in ends.flat_map(|end| all.namespaces(&id[..end])) {
        if all.find(id, namespace).next().is_none() {
            lacking = Some(namespace);
            continue;
        }
        let redirect = follow(all, id, namespace, room)?;
        if *agreed.get_or_insert(redirect) != redirect {
            return Err(Fault::Ambiguous(id.to_owned()));
        }
    }
    match (agreed, lacking) {
        (Some(redirect), None) => Ok(redirect),
        (Some(_), Some(namespace)) => Err(Fault::MissingIn {
            id: id.to_owned(),
            namespace: namespace.to_owned(),
        }),
        (None, _) => Err(Fault::Missing(id.to_owned())),
    }
}

/// Returns the redirect of a namespace's Middlewares with one id, which must agree. Each Middleware that is
/// examined takes one from `room`.
fn follow(all: &impl Lookup, id: &str, namespace: &str, room: &mut usize) -> Result<Redirect, Fault> {
    let mut agreed = None;
    for middleware in all.find(id, namespace) {
        *room = room.checked_sub(1).ok_or(Fault::TooMany)?;
        let mut first = None;
        match middleware {
            Middleware::Redirect(redirect) => first = Some(redirect),
            Middleware::Chain(members) => {
                for member in members {
                    first = first.or(Some(follow(all, &member, namespace, room)?));
                }
            }
            Middleware::Unsupported => {}
        }
        let redirect = first.ok_or_else(|| Fault::Unsupported(id.to_owned()))?;
        if *agreed.get_or_insert(redirect) != redirect {
            return Err(Fault::Ambiguous(id.to_owned()));
        }
    }
    agreed.ok_or_else(|| Fault::Missing(id.to_owned()))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    /// The specs of Middlewares, by `namespace/name`.
    struct Objects(Value);

    impl Lookup for Objects {
        fn find(&self, wanted: &str, scope: &str) -> impl Iterator<Item = Middleware> {
            self.0.as_object().unwrap().iter().filter_map(move |(key, spec)| {
                let (namespace, name) = key.split_once('/')?;
                let is_wanted = id(namespace, name) == wanted && scope == namespace;
                is_wanted.then(|| Middleware::parse(namespace, spec))
            })
        }

        fn namespaces(&self, wanted: &str) -> impl Iterator<Item = &str> {
            let all = ["a", "a-b", "b", "c", "d-e", "d--e"].into_iter();
            all.filter(move |namespace| namespace_id(namespace) == wanted)
        }
    }

    fn redirect(is_permanent: bool, port: Option<u16>) -> Result<Redirect, Fault> {
        Ok(Redirect { is_permanent, port })
    }

    fn chain(names: &[&str]) -> Value {
        json!({"chain": {"middlewares": Value::from_iter(names.iter().map(|name| json!({"name": name})))}})
    }

    #[test]
    fn only_redirects_to_https_and_chains_of_them_are_honoured() {
        let https = json!({"scheme": "https", "permanent": true, "port": "443"});
        let all = Objects(json!({
            "a/to.https": {"redirectScheme": https},
            "a/port": {"redirectScheme": {"scheme": "https", "port": "8443"}},
            "a/http": {"redirectScheme": {"scheme": "http"}},
            "a/bad-port": {"redirectScheme": {"scheme": "https", "port": "1/x"}},
            "a/both": {"redirectScheme": https, "ipAllowList": {}},
            "a/login": {"basicAuth": {"secret": "users"}},
            "a/empty": null,
            "a/harmless": chain(&["port", "to.https"]),
            "a/secured": chain(&["port", "login"]),
            "a/broken": chain(&["port", "gone"]),
            "a/loop": chain(&["loop"]),
            "a/foreign": {"chain": {"middlewares": [{"name": "port", "namespace": "b"}]}},
            "b/port": {"redirectScheme": https},
        }));
        let unsupported = |id: &str| Err(Fault::Unsupported(id.to_owned()));
        for (annotation, expected) in [
            ("a-to-https@", redirect(true, None)),
            ("b-port@", redirect(true, None)),
            ("a-port@, a-to-https@", redirect(false, Some(8443))),
            ("a-harmless@", redirect(false, Some(8443))),
            ("a-port@,a-login@", unsupported("a-login")),
            ("a-secured@", unsupported("a-login")),
            ("a-http@", unsupported("a-http")),
            ("a-bad-port@", unsupported("a-bad-port")),
            ("a-both@", unsupported("a-both")),
            ("a-empty@", unsupported("a-empty")),
            ("a-foreign@", unsupported("a-foreign")),
            ("a-broken@", Err(Fault::Missing("a-gone".to_owned()))),
            ("port@", Err(Fault::Missing("port".to_owned()))),
            ("a-loop@", Err(Fault::TooMany)),
            ("a-port@,a-port", Err(Fault::InvalidReference)),
        ] {
            let annotation = annotation.replace('@', PROVIDER);
            assert_eq!(resolve(&all, "a", &annotation), expected, "{annotation}");
        }
        assert_eq!(resolve(&all, "a", "a-port@file"), Err(Fault::InvalidReference));
    }

    #[test]
    fn a_namespace_with_a_colliding_name_cannot_stand_in_for_a_middleware() {
        let https = |port: u16| json!({"redirectScheme": {"scheme": "https", "port": port}});
        let all = Objects(json!({
            "a/b-own": https(1), "a-b/own": {"basicAuth": {}},
            "a/b-login": {"basicAuth": {}}, "a-b/login": https(1),
            "a/b-port": https(1), "a-b/port": https(2),
            "a/chain": chain(&["b-gone"]), "a-b/gone": https(1),
            "a/b-same": https(1), "a-b/same": https(1),
            "d--e/login": https(1),
        }));
        let resolve = |namespace, id: &str| resolve(&all, namespace, &[id, PROVIDER].concat());
        assert_eq!(resolve("a", "a-b-own"), redirect(false, Some(1)));
        assert_eq!(resolve("a-b", "a-b-port"), redirect(false, Some(2)));
        assert!(matches!(resolve("a", "a-b-gone"), Err(Fault::Missing(_))));
        assert!(matches!(resolve("c", "a-chain"), Err(Fault::Missing(_))));
        assert!(matches!(resolve("c", "a-b-login"), Err(Fault::Unsupported(_))));
        assert!(matches!(resolve("c", "a-b-port"), Err(Fault::Ambiguous(_))));
        assert_eq!(resolve("c", "a-b-same"), redirect(false, Some(1)));
        for (id, lacking) in [("a-b-gone", "a"), ("d-e-login", "d-e")] {
            let fault = Fault::MissingIn {
                id: id.to_owned(),
                namespace: lacking.to_owned(),
            };
            assert_eq!(resolve("c", id), Err(fault));
        }
    }
}
