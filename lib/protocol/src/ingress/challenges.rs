//! The ConfigMap through which the leader gives the nodes the answers to ACME HTTP-01 challenges. It has a
//! key for each namespace with an order, whose value has a [`line()`] for each host.

use std::net::IpAddr;

/// The namespace of the ConfigMap.
pub const NAMESPACE: &str = "kube-system";
/// The name of the ConfigMap.
pub const CONFIG_MAP: &str = "skiff-acme-challenges";

/// Whether the text can be a token: at least 128 bits in base64url (RFC 8555, section 8.3).
pub fn is_token(text: &str) -> bool {
    (22..=256).contains(&text.len())
        && text
            .bytes()
            .all(|byte| byte.is_ascii_alphanumeric() || b"-_".contains(&byte))
}

/// Formats the answer for a host. A key authorization is `TOKEN.THUMBPRINT`. `addresses` are those of the
/// Gateways that request the certificate.
pub fn line(host: &str, key_authorization: &str, addresses: &[IpAddr]) -> String {
    let addresses: String = addresses.iter().map(|address| format!(" {address}")).collect();
    format!("{host} {key_authorization}{addresses}\n")
}

/// Returns the key authorization for a host and a token. A Gateway's `pool_address` answers only for that
/// Gateway, which may serve the host without naming it.
pub fn find<'a>(lines: &'a str, host: &str, token: &str, pool_address: Option<IpAddr>) -> Option<&'a str> {
    lines.lines().find_map(|line| {
        let mut words = line.split(' ');
        let name = words.next()?;
        let answer = words.next()?;
        let is_match = name.eq_ignore_ascii_case(host) && answer.split_once('.')?.0 == token;
        (is_match && pool_address.is_none_or(|address| words.any(|word| word.parse() == Ok(address))))
            .then_some(answer)
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_pool_address_answers_only_for_its_gateway() {
        let [own, other] = [1, 2].map(|last| IpAddr::from([192, 0, 2, last]));
        let lines = line("shop.test", "token.key", &[own]);
        let answers =
            [None, Some(own), Some(other)].map(|address| find(&lines, "shop.test", "token", address));
        assert_eq!(answers, [Some("token.key"), Some("token.key"), None]);
    }
}
