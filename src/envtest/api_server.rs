//! skiff as `kube-apiserver`: turns that program's flags into the settings of a [`standalone`] server.

use std::{
    ffi::OsString,
    net::{IpAddr, SocketAddr, TcpListener},
    path::{Path, PathBuf},
};

use anyhow::{Context as _, Result, bail, ensure};
use clap::Parser;
use rcgen::{KeyPair, PKCS_ECDSA_P256_SHA256};
use skiff_control::{
    DualRange, Issuer, KUBERNETES_MAJOR, KUBERNETES_MINOR, SigningKey, audit,
    pki::MinTls,
    standalone::{self, Scope, Tls},
};
use skiff_protocol::ports::NodePortRange;

use super::{
    flags,
    judge::{self, Flag, HARMLESS, JUDGED},
    version,
};
use crate::{
    executor, logging,
    settings::{
        OidcArgs,
        values::{https_url, kubernetes_minor},
    },
};

const CONTROLLERS: &str = "SKIFF_ENVTEST_CONTROLLERS";

/// skiff as envtest's kube-apiserver: it keeps its objects in memory, and ends with its parent
#[derive(Parser)]
#[command(
    name = "kube-apiserver",
    display_name = "Kubernetes",
    version = format!("v{KUBERNETES_MAJOR}.{KUBERNETES_MINOR}.0+skiff"),
    args_override_self = true,
    after_help = format!("{CONTROLLERS}=gc or all adds controllers.\n\nThese flags are judged by their values: {JUDGED}\n\nThese are ignored, and any other is refused: {HARMLESS}")
)]
struct Args {
    /// Address to listen on
    #[arg(long, value_name = "IP", default_value = "127.0.0.1")]
    bind_address: IpAddr,
    /// Port to listen on
    #[arg(long, value_name = "PORT", default_value_t = 6443, value_parser = clap::value_parser!(u16).range(1..))]
    secure_port: u16,
    /// Directory with apiserver.crt and apiserver.key
    #[arg(long, value_name = "DIR", default_value = "/var/run/kubernetes")]
    cert_dir: PathBuf,
    /// Serving certificate, instead of apiserver.crt
    #[arg(long, value_name = "FILE", requires = "tls_private_key_file")]
    tls_cert_file: Option<PathBuf>,
    /// Serving key, instead of apiserver.key
    #[arg(long, value_name = "FILE", requires = "tls_cert_file")]
    tls_private_key_file: Option<PathBuf>,
    /// Minimum TLS version of clients
    #[arg(long, value_name = "VERSION", default_value = "VersionTLS12", value_parser = ["VersionTLS12", "VersionTLS13"])]
    tls_min_version: String,
    /// CAs of client certificates
    #[arg(long, value_name = "FILE")]
    client_ca_file: Option<PathBuf>,
    /// Issuer and audience of ServiceAccount tokens; may be repeated, and new tokens name the first
    #[arg(long, value_name = "URL", required = true)]
    service_account_issuer: Vec<String>,
    /// Address of the tokens' public keys in the discovery document
    #[arg(long, value_name = "URL", value_parser = https_url)]
    service_account_jwks_uri: Option<String>,
    /// P-256 key that signs ServiceAccount tokens
    #[arg(long, value_name = "FILE")]
    service_account_signing_key_file: PathBuf,
    /// Public key or certificate of the signing key
    #[arg(long, value_name = "FILE", required = true)]
    service_account_key_file: Vec<PathBuf>,
    /// Addresses of Services
    #[arg(long, value_name = "CIDR", default_value = "10.0.0.0/24")]
    service_cluster_ip_range: DualRange,
    /// Range of node ports
    #[arg(long, value_name = "FIRST-LAST", default_value_t)]
    service_node_port_range: NodePortRange,
    /// Policy of the audit log
    #[arg(long, value_name = "FILE")]
    audit_policy_file: Option<PathBuf>,
    /// Audit log; -: standard output
    #[arg(long, value_name = "FILE")]
    audit_log_path: Option<PathBuf>,
    /// Version of Kubernetes, as in 1.34 or kube=1.34 [default: that in the name of the assets' directory]
    #[arg(long, value_name = "VERSION", value_parser = kubernetes_minor)]
    emulated_version: Option<u32>,
    #[command(flatten)]
    oidc: OidcArgs,
}

/// Serves until `stop` resolves.
pub fn run(args: Vec<OsString>, stop: impl Future<Output = ()>) -> Result<()> {
    let (args, others) = flags::parse::<Args>(args);
    let config = args.config(&others)?;
    logging::start();
    if let Err(error) = skiff_sys::process::raise_fd_limit() {
        tracing::warn!(%error, "failed to raise the open file limit");
    }
    let runtime = executor::runtime()?;
    let served = runtime.block_on(standalone::serve(config, stop));
    runtime.shutdown_background();
    Ok(served?)
}

impl Args {
    /// `others` are the flags that are no fields.
    fn config(&self, others: &[Flag]) -> Result<standalone::Config> {
        let version = version::choose(self.emulated_version, &judge::list(others, "feature-gates"));
        let judgement = judge::api_server(others, version)?;
        for unmet in &judgement.unmet {
            match &unmet.item {
                Some(item) => flags::ignore(&format!("--{}={item}={}", unmet.flag, !unmet.stays_on)),
                None => flags::ignore(&format!("--{}", unmet.flag)),
            }
        }
        let address = SocketAddr::new(self.bind_address, self.secure_port);
        Ok(standalone::Config {
            scope: scope()?,
            emulated_version: version,
            disabled_plugins: judgement.disabled_plugins,
            has_node_authorizer: judgement.has_node_authorizer,
            tls: self.tls()?,
            signing_key: self.signing_key()?,
            issuer: Issuer {
                names: self.service_account_issuer.clone(),
                jwks_uri: self.service_account_jwks_uri.clone(),
                keys: Vec::new(),
            },
            service_cidr: self.service_cluster_ip_range.trunc(),
            node_ports: self.service_node_port_range,
            audit: self.audit(),
            oidc: self.oidc.config(),
            listener: TcpListener::bind(address).with_context(|| format!("listen on {address}"))?,
        })
    }

    fn tls(&self) -> Result<Tls> {
        let read_or =
            |given: &Option<PathBuf>, name| read(given.as_ref().unwrap_or(&self.cert_dir.join(name)));
        Ok(Tls {
            certificate: read_or(&self.tls_cert_file, "apiserver.crt")?,
            key: read_or(&self.tls_private_key_file, "apiserver.key")?,
            client_ca: self.client_ca_file.as_deref().map(read).transpose()?,
            min_version: if self.tls_min_version == "VersionTLS13" {
                MinTls::V1_3
            } else {
                MinTls::V1_2
            },
        })
    }

    /// Returns the signing key. skiff accepts the tokens of exactly this key, so it must be among the keys
    /// that are given for verifying.
    fn signing_key(&self) -> Result<String> {
        let path = &self.service_account_signing_key_file;
        let key = KeyPair::from_pem_and_sign_algo(&read(path)?, &PKCS_ECDSA_P256_SHA256).ok();
        let key = key.with_context(|| {
            format!("--service-account-signing-key-file {path:?} must be a P-256 key in PKCS #8")
        })?;
        let pem = key.serialize_pem();
        let key = SigningKey::parse(&pem)?;
        let mut is_trusted = false;
        for path in &self.service_account_key_file {
            for block in pem::parse_many(read(path)?).with_context(|| format!("parse {path:?}"))? {
                if key.is_in(block.contents()) {
                    is_trusted = true;
                } else {
                    flags::ignore(&format!(
                        "a key in --service-account-key-file {path:?} that is not the signing key"
                    ));
                }
            }
        }
        ensure!(
            is_trusted,
            "no --service-account-key-file matches the signing key"
        );
        Ok(pem)
    }

    fn audit(&self) -> Option<audit::Config> {
        if self.audit_policy_file.is_some() != self.audit_log_path.is_some() {
            flags::ignore("the audit log, which needs both --audit-policy-file and --audit-log-path");
        }
        Some(audit::Config {
            policy: self.audit_policy_file.clone()?,
            path: self.audit_log_path.clone()?,
            unconfirmed_path: None,
            follows_links: true,
            rotation: audit::Rotation {
                max_size: 100,
                max_backups: 10,
                max_age: 0,
            },
        })
    }
}

fn scope() -> Result<Scope> {
    let value = std::env::var_os(CONTROLLERS).unwrap_or_default();
    match value.to_str() {
        Some("" | "none") => Ok(Scope::ApiServer),
        Some("gc") => Ok(Scope::Deletion),
        Some("all") => Ok(Scope::Simulation),
        _ => bail!("{CONTROLLERS} is {value:?}, but must be none, gc or all"),
    }
}

fn read(path: &Path) -> Result<String> {
    std::fs::read_to_string(path).with_context(|| format!("read {path:?}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn without_an_address_only_this_machine_is_served() {
        let words = [
            "--service-account-issuer=https://issuer.test",
            "--service-account-signing-key-file=key",
            "--service-account-key-file=key",
        ];
        let (args, _) = flags::parse::<Args>(words.map(OsString::from).into());
        assert!(args.bind_address.is_loopback());
    }
}
