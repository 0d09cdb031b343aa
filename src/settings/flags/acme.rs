//! The options of a server for automatic certificates.

use std::path::PathBuf;

use clap::{builder::NonEmptyStringValueParser, value_parser};
use skiff_control::acme::{Config, ExternalAccount};

use crate::settings::{
    key::settings,
    values::{absolute, https_url},
};

settings! {
    pub struct AcmeArgs {
        /// Order certificates from this ACME directory, an https URL, and agree to its terms of service; give
        /// every server the same --acme-* options
        #[arg(long, value_name = "URL", value_parser = https_url, help_heading = HEADING)]
        acme_directory: Option<String> => Remembered,
        /// Contact address of the account at the CA
        #[arg(long, value_name = "ADDRESS", requires = DIRECTORY, value_parser = email, help_heading = HEADING)]
        acme_email: Option<String> => Remembered,
        /// Order only for this domain and the names below it; may be repeated [default: any host]
        #[arg(long, value_name = "DOMAIN", requires = DIRECTORY, value_parser = domain, help_heading = HEADING)]
        acme_domain: Vec<String> => Remembered,
        /// New certificates that one namespace may get in seven days; renewals do not count [default: 20]
        #[arg(long, value_name = "N", requires = DIRECTORY, value_parser = value_parser!(u16).range(1..), help_heading = HEADING)]
        acme_weekly_limit: Option<u16> => Remembered,
        /// CA certificates (PEM) that verify the directory's server [default: those of this host]
        #[arg(long, value_name = "FILE", requires = DIRECTORY, value_parser = absolute, help_heading = HEADING)]
        acme_ca_file: Option<PathBuf> => Remembered(File),
        /// Key ID, for a CA that requires an external account binding
        #[arg(long, value_name = "ID", requires_all = [DIRECTORY, "acme_eab_key_file"], value_parser = NonEmptyStringValueParser::new(), help_heading = HEADING)]
        acme_eab_key_id: Option<String> => Remembered,
        /// File with the HMAC key of that binding, in base64url
        #[arg(long, value_name = "FILE", requires = "acme_eab_key_id", value_parser = absolute, help_heading = HEADING)]
        acme_eab_key_file: Option<PathBuf> => Remembered(File),
    }
}

const HEADING: &str = "Automatic certificates";
const DIRECTORY: &str = "acme_directory";

impl AcmeArgs {
    /// Returns the ACME settings; `None` without a directory.
    pub fn config(&self) -> Option<Config> {
        let binding = self.acme_eab_key_id.clone().zip(self.acme_eab_key_file.clone());
        Some(Config {
            directory: self.acme_directory.clone()?,
            email: self.acme_email.clone(),
            ca_file: self.acme_ca_file.clone(),
            external_account: binding.map(|(key_id, key_file)| ExternalAccount { key_id, key_file }),
            domains: self.acme_domain.clone(),
            weekly_limit: self.acme_weekly_limit.unwrap_or(20),
        })
    }
}

fn email(text: &str) -> Result<String, &'static str> {
    let is_valid = text
        .split_once('@')
        .is_some_and(|(user, host)| !user.is_empty() && !user.contains([':', ' ']) && domain(host).is_ok());
    if !is_valid {
        return Err("expected one address, such as admin@example.com");
    }
    Ok(text.to_owned())
}

fn domain(text: &str) -> Result<String, &'static str> {
    let name = text.to_ascii_lowercase();
    let is_valid = name
        .split('.')
        .all(|label| skiff_control::dns1123_label(label).is_empty());
    if !is_valid {
        return Err("expected a domain without a wildcard, such as example.com");
    }
    Ok(name)
}

#[cfg(test)]
mod tests {
    use crate::settings::Settings;

    fn parse(line: &str) -> Result<Settings, clap::Error> {
        Settings::from_arguments(line.split_whitespace())
    }

    #[test]
    fn up_passes_every_option_to_its_server() {
        let line = "--acme-directory=https://ca.test/dir --acme-email=a@shop.test --acme-domain=a.test --acme-domain=b.test \
            --acme-weekly-limit=3 --acme-ca-file=/ca.pem --acme-eab-key-id=id --acme-eab-key-file=/key";
        let passed = parse(line).unwrap().server_arguments();
        for option in line.split_whitespace() {
            assert!(passed.iter().any(|word| word == option), "{option}");
        }
        assert!(parse("").unwrap().server.acme.config().is_none());
    }

    #[test]
    fn incomplete_and_malformed_options_are_refused() {
        for line in [
            "--acme-email=a@shop.test",
            "--acme-directory=http://ca.test",
            "--acme-directory=https://ca.test --acme-domain=*.shop.test",
            "--acme-directory=https://ca.test --acme-email=admin",
            "--acme-directory=https://ca.test --acme-eab-key-id=id",
        ] {
            assert!(parse(line).is_err(), "{line}");
        }
    }
}
