//! Decides which key holds a node's name. No clock, no I/O.
//!
//! A join through this release writes the registration itself. Other keys are first seen in a request: the
//! key of a node beside a server, of a join under an earlier release, or of a join that a restored backup
//! predates.

use serde::{Deserialize, Serialize};
use skiff_auth::authn::{NodeCertificate, Origin};

/// How many displaced keys a registration remembers. A forgotten key still loses, because its certificate is
/// older.
const MAX_DISPLACED: usize = 16;

/// The key that holds a node's name. Times are seconds since the epoch.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub(super) struct Registration {
    /// Hex SHA-256 of the public key.
    pub key: String,
    /// When the key got the name. A certificate for another key that was issued later comes from a later
    /// join.
    pub since: i64,
    /// Whether the key was copied from the Node and has made no request yet. If so, `since` is the Node's
    /// creation time.
    pub is_presumed: bool,
    /// The keys that lost the name, oldest first. None of them gets the name again.
    pub displaced: Vec<String>,
    /// When the Node was first found missing.
    pub missing_since: Option<i64>,
}

/// The fields of a Node that bear on its name.
#[derive(Clone, Debug, Default)]
pub(super) struct NodeFacts {
    /// The annotation `skiff.dev/key`.
    pub key: Option<String>,
    pub created: i64,
    /// Whether a node beside a server may take over this Node undeleted: its key is revoked, or its server
    /// was replaced or restored.
    pub is_abandoned: bool,
}

/// The sender of a request.
#[derive(Clone, Copy, Debug)]
pub(super) struct Claimant<'a> {
    pub key: &'a str,
    pub certificate: &'a NodeCertificate,
    pub is_revoked: bool,
}

/// The decision about a [`Claimant`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum NameDecision {
    /// The claimant is accepted, and nothing needs to be written.
    Accept,
    /// The claimant gets the name, which no other key holds.
    Bind,
    /// The claimant takes the name from another key.
    Replace,
    /// The claimant takes the name if the holder is not connected, and otherwise loses it as in `Lose`.
    ReplaceUnlessConnected,
    /// The claimant loses the name for good, which is yet to be written.
    Lose,
    /// The claimant has already lost the name for good.
    Displaced,
    /// The claimant is refused for now, and must not stop its pods.
    Undecided,
}

impl Registration {
    /// Returns the registration that a Node of an earlier release implies.
    pub fn presumed(node: &NodeFacts) -> Option<Self> {
        Some(Self {
            key: node.key.clone()?,
            since: node.created,
            is_presumed: true,
            ..Self::default()
        })
    }

    /// Gives the name to `key`, and displaces its holder.
    pub fn give_to(&mut self, key: &str, since: i64) {
        let holder = std::mem::replace(&mut self.key, key.to_owned());
        if !holder.is_empty() && holder != key {
            self.displace(&holder);
        }
        self.since = since;
        self.is_presumed = false;
        self.missing_since = None;
    }

    /// Records that `key` has lost the name.
    pub fn displace(&mut self, key: &str) {
        if self.displaced.len() >= MAX_DISPLACED {
            self.displaced.remove(0);
        }
        self.displaced.push(key.to_owned());
    }

    pub fn has_displaced(&self, key: &str) -> bool {
        self.displaced.iter().any(|displaced| displaced == key)
    }

    /// Whether a certificate may act as the node without any change to the registration.
    pub fn admits(&self, key: &str, origin: Origin) -> bool {
        // The Node may belong to a kubelet, which changes its key with each certificate.
        self.key == key || (origin == Origin::External && self.is_presumed && !self.has_displaced(key))
    }
}

/// Judges a request by the registration of its name, stored or presumed, and by the Node.
pub(super) fn decide(
    claimant: Claimant<'_>,
    known: Option<&Registration>,
    node: Option<&NodeFacts>,
) -> NameDecision {
    let Claimant { key, certificate, .. } = claimant;
    let may_bind = certificate.origin != Origin::External && !claimant.is_revoked;
    let Some(known) = known else {
        return if may_bind {
            NameDecision::Bind
        } else {
            NameDecision::Accept
        };
    };
    if known.admits(key, certificate.origin) {
        return if may_bind && known.is_presumed {
            NameDecision::Bind
        } else {
            NameDecision::Accept
        };
    }
    if known.has_displaced(key) || claimant.is_revoked {
        return NameDecision::Displaced;
    }
    // Only an earlier release has let a key that does not hold the name write the Node.
    let has_written_node = node.is_some_and(|node| node.key.as_deref() == Some(key));
    match certificate.origin {
        Origin::External => NameDecision::Undecided,
        Origin::Local if has_written_node => NameDecision::Replace,
        // As in a join, a machine that is off or cut off keeps its name until its Node is deleted.
        Origin::Local if node.is_some_and(|node| node.key.is_some() && !node.is_abandoned) => {
            NameDecision::Undecided
        }
        Origin::Local => NameDecision::ReplaceUnlessConnected,
        Origin::Joined if certificate.issued >= known.since => NameDecision::Replace,
        // A machine joins before it creates its Node, and clocks differ.
        Origin::Joined if known.is_presumed || has_written_node => NameDecision::Undecided,
        Origin::Joined => NameDecision::Lose,
    }
}

#[cfg(test)]
mod tests {
    use super::{NameDecision::*, Origin::*, *};

    fn held_by(key: &str) -> Registration {
        let mut registration = Registration::default();
        registration.give_to(key, 100);
        registration
    }

    fn node(key: &str, is_abandoned: bool) -> NodeFacts {
        NodeFacts {
            key: Some(key.into()),
            created: 101,
            is_abandoned,
        }
    }

    fn decision(
        key: &str,
        origin: Origin,
        issued: i64,
        known: Option<&Registration>,
        node: Option<&NodeFacts>,
    ) -> NameDecision {
        let certificate = NodeCertificate {
            name: "n".into(),
            origin,
            issued,
        };
        let claimant = Claimant {
            key,
            certificate: &certificate,
            is_revoked: key == "revoked",
        };
        decide(claimant, known, node)
    }

    #[test]
    fn a_displaced_key_never_gets_the_name_again() {
        let mut known = held_by("old");
        known.give_to("new", 200);
        for origin in [Joined, Local, External] {
            for node in [None, Some(node("old", false)), Some(node("new", true))] {
                assert_eq!(
                    decision("old", origin, 999, Some(&known), node.as_ref()),
                    Displaced
                );
                assert_eq!(decision("new", origin, 0, Some(&known), node.as_ref()), Accept);
            }
        }
    }

    #[test]
    fn a_name_is_bound_by_the_first_request_of_its_node() {
        assert_eq!(decision("a", Joined, 1, None, None), Bind);
        assert_eq!(decision("a", Local, 1, None, None), Bind);
        let presumed = Registration::presumed(&node("a", true));
        assert_eq!(decision("a", Joined, 1, presumed.as_ref(), None), Bind);
    }

    #[test]
    fn the_later_of_two_joins_that_were_not_both_recorded_wins() {
        let known = held_by("a");
        assert_eq!(
            decision("b", Joined, 150, Some(&known), Some(&node("a", true))),
            Replace
        );
        assert_eq!(
            decision("b", Joined, 50, Some(&known), Some(&node("a", true))),
            Lose
        );
        assert_eq!(decision("b", Joined, 50, Some(&known), None), Lose);
    }

    #[test]
    fn a_key_is_not_displaced_on_doubtful_evidence() {
        let presumed = Registration::presumed(&node("a", true));
        assert_eq!(decision("b", Joined, 100, presumed.as_ref(), None), Undecided);
        let known = held_by("a");
        assert_eq!(
            decision("b", Joined, 50, Some(&known), Some(&node("b", true))),
            Undecided
        );
    }

    #[test]
    fn a_node_beside_a_server_takes_over_only_an_abandoned_node() {
        let known = held_by("a");
        let given = |node: NodeFacts| decision("b", Local, 150, Some(&known), Some(&node));
        assert_eq!(given(node("a", false)), Undecided);
        assert_eq!(given(node("a", true)), ReplaceUnlessConnected);
    }

    #[test]
    fn an_external_certificate_neither_binds_a_name_nor_takes_one() {
        assert_eq!(decision("a", External, 1, None, None), Accept);
        let presumed = Registration::presumed(&node("a", true));
        assert_eq!(decision("b", External, 999, presumed.as_ref(), None), Accept);
        assert_eq!(decision("b", External, 999, Some(&held_by("a")), None), Undecided);
    }

    #[test]
    fn a_revoked_key_changes_nothing_and_is_displaced_only_by_a_successor() {
        assert_eq!(decision("revoked", Joined, 999, None, None), Accept);
        assert_eq!(
            decision("revoked", Joined, 999, Some(&held_by("revoked")), None),
            Accept
        );
        assert_eq!(
            decision("revoked", Joined, 999, Some(&held_by("a")), None),
            Displaced
        );
    }

    #[test]
    fn a_name_remembers_a_bounded_number_of_keys() {
        let mut known = held_by("first");
        for number in 0..100 {
            known.give_to(&number.to_string(), 200 + number);
        }
        assert_eq!(known.displaced.len(), MAX_DISPLACED);
        assert!(known.has_displaced("98") && !known.has_displaced("99"));
        assert_eq!(decision("first", Joined, 100, Some(&known), None), Lose);
    }

    #[test]
    fn the_first_format_is_read() {
        let text = r#"{"key":"b","since":7,"isPresumed":false,"displaced":["a"],"missingSince":9}"#;
        let known: Registration = serde_json::from_str(text).unwrap();
        assert_eq!(serde_json::to_string(&known).unwrap(), text);
    }
}
