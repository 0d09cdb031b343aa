//! The content of a Secret that an annotation names.

use k8s_openapi::api::core::v1::Secret;
use skiff_ingress::{Certificate, Passwords, Roots};

/// A Secret parsed in every way that Ingresses may use it. A part that is absent or invalid is `None`.
#[derive(Clone, Debug, PartialEq)]
pub(in crate::ingress) struct Credentials {
    /// The htpasswd file under `auth`.
    pub file: Option<Passwords>,
    /// The passwords of a Secret whose keys are the users.
    pub map: Passwords,
    /// The CAs in `ca.crt`.
    pub roots: Option<Roots>,
    /// The client certificate in `tls.crt` and `tls.key`.
    pub identity: Option<Certificate>,
}

impl Credentials {
    pub fn parse(secret: &Secret) -> Self {
        let data = |key: &str| Some(&secret.data.as_ref()?.get(key)?.0[..]);
        let lines = secret.data.iter().flatten().flat_map(|(user, hash)| {
            let hash = hash
                .0
                .split(|byte| b"\r\n".contains(byte))
                .next()
                .unwrap_or_default();
            [user.as_bytes(), b":", hash, b"\n"].concat()
        });
        Self {
            file: data("auth").map(Passwords::parse),
            map: Passwords::parse(&lines.collect::<Vec<_>>()),
            roots: data("ca.crt").and_then(|pem| Roots::from_pem(pem).ok()),
            identity: data("tls.crt")
                .zip(data("tls.key"))
                .and_then(|(chain, key)| Certificate::from_pem(chain, key).ok()),
        }
    }
}
