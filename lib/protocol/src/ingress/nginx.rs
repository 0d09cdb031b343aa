//! The annotations of ingress-nginx that the nodes implement.

/// The prefix of ingress-nginx's annotation keys.
pub const PREFIX: &str = "nginx.ingress.kubernetes.io/";

/// Annotation of an IngressClass: with the value [`DEFAULTS`], its Ingresses get the defaults of
/// ingress-nginx.
pub const DEFAULTS_ANNOTATION: &str = "skiff.dev/defaults";
/// The only value of [`DEFAULTS_ANNOTATION`].
pub const DEFAULTS: &str = "ingress-nginx";

/// The names of the annotations whose value names a Secret, which every node may then read.
pub const SECRETS: [&str; 2] = ["auth-secret", "proxy-ssl-secret"];

const IMPLEMENTED: &str = "
    ssl-redirect force-ssl-redirect permanent-redirect permanent-redirect-code temporal-redirect temporal-redirect-code app-root
    from-to-www-redirect use-regex rewrite-target x-forwarded-prefix upstream-vhost upstream-hash-by
    backend-protocol proxy-ssl-secret proxy-ssl-verify proxy-ssl-name proxy-ssl-server-name ssl-passthrough
    proxy-body-size proxy-request-buffering proxy-connect-timeout proxy-read-timeout proxy-send-timeout
    proxy-buffer-size proxy-redirect-from proxy-redirect-to
    whitelist-source-range allowlist-source-range denylist-source-range satisfy
    auth-type auth-secret auth-secret-type auth-realm
    auth-url auth-method auth-signin auth-signin-redirect-param auth-response-headers auth-request-redirect auth-always-set-cookie
    limit-rps limit-rpm limit-connections limit-burst-multiplier limit-whitelist limit-allowlist
    enable-cors cors-allow-origin cors-allow-methods cors-allow-headers cors-allow-credentials cors-expose-headers cors-max-age
    affinity affinity-mode affinity-canary-behavior session-cookie-name session-cookie-path session-cookie-domain
    session-cookie-max-age session-cookie-expires session-cookie-samesite session-cookie-secure
    canary canary-weight canary-weight-total canary-by-header canary-by-header-value canary-by-header-pattern canary-by-cookie";

/// Returns the names of the implemented annotations, without their prefix.
pub fn names() -> impl Iterator<Item = &'static str> {
    IMPLEMENTED.split_ascii_whitespace()
}

/// Whether the nodes act on an Ingress's annotation with this key.
pub fn is_implemented(key: &str) -> bool {
    key.strip_prefix(PREFIX)
        .is_some_and(|name| names().any(|known| known == name))
}

/// Returns the name of the Secret that `name` or `namespace/name` refers to. Returns `None` if it is in
/// another namespace, or if the name is invalid.
pub fn secret_name<'a>(value: &'a str, namespace: &str) -> Option<&'a str> {
    let (named, name) = value.trim().split_once('/').unwrap_or((namespace, value.trim()));
    let is_name = (1..=253).contains(&name.len())
        && name.starts_with(|first: char| first.is_ascii_alphanumeric())
        && name
            .bytes()
            .all(|byte| matches!(byte, b'a'..=b'z' | b'0'..=b'9' | b'-' | b'.'));
    (named == namespace && is_name).then_some(name)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_secret_of_the_same_namespace_can_be_named() {
        let named =
            ["users", " a/users", "b/users", "a/b/c", "x,type=y", ""].map(|value| secret_name(value, "a"));
        assert_eq!(named, [Some("users"), Some("users"), None, None, None, None]);
    }
}
