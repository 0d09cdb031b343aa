//! The ConfigMap through which the leader gives the nodes the answers to ACME HTTP-01 challenges. It has a key for each namespace with
//! an order, whose value has a [`line()`] for each host.

/// Its namespace.
pub const NAMESPACE: &str = "kube-system";
/// Its name.
pub const CONFIG_MAP: &str = "skiff-acme-challenges";

/// Whether the text can be a token: at least 128 bits in base64url (RFC 8555, section 8.3).
pub fn is_token(text: &str) -> bool {
    (22..=256).contains(&text.len())
        && text
            .bytes()
            .all(|byte| byte.is_ascii_alphanumeric() || b"-_".contains(&byte))
}

/// Formats the answer for a host. A key authorization is `TOKEN.THUMBPRINT`.
pub fn line(host: &str, key_authorization: &str) -> String {
    format!("{host} {key_authorization}\n")
}

/// Returns the key authorization for a host and a token.
pub fn find<'a>(lines: &'a str, host: &str, token: &str) -> Option<&'a str> {
    lines.lines().find_map(|line| {
        let (name, answer) = line.split_once(' ')?;
        (name.eq_ignore_ascii_case(host) && answer.split_once('.')?.0 == token).then_some(answer)
    })
}
