//! Impersonation by the `Impersonate-*` headers (Kubernetes, "User impersonation" and KEP-5284).
//!
//! The verb `impersonate` gives all the rights of another user. A *constrained* mode gives only some: it
//! takes `impersonate:MODE` on the identity, and `impersonate-on:MODE:VERB` on the object of the request.

use std::collections::BTreeMap;

use http::{HeaderMap, HeaderValue};
use skiff_auth::{Attributes, User};
use skiff_resources::validate::names;

use crate::{
    request::{RequestInfo, query::percent_decode},
    status::Status,
    storage::{Storage, authz::refusal_for},
};

const GROUP: &str = "authentication.k8s.io";
const NODE_NAME_KEY: &str = "authentication.kubernetes.io/node-name";
/// From this number of groups or of extra values on, a constrained mode also accepts a grant of the name `*`.
const MIN_WILDCARD_ITEMS: usize = 4;

/// An authorized impersonation.
pub(super) struct Impersonated {
    pub(super) user: User,
    /// The verb on the identity, if a constrained mode allowed the request.
    pub(super) constraint: Option<String>,
}

/// A constrained mode.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Mode {
    /// A pod's ServiceAccount acts as the node of that pod.
    AssociatedNode,
    ArbitraryNode,
    ServiceAccount,
    /// The wanted user is neither a node nor a ServiceAccount. Only this mode takes groups, a UID and extras.
    UserInfo,
}

impl Mode {
    fn name(self) -> &'static str {
        match self {
            Self::AssociatedNode => "associated-node",
            Self::ArbitraryNode => "arbitrary-node",
            Self::ServiceAccount => "serviceaccount",
            Self::UserInfo => "user-info",
        }
    }
}

/// The kind of user that a name stands for. A name with invalid parts is that of an ordinary user.
#[derive(Clone, Copy)]
enum Identity<'a> {
    Node(&'a str),
    Account { namespace: &'a str, name: &'a str },
    Other,
}

impl<'a> Identity<'a> {
    fn new(user: &'a User) -> Self {
        if let Some(node) = user.name.strip_prefix("system:node:")
            && names::dns1123_subdomain(node).is_empty()
        {
            return Self::Node(node);
        }
        if let Some((namespace, name)) = user.service_account()
            && names::dns1123_label(namespace).is_empty()
            && names::dns1123_subdomain(name).is_empty()
        {
            return Self::Account { namespace, name };
        }
        Self::Other
    }
}

/// Returns the user whom the headers of a request ask for, or `None` if they ask for nobody. The constrained
/// modes are tried first, and then the verb `impersonate`.
///
/// # Errors
/// 400 when the headers are invalid, and otherwise the 403 of the first mode that was tried.
pub(super) fn authorize(
    storage: &Storage,
    requester: &User,
    headers: &HeaderMap,
    info: &RequestInfo,
) -> Result<Option<Impersonated>, Status> {
    if !headers.keys().any(|key| key.as_str().starts_with("impersonate-")) {
        return Ok(None);
    }
    let wanted = wanted_user(headers)?;
    let attempt = Attempt {
        storage,
        requester,
        wanted: &wanted,
        identity: Identity::new(&wanted),
    };
    let mut first_refusal = None;
    for &mode in attempt.modes() {
        match attempt.constrained(mode, &info.attributes()) {
            Ok(impersonated) => return Ok(Some(impersonated)),
            Err(refusal) => first_refusal = first_refusal.or(Some(refusal)),
        }
    }
    match attempt.unconstrained() {
        Ok(impersonated) => Ok(Some(impersonated)),
        Err(refusal) => Err(first_refusal.unwrap_or(refusal)),
    }
}

/// Reads the value of an `Impersonate-*` header. As in Kubernetes, it need not be ASCII.
fn header_text(value: &HeaderValue) -> Result<String, Status> {
    String::from_utf8(value.as_bytes().to_vec())
        .map_err(|_| Status::bad_request("an impersonation header is not valid UTF-8"))
}

/// Returns the user exactly as the headers describe it.
fn wanted_user(headers: &HeaderMap) -> Result<User, Status> {
    let first = |name: &str| headers.get(name).map_or(Ok(String::new()), header_text);
    let groups = headers.get_all("impersonate-group").iter().map(header_text);
    let mut user = User {
        name: first("impersonate-user")?,
        uid: first("impersonate-uid")?,
        groups: groups.collect::<Result<_, _>>()?,
        extra: BTreeMap::new(),
    };
    for (key, value) in headers {
        if let Some(key) = key.as_str().strip_prefix("impersonate-extra-") {
            let values = user.extra.entry(percent_decode(key)).or_default();
            values.push(header_text(value)?);
        }
    }
    if user.name.is_empty() {
        return Err(Status::bad_request(
            "requested impersonation without specifying a user to impersonate",
        ));
    }
    Ok(user)
}

/// One user's wish to act as another.
struct Attempt<'a> {
    storage: &'a Storage,
    requester: &'a User,
    wanted: &'a User,
    /// The kind of the wanted user.
    identity: Identity<'a>,
}

impl Attempt<'_> {
    /// Returns the constrained modes that can give the wanted user, the narrowest first.
    fn modes(&self) -> &'static [Mode] {
        let wanted = self.wanted;
        let is_only_name = wanted.uid.is_empty() && wanted.groups.is_empty() && wanted.extra.is_empty();
        match self.identity {
            Identity::Other => &[Mode::UserInfo],
            _ if !is_only_name => &[],
            Identity::Account { .. } => &[Mode::ServiceAccount],
            Identity::Node(node) if self.runs_on(node) => &[Mode::AssociatedNode, Mode::ArbitraryNode],
            Identity::Node(_) => &[Mode::ArbitraryNode],
        }
    }

    /// Whether the requester is a ServiceAccount whose token names this node.
    fn runs_on(&self, node: &str) -> bool {
        let nodes = self.requester.extra.get(NODE_NAME_KEY);
        matches!(Identity::new(self.requester), Identity::Account { .. })
            && nodes.is_some_and(|nodes| *nodes == [node])
    }

    fn constrained(&self, mode: Mode, request: &Attributes<'_>) -> Result<Impersonated, Status> {
        let action = format!("impersonate-on:{}:{}", mode.name(), request.verb);
        self.require(&Attributes {
            verb: &action,
            ..*request
        })?;
        let verb = format!("impersonate:{}", mode.name());
        let base = Attributes {
            verb: &verb,
            group: GROUP,
            ..Attributes::default()
        };
        let mut user = self.completed_user();
        match self.identity {
            Identity::Node(node) => {
                // One grant serves the pods of a DaemonSet on all nodes, so it names no node.
                let name = if mode == Mode::AssociatedNode { "*" } else { node };
                self.require(&on(base, "nodes", name))?;
                user.groups.insert(0, "system:nodes".to_owned());
            }
            _ => self.require_name(base)?,
        }
        self.require_uid(&verb)?;

        self.refuse_special_groups(base)?;
        let has_many = self.wanted.groups.len() >= MIN_WILDCARD_ITEMS;
        if !has_many || self.require(&on(base, "groups", "*")).is_err() {
            self.require_groups(base)?;
        }

        self.refuse_invalid_extras(base)?;
        let has_many = self.wanted.extra.values().map(Vec::len).sum::<usize>() >= MIN_WILDCARD_ITEMS;
        if !has_many || self.require(&on_extra(&verb, "*", "*")).is_err() {
            self.require_extras(&verb)?;
        }
        Ok(Impersonated {
            user,
            constraint: Some(verb),
        })
    }

    /// Checks the verb `impersonate`, whose users, groups and ServiceAccounts are in the core API group.
    fn unconstrained(&self) -> Result<Impersonated, Status> {
        let base = Attributes {
            verb: "impersonate",
            ..Attributes::default()
        };
        self.require_name(base)?;
        self.require_uid(base.verb)?;
        self.require_groups(base)?;
        self.require_extras(base.verb)?;
        Ok(Impersonated {
            user: self.completed_user(),
            constraint: None,
        })
    }

    fn require(&self, what: &Attributes<'_>) -> Result<(), Status> {
        self.storage.require(self.requester, what)
    }

    /// Requires the verb and API group of `base` on the wanted ServiceAccount or user.
    fn require_name(&self, base: Attributes<'_>) -> Result<(), Status> {
        match self.identity {
            Identity::Account { namespace, name } => self.require(&Attributes {
                namespace,
                ..on(base, "serviceaccounts", name)
            }),
            _ => self.require(&on(base, "users", &self.wanted.name)),
        }
    }

    fn require_uid(&self, verb: &str) -> Result<(), Status> {
        if self.wanted.uid.is_empty() {
            return Ok(());
        }
        self.require(&Attributes {
            verb,
            group: GROUP,
            resource: "uids",
            name: &self.wanted.uid,
            ..Attributes::default()
        })
    }

    fn require_groups(&self, base: Attributes<'_>) -> Result<(), Status> {
        for group in &self.wanted.groups {
            self.require(&on(base, "groups", group))?;
        }
        Ok(())
    }

    fn require_extras(&self, verb: &str) -> Result<(), Status> {
        for (key, values) in &self.wanted.extra {
            for value in values {
                self.require(&on_extra(verb, key, value))?;
            }
        }
        Ok(())
    }

    /// Refuses the groups that no role can grant in a constrained mode.
    fn refuse_special_groups(&self, base: Attributes<'_>) -> Result<(), Status> {
        for (group, description) in [("", "empty string"), ("system:masters", "system:masters")] {
            if self.wanted.is_in(group) {
                let why = format!("impersonating the {description} group is not allowed");
                return Err(refusal_for(self.requester, &on(base, "groups", group), &why));
            }
        }
        Ok(())
    }

    /// Refuses the extras that no role can grant in a constrained mode.
    fn refuse_invalid_extras(&self, base: Attributes<'_>) -> Result<(), Status> {
        for (key, values) in &self.wanted.extra {
            let fault = if !names::domain_prefixed_path(key).is_empty() {
                "an invalid key"
            } else if *key != key.to_lowercase() {
                "a non-lowercase key"
            } else if values.iter().any(String::is_empty) {
                "the empty string value"
            } else {
                continue;
            };
            let why = format!("impersonating {fault} in extra is not allowed: {key:?}");
            return Err(refusal_for(self.requester, &on(base, "userextras", ""), &why));
        }
        Ok(())
    }

    /// Returns the wanted user with the groups that authentication would have added.
    fn completed_user(&self) -> User {
        let mut user = self.wanted.clone();
        if let Identity::Account { namespace, .. } = self.identity
            && user.groups.is_empty()
        {
            user.groups = vec![
                "system:serviceaccounts".into(),
                format!("system:serviceaccounts:{namespace}"),
            ];
        }
        let implied = if user.name == "system:anonymous" {
            "system:unauthenticated"
        } else {
            "system:authenticated"
        };
        if !user.is_in(implied) && !user.is_in("system:unauthenticated") {
            user.groups.push(implied.into());
        }
        user
    }
}

/// Returns the permission of `base` on one object.
fn on<'a>(base: Attributes<'a>, resource: &'a str, name: &'a str) -> Attributes<'a> {
    Attributes {
        resource,
        name,
        ..base
    }
}

/// Returns the permission for one value of an extra.
fn on_extra<'a>(verb: &'a str, key: &'a str, value: &'a str) -> Attributes<'a> {
    Attributes {
        verb,
        group: GROUP,
        resource: "userextras",
        subresource: key,
        name: value,
        ..Attributes::default()
    }
}
