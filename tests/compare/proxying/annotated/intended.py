"""The intended differences from ingress-nginx, with their reasons."""

import dataclasses
import re


@dataclasses.dataclass
class Intended:
    """The first three fields are regular expressions for the whole of their subject."""
    # `SCENARIO (PROBE)`.
    place: str
    aspect: str
    # The text of skiff's value.
    skiff: str
    reason: str


ANY = ".*"
ADDRESS_FIRST = "A source range comes before redirects and CORS, so that a refused client learns nothing about the site."
ROWS = [
    Intended(ANY, "(request|auth) (forwarded|cdn-loop)", r"\[.+\]", "skiff adds Forwarded (RFC 7239) and CDN-Loop (RFC 8586)."),
    Intended(ANY, "request x-original-forwarded-for", "None", "What an untrusted client claims about its address is not passed on."),
    Intended(ANY, "response strict-transport-security", "None", "HSTS is a setting of the ConfigMap, and browsers keep it for a year."),
    Intended(ANY, "auth (x-forwarded-(host|port|proto|scheme)|x-scheme|x-original-uri)", r"\[.+\]",
             "The authentication server gets the true forwarding headers, where nginx passes on the client's or none."),
    Intended(ANY, "auth host", r"\['.+:9104'\]", "The authentication server's Host includes its port (RFC 9110, section 7.2)."),
    Intended("sign-in.*", "response www-authenticate", "None", "The redirect to the sign-in page has no challenge, because it is no 401."),
    Intended("((cors-with-)?tls|to-bare) .*", "response location", "..https?://.*/'.", "A redirect to HTTPS or to another host keeps a trailing slash."),
    Intended(r"exact-folder .GET /folder\)", "verdict", "404", "An Exact path matches nothing but itself."),
    Intended("tls-forced .*acme-challenge.*", "verdict", "200 web", "A challenge is not redirected to HTTPS, whichever route it matches."),
    Intended(r"challenge-basic .*/token/a\)", "verdict", "401", "Only the exact form of a challenge needs no login."),
    Intended("(moved-and-guarded|cors-and-range) .*", "verdict", "403", ADDRESS_FIRST),
    Intended("cors-and-range .*", "response access-control-.*", "None", ADDRESS_FIRST),
    Intended("cors-listed.*", "response vary", r"\['Origin'\]", "A response that depends on the origin says so, for caches."),
    Intended("satisfy-any-denied .*", "verdict", "403", "A password does not lift the deny list."),
    Intended("strip .*%2Fb.", "request line", ".*/a%2Fb.*", "A rewrite keeps an encoded slash, which would otherwise start a new segment."),
    Intended("prefix-alone .*", "request x-forwarded-prefix", r"\['/app'\]", "x-forwarded-prefix applies also without rewrite-target."),
    Intended("verified-without-secret .*", "verdict", "502", "proxy-ssl-verify applies also without proxy-ssl-secret, with the node's CAs."),
    Intended(r"passthrough \(https .*", "certificate|request TLS|request x-.*", ".*(backend.test|passthrough.test).*|None",
             "ssl-passthrough always applies. ingress-nginx ignores it unless it runs with --enable-ssl-passthrough."),
    Intended("cookie-expires .*", "response set-cookie", ".*Max-Age=600.*", "session-cookie-expires gives Max-Age, which needs no right clock."),
    Intended("canary-sticky .*X-Try: always.", "always stays", "False", "A canary's header or cookie overrides the affinity cookie."),
]


def reason(place: str, aspect: str, skiff: object) -> str | None:
    for row in ROWS:
        if re.fullmatch(row.place, place) and re.fullmatch(row.aspect, aspect) and re.fullmatch(row.skiff, str(skiff)):
            return row.reason
    return None
