//! Classifies the effect of ignoring an annotation of another ingress controller. The nodes refuse the routes
//! of an Ingress with an annotation that may restrict access.
//!
//! Controllers borrow names from each other, so one table of names applies to all of their prefixes.

/// The effect of ignoring an annotation.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Effect {
    /// A feature is missing, but no client gains access.
    Ignored,
    /// The annotation may restrict access to the routes of its Ingress.
    RestrictsRoutes,
    /// The annotation may restrict access to the hosts of its Ingress, including the paths that other
    /// Ingresses add.
    RestrictsHosts,
}

/// The prefixes of known controllers. Each includes its subdomains.
const DOMAINS: &[&str] = &[
    // ingress-nginx, Traefik, AWS, Azure, Caddy and others have a subdomain of this one.
    "ingress.kubernetes.io",
    "nginx.org",
    "nginx.com",
    "f5.com",
    "haproxy.org",
    "haproxy.com",
    "haproxy-ingress.github.io",
    "router.openshift.io",
    "route.openshift.io",
    "konghq.com",
    "projectcontour.io",
    "contour.heptio.com",
    "apisix.apache.org",
    "ingress.cilium.io",
    "ingress.pomerium.io",
    "getambassador.io",
    "higress.io",
    "ingress.appscode.com",
    "ingress.citrix.com",
    "ingress.bluemix.net",
    "k8s.ngrok.com",
    "networking.gke.io",
    "ingress.gcp.kubernetes.io",
];

/// The beginnings of keys under prefixes that other software uses too.
const KEYS: &[&str] = &[
    "kubernetes.io/ingress.allow-http",
    "kubernetes.io/ingress.global-static-ip-name",
    "kubernetes.io/ingress.regional-static-ip-name",
    "cloud.google.com/backend-config",
    "beta.cloud.google.com/backend-config",
    "zalando.org/skipper-",
];

/// Names that match a pattern below but restrict nothing: exemptions from rate limits, and settings for
/// headers and for speed.
const HARMLESS: &[&str] = &[
    "*limit*",
    "cors-*",
    "*-transaction-id",
    "auth-tls-pass-*",
    "auth-cache-*",
    "auth-keepalive*",
];

/// Names whose rule applies to a whole host, because it acts in the TLS handshake or in the server block.
const OF_HOSTS: &[&str] = &[
    "auth-tls*",
    "client-ca",
    "mutual-authentication",
    "router.tls.options",
    "tls-downstream-client-ca*",
    "appgw-ssl-profile",
    "server-snippet*",
    "frontend-config-snippet",
    "config-frontend*",
];

/// Names of lists of permitted clients.
const ALLOW_LISTS: &[&str] = &["*whitelist*", "*allowlist*", "*allow-list*", "inbound-cidrs"];

/// Names whose rule applies to routes.
const OF_ROUTES: &[&str] = &[
    // Authentication.
    "auth",
    "auth-*",
    "auth.*",
    "*-auth",
    "*-auth-*",
    "oauth*",
    "*oidc*",
    "*jwt*",
    "satisfy",
    "allowed-users",
    "allowed-groups",
    "allowed-domains",
    "allowed-idp-claims",
    "allow-any-authenticated-user",
    // Refused clients and requests.
    "*blacklist*",
    "*denylist*",
    "*deny-list*",
    "*blocklist*",
    "block-*",
    "http-allow-methods",
    "http-block-methods",
    "methods",
    "headers.*",
    "snis",
    "conditions.*",
    "route-acl",
    "enable-csrf",
    "internal",
    "security-group*",
    "use-private-ip",
    // Web application firewalls.
    "*modsecurity*",
    "*owasp*",
    "waf*",
    "web-acl-id",
    "app-protect-*",
    // Configuration that is opaque here, and may hold any of the above.
    "*snippet*",
    "*middlewares",
    "plugins",
    "plugin-config-name",
    "override",
    "policy",
    "policies",
    "traffic-policy",
    "modules",
    "config-backend*",
    "backend-config",
    "cr-backend",
    "skipper-filter",
    "skipper-predicate",
    "skipper-routes",
];

/// The entry points that Traefik's charts and guides open to everyone.
const PUBLIC_ENTRY_POINTS: &[&str] = &["web", "websecure", "http", "https"];

/// Returns the key and effect of each annotation of a known controller. `all` is iterated twice.
pub fn review<'a>(all: impl Iterator<Item = (&'a str, &'a str)> + Clone) -> Vec<(&'a str, Effect)> {
    let mut switches = all.clone().filter_map(|(key, value)| {
        Some((key.strip_suffix("auth-tls-verify-client")?, value.trim() == "off"))
    });
    // Only the first `auth-tls-verify-client` can switch its controller's `auth-tls-*` annotations off. Those
    // of further controllers count as on.
    let unverified = switches.next().filter(|(_, is_off)| *is_off);
    let unverified = unverified.map(|(prefix, _)| format!("{prefix}auth-tls-"));
    let judge = |(key, value): (&'a str, &str)| {
        let name = known_name(key)?.to_ascii_lowercase().replace('_', "-");
        let is_switched_off = unverified.as_ref().is_some_and(|prefix| key.starts_with(prefix));
        let effect = if is_switched_off {
            Effect::Ignored
        } else {
            effect(&name, value.trim())
        };
        Some((key, effect))
    };
    all.filter_map(judge).collect()
}

/// Returns the part of a key after its prefix, if it belongs to a known controller.
fn known_name(key: &str) -> Option<&str> {
    let (prefix, name) = key.split_once('/')?;
    let is_under = |domain: &&str| {
        let rest = prefix.strip_suffix(*domain);
        rest.is_some_and(|rest| rest.is_empty() || rest.ends_with('.'))
    };
    let is_known = DOMAINS.iter().any(is_under) || KEYS.iter().any(|start| key.starts_with(start));
    is_known.then_some(name)
}

fn effect(name: &str, value: &str) -> Effect {
    let is_in = |patterns: &[&str]| patterns.iter().any(|pattern| matches(pattern, name));
    let mut items = value.split([',', ' ', '\n']);
    // `false` and `none` mean off only for some names. Elsewhere these words could be the name of a Secret or
    // of a plugin.
    let is_off = match value {
        "" => true,
        "false" | "False" => {
            name.contains("enable") || name.starts_with("use-") || name.starts_with("allow-any-")
        }
        // This snippet is from the guide of authentik. The nodes always send this header.
        "proxy_set_header X-Forwarded-Host $http_host;" => name == "auth-snippet",
        "none" => name == "auth-type",
        _ => false,
    };
    if is_off || is_in(HARMLESS) {
        return Effect::Ignored;
    }
    if is_in(OF_HOSTS) {
        return Effect::RestrictsHosts;
    }
    let restricts = match name {
        "router.entrypoints" | "frontend-entry-points" => {
            !items.any(|item| PUBLIC_ENTRY_POINTS.contains(&item))
        }
        "scheme" => value == "internal",
        // HAProxy reads `!` as an exception.
        _ if is_in(ALLOW_LISTS) => value.contains('!') || !items.any(|item| item == "0.0.0.0/0"),
        _ => is_in(OF_ROUTES),
    };
    if restricts {
        Effect::RestrictsRoutes
    } else {
        Effect::Ignored
    }
}

/// Matches a pattern that may begin or end with `*`.
fn matches(pattern: &str, name: &str) -> bool {
    let text = pattern.trim_matches('*');
    match (pattern.starts_with('*'), pattern.ends_with('*')) {
        (true, true) => name.contains(text),
        (true, false) => name.ends_with(text),
        (false, true) => name.starts_with(text),
        (false, false) => name == text,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Reviews `KEY=VALUE` words together. `~` is the prefix of ingress-nginx.
    fn effects(words: &str) -> Vec<Effect> {
        let words = words.replace('~', "nginx.ingress.kubernetes.io/");
        let all = words.split_whitespace().map(|word| word.split_once('=').unwrap());
        review(all).into_iter().map(|(_, effect)| effect).collect()
    }

    fn assert_each(words: &str, expected: &[Effect]) {
        for word in words.split_whitespace() {
            assert_eq!(effects(word), expected, "{word}");
        }
    }

    #[test]
    fn access_rules_of_known_controllers_restrict() {
        assert_each(
            "~auth-url=http://sso ~auth-type=basic ~auth-secret=false ~auth-signin=x ~satisfy=any ~enable-global-auth=true
            ~whitelist-source-range=10.0.0.0/8 ~allowlist-source-range=10.0.0.0/0x ~denylist-source-range=0.0.0.0/0
            ~configuration-snippet=x ~enable-modsecurity=true ~enable-owasp-core-rules=true ingress.kubernetes.io/auth-type=basic
            traefik.ingress.kubernetes.io/router.middlewares=a@file traefik.ingress.kubernetes.io/router.entrypoints=vpn
            nginx.org/basic-auth-secret=x nginx.com/jwt-key=x nginx.org/location-snippets=x nginx.org/policies=x
            appprotect.f5.com/app-protect-enable=True haproxy.org/allow-list=10.0.0.1 haproxy.org/deny-list=10.0.0.1
            haproxy-ingress.github.io/oauth=oauth2_proxy haproxy-ingress.github.io/allowlist-source-range=0.0.0.0/0,!10.0.0.1
            haproxy.router.openshift.io/ip_whitelist=10.0.0.1 konghq.com/plugins=key alb.ingress.kubernetes.io/auth-type=oidc
            alb.ingress.kubernetes.io/inbound-cidrs=10.0.0.0/8 alb.ingress.kubernetes.io/scheme=internal
            alb.ingress.kubernetes.io/wafv2-acl-arn=x k8s.apisix.apache.org/blocklist-source-range=10.0.0.1
            k8s.apisix.apache.org/auth-uri=x ingress.pomerium.io/policy=x ingress.pomerium.io/allowed_users=x
            ingress.pomerium.io/allow_any_authenticated_user=true zalando.org/skipper-filter=x",
            &[Effect::RestrictsRoutes],
        );
        assert_each(
            "~auth-tls-secret=a/ca ~auth-tls-verify-client=optional ~server-snippet=x nginx.org/server-snippets=x
            traefik.ingress.kubernetes.io/router.tls.options=mtls@file alb.ingress.kubernetes.io/mutual-authentication=x",
            &[Effect::RestrictsHosts],
        );
    }

    #[test]
    fn other_annotations_and_values_that_restrict_nothing_are_ignored() {
        assert_each(
            "~rewrite-target=/ ~proxy-body-size=1m ~ssl-redirect=true ~limit-whitelist=10.0.0.1 ~cors-allow-methods=GET ~auth-url=
            ~enable-modsecurity=false ~enable-global-auth=false ~whitelist-source-range=0.0.0.0/0,::/0
            traefik.ingress.kubernetes.io/router.entrypoints=web,websecure traefik.ingress.kubernetes.io/router.tls=true
            alb.ingress.kubernetes.io/auth-type=none alb.ingress.kubernetes.io/scheme=internet-facing
            alb.ingress.kubernetes.io/ssl-policy=x projectcontour.io/response-timeout=1s ingress.cilium.io/force-https=enabled
            ingress.pomerium.io/allow_public_unauthenticated_access=true kubernetes.io/ingress.allow-http=false",
            &[Effect::Ignored],
        );
        assert_each(
            "auth-url=x example.com/auth-url=x notnginx.org/auth-url=x cert-manager.io/issuer=x kubernetes.io/ingress.class=skiff",
            &[],
        );
    }

    #[test]
    fn client_certificates_are_switched_off_only_for_the_controller_of_the_switch() {
        assert_eq!(
            effects(
                "~auth-tls-secret=a/ca ~auth-tls-verify-client=off ingress.kubernetes.io/auth-tls-secret=ca"
            ),
            [Effect::Ignored, Effect::Ignored, Effect::RestrictsHosts]
        );
    }
}
