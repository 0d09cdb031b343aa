//! The OpenID Connect options of a server, named as kube-apiserver's.

use std::path::PathBuf;

use clap::builder::NonEmptyStringValueParser;
use skiff_control::oidc::{ALGORITHMS, Config, Rules};

use crate::settings::{
    key::settings,
    values::{absolute, key_value},
};

settings! {
    pub struct OidcArgs {
        /// AuthenticationConfiguration with several issuers and CEL mappings, instead of the --oidc-*
        /// options; changes apply within seconds
        #[arg(long, value_name = "FILE", conflicts_with_all = FLAGS, value_parser = absolute, help_heading = HEADING)]
        authentication_config: Option<PathBuf> => Remembered(File),
        /// Accept ID tokens of this OpenID Connect issuer, an https URL; give every server the same --oidc-*
        /// options
        #[arg(long, value_name = "URL", requires = "oidc_client_id", help_heading = HEADING)]
        oidc_issuer_url: Option<String> => Remembered,
        /// Audience that the tokens must have
        #[arg(long, value_name = "ID", requires = ISSUER, value_parser = NonEmptyStringValueParser::new(), help_heading = HEADING)]
        oidc_client_id: Option<String> => Remembered,
        /// Claim that is the user name [default: sub]
        #[arg(long, value_name = "CLAIM", requires = ISSUER, value_parser = NonEmptyStringValueParser::new(), help_heading = HEADING)]
        oidc_username_claim: Option<String> => Remembered,
        /// Prefix of user names; -: none [default: the issuer URL and #, or none for the claim email]
        #[arg(long, value_name = "PREFIX", requires = ISSUER, help_heading = HEADING)]
        oidc_username_prefix: Option<String> => Remembered,
        /// Claim that lists the user's groups
        #[arg(long, value_name = "CLAIM", requires = ISSUER, help_heading = HEADING)]
        oidc_groups_claim: Option<String> => Remembered,
        /// Prefix of group names
        #[arg(long, value_name = "PREFIX", requires = ISSUER, help_heading = HEADING)]
        oidc_groups_prefix: Option<String> => Remembered,
        /// Claim that the tokens must have, with its value; may be repeated
        #[arg(long, value_name = "CLAIM=VALUE", requires = ISSUER, value_parser = key_value, help_heading = HEADING)]
        oidc_required_claim: Vec<(String, String)> => Remembered,
        /// CA certificates (PEM) that verify the issuer [default: those of this host]
        #[arg(long, value_name = "FILE", requires = ISSUER, value_parser = absolute, help_heading = HEADING)]
        oidc_ca_file: Option<PathBuf> => Remembered(File),
        /// Accepted signature algorithms, separated by commas [default: RS256]
        #[arg(long, value_name = "ALGORITHMS", requires = ISSUER, value_delimiter = ',', value_parser = ALGORITHMS, help_heading = HEADING)]
        oidc_signing_algs: Vec<String> => Remembered,
    }
}

const HEADING: &str = "OpenID Connect";
const ISSUER: &str = "oidc_issuer_url";
/// The file conflicts with each of these. A conflict with the issuer alone would make clap waive their need
/// of it.
const FLAGS: [&str; 9] = [
    ISSUER,
    "oidc_client_id",
    "oidc_username_claim",
    "oidc_username_prefix",
    "oidc_groups_claim",
    "oidc_groups_prefix",
    "oidc_required_claim",
    "oidc_ca_file",
    "oidc_signing_algs",
];

impl OidcArgs {
    /// Returns the OIDC settings; `None` without an issuer.
    pub fn config(&self) -> Option<Config> {
        if let Some(path) = &self.authentication_config {
            return Some(Config::File(path.clone()));
        }
        let rules = Rules {
            issuer_url: self.oidc_issuer_url.clone()?,
            client_id: self.oidc_client_id.clone()?,
            username_claim: self.oidc_username_claim.clone().unwrap_or("sub".into()),
            username_prefix: self.oidc_username_prefix.clone().unwrap_or_default(),
            groups_claim: self.oidc_groups_claim.clone().unwrap_or_default(),
            groups_prefix: self.oidc_groups_prefix.clone().unwrap_or_default(),
            required_claims: self.oidc_required_claim.clone(),
            signing_algs: if self.oidc_signing_algs.is_empty() {
                vec!["RS256".into()]
            } else {
                self.oidc_signing_algs.clone()
            },
        };
        Some(Config::Flags {
            rules: rules.into(),
            ca_file: self.oidc_ca_file.clone(),
        })
    }
}

#[cfg(test)]
mod tests {
    use crate::settings::Settings;

    fn parse(line: &str) -> Result<Settings, clap::Error> {
        Settings::from_arguments(line.split_whitespace())
    }

    #[test]
    fn up_passes_every_option_to_its_server() {
        let line = "--oidc-issuer-url=https://id.example --oidc-client-id=skiff --oidc-username-claim=email \
            --oidc-username-prefix=- --oidc-groups-claim=groups --oidc-groups-prefix=sso: --oidc-signing-algs=RS256 --oidc-signing-algs=ES256 \
            --oidc-ca-file=/ca.pem --oidc-required-claim=a=b=c --oidc-required-claim=d=";
        let passed = parse(line).unwrap().server_arguments();
        for option in line.split_whitespace() {
            assert!(passed.iter().any(|word| word == option), "{option}");
        }
        let file = "--authentication-config=/auth.yaml";
        assert!(parse(file).unwrap().server_arguments().contains(&file.to_owned()));
        for option in line.split_whitespace() {
            assert!(parse(&format!("{file} {option}")).is_err(), "{option}");
        }
        assert!(parse("").unwrap().server.oidc.config().is_none());
    }

    #[test]
    fn incomplete_options_and_symmetric_algorithms_are_refused() {
        for line in [
            "--oidc-issuer-url=https://id.example",
            "--oidc-groups-claim=groups",
            "--oidc-issuer-url=https://id.example --oidc-client-id=",
            "--oidc-issuer-url=https://id.example --oidc-client-id=a --oidc-signing-algs=HS256",
        ] {
            assert!(parse(line).is_err(), "{line}");
        }
    }
}
