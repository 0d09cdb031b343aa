//! The authenticator that the `--oidc-*` flags describe.

use super::{
    Authenticator, Issuer,
    mapping::{Mapping, Source},
};

/// The accepted tokens, and how their claims map to a user.
#[derive(Clone, Debug, Default)]
pub struct Rules {
    /// The exact value of `iss`.
    pub issuer_url: String,
    /// Must be among the audiences.
    pub client_id: String,
    /// The claim that is the user name.
    pub username_claim: String,
    /// Precedes the user name. `-`: nothing. Empty: the issuer and `#`, or nothing for the claim `email`.
    pub username_prefix: String,
    /// The claim that lists the groups; empty: none.
    pub groups_claim: String,
    /// Precedes each group.
    pub groups_prefix: String,
    /// Claims that must have these string values.
    pub required_claims: Vec<(String, String)>,
    /// The accepted signing algorithms, out of [`ALGORITHMS`](super::ALGORITHMS).
    pub signing_algs: Vec<String>,
}

impl From<Rules> for Authenticator {
    fn from(rules: Rules) -> Self {
        let prefix = match rules.username_prefix.as_str() {
            "" if rules.username_claim != "email" => format!("{}#", rules.issuer_url),
            "-" => String::new(),
            _ => rules.username_prefix,
        };
        let groups = (!rules.groups_claim.is_empty()).then_some(Source::Claim {
            name: rules.groups_claim,
            prefix: rules.groups_prefix,
        });
        let name = rules.username_claim;
        Self {
            issuer: Issuer {
                url: rules.issuer_url,
                ..Issuer::default()
            },
            audiences: vec![rules.client_id],
            signing_algs: rules.signing_algs,
            mapping: Mapping {
                required_claims: rules.required_claims,
                groups,
                ..Mapping::new(Source::Claim { name, prefix })
            },
        }
    }
}
