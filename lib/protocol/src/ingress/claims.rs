//! The order in which Ingresses claimed their hosts and paths.
//!
//! A claim is **late** if another namespace named an overlapping host when it was made. Claims that are not
//! late come first, by the creation time of their Ingress. Late ones follow by a rank that the API server
//! records in [`ANNOTATION`]: one behind the other namespace's claims, unless a served Ingress of the same
//! namespace has the same claim and passes on its rank.
//!
//! Because late claims come last, a record that was forged through a server of release 0.2.0 gains nothing
//! over the other Ingresses that this server stored.

use std::{
    collections::{BTreeMap, BTreeSet},
    fmt,
};

/// The annotation with the [`Record`] of an Ingress, or the [`RouteRecord`] of a Gateway's route. The API
/// server discards what clients write there.
pub const ANNOTATION: &str = "skiff.dev/late-claims";
/// The annotation of an Ingress that lists the namespaces which may take requests from its routes with more
/// specific ones. `*` stands for all namespaces.
pub const SHARED_WITH_ANNOTATION: &str = "skiff.dev/shared-with";

/// A host, path or default that an Ingress claims. A host is spelled as in the Ingress, and is empty for all
/// hosts.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Claim<'a> {
    /// The host of a rule, or of a `tls` entry with a Secret.
    Host(&'a str),
    /// A host and a path of the type `Exact`.
    Exact(&'a str, &'a str),
    /// A host and a path of another type. An empty path is `/`.
    Prefix(&'a str, &'a str),
    /// The default backend of a host.
    DefaultBackend(&'a str),
    /// The certificate of all hosts that have none. It overlaps every other claim.
    DefaultCertificate,
}

impl Claim<'_> {
    /// Returns the hash that stands for the claim in a record, because paths can be long. A collision gives
    /// both claims the later rank.
    fn id(self) -> u64 {
        crate::ingress::stable_hash(&match self {
            Self::Host(host) => ["host", host, ""],
            Self::Exact(host, path) => ["exact", host, path],
            Self::Prefix(host, path) => ["prefix", host, path],
            Self::DefaultBackend(host) => ["backend", host, ""],
            Self::DefaultCertificate => ["certificate", "", ""],
        })
    }
}

/// The ranks of the late claims of one Ingress. Its text is `ID=RANK,…`, with hexadecimal ids.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Record(BTreeMap<u64, i64>);

impl Record {
    /// Parses the annotation, and skips malformed entries.
    pub fn parse(text: &str) -> Self {
        let entry = |entry: &str| {
            let (id, rank) = entry.split_once('=')?;
            Some((u64::from_str_radix(id, 16).ok()?, rank.parse().ok()?))
        };
        Self(text.split(',').filter_map(entry).collect())
    }

    /// Returns the recorded rank of a claim, if it is late.
    pub fn get(&self, claim: Claim<'_>) -> Option<i64> {
        if self.is_empty() {
            return None;
        }
        self.0.get(&claim.id()).copied()
    }

    /// Records a late claim.
    pub fn insert(&mut self, claim: Claim<'_>, rank: i64) {
        let known = self.0.entry(claim.id()).or_insert(rank);
        *known = rank.max(*known);
    }

    /// Returns the highest rank.
    pub fn last(&self) -> Option<i64> {
        self.0.values().copied().max()
    }

    /// Whether no claim is late.
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }
}

impl fmt::Display for Record {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (index, (id, rank)) in self.0.iter().enumerate() {
            write!(f, "{}{id:016x}={rank}", if index == 0 { "" } else { "," })?;
        }
        Ok(())
    }
}

/// The host names of a Gateway's route that Ingresses of other namespaces had first, each with such a
/// namespace. Its text is `HOST=NAMESPACE,…`. A route without a record wins over every Ingress, as in release
/// 0.3.0.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RouteRecord<'a>(pub BTreeSet<(&'a str, &'a str)>);

impl<'a> RouteRecord<'a> {
    /// Parses the annotation, and skips malformed entries.
    pub fn parse(text: &'a str) -> Self {
        Self(
            text.split(',')
                .filter_map(|entry| entry.split_once('='))
                .collect(),
        )
    }

    /// Whether a route and an Ingress have a name in common. The wildcard of a route covers any number of
    /// labels, and that of an Ingress one. An empty host claims no name.
    pub fn overlaps(route: &str, ingress: &str) -> bool {
        let covers_ingress = route
            .strip_prefix('*')
            .is_some_and(|domain| ingress.ends_with(domain));
        let parent = route.split_once('.').map(|(_, domain)| domain);
        let covers_route = parent.is_some() && ingress.strip_prefix("*.") == parent;
        !ingress.is_empty() && (route == ingress || covers_ingress || covers_route)
    }
}

impl fmt::Display for RouteRecord<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (index, (host, namespace)) in self.0.iter().enumerate() {
            write!(f, "{}{host}={namespace}", if index == 0 { "" } else { "," })?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_stored_record_is_read_and_written_unchanged() {
        let text =
            "2447c80b5ffbeac2=3,6f22834400938de5=1,9043fefce9bd51f0=5,a4b9c88f8c153d79=2,b577a885bfa1ff45=4";
        let record = Record::parse(text);
        let claims = [
            Claim::Host("shop.test"),
            Claim::Exact("shop.test", "/"),
            Claim::Prefix("shop.test", "/"),
            Claim::DefaultBackend("shop.test"),
            Claim::DefaultCertificate,
        ];
        assert_eq!(claims.map(|claim| record.get(claim)), [1, 2, 3, 4, 5].map(Some));
        assert_eq!(record.get(Claim::Host("other.test")), None);
        assert_eq!((record.to_string().as_str(), record.last()), (text, Some(5)));
        assert!(Record::parse("x=1,2,3=y,").is_empty());
    }
}
