//! The S3 client of volume backups and of the control plane's backups.
//!
//! A [`Signer`] has the credentials, and turns an [`Operation`](crate::Operation) into a URL. A [`Client`]
//! sends it. For a node's backups the two are on different machines.

mod client;
mod signer;
#[cfg(test)]
mod tests;
mod xml;

use std::net::IpAddr;

pub use reqwest::Url;
pub use rusty_s3::Credentials;

pub use self::{
    client::{Client, Upload},
    signer::Signer,
};

/// Whether a URL names this machine. Only then may it use plain HTTP: an eavesdropper could use a signed URL
/// to read or delete a file.
pub fn is_loopback(url: &Url) -> bool {
    let host = url.host_str().unwrap_or_default().trim_matches(['[', ']']);
    host == "localhost" || host.parse::<IpAddr>().is_ok_and(|ip| ip.is_loopback())
}
