"""The Ingresses of each host, and the requests for it. Every implemented annotation must occur here."""

import base64
import dataclasses

from ..wire import ADMINISTRATOR, STRANGER
from .applications import SSO
from .probes import Probe, ask, at_www, burst, hashing, share, stickiness


@dataclasses.dataclass
class Ingress:
    annotations: dict[str, str]
    path: str = "/"
    service: str = "web"
    path_type: str = "Prefix"
    has_tls: bool = False


@dataclasses.dataclass
class Scenario:
    name: str
    ingresses: list[Ingress]
    probes: list[tuple[str, Probe]]

    @property
    def host(self) -> str:
        return f"{self.name}.test"


def one(name: str, annotations: dict[str, str], *probes: tuple[str, Probe], path: str = "/", service: str = "web",
        has_tls: bool = False) -> Scenario:
    path_type = "ImplementationSpecific" if "(" in path else "Prefix"
    return Scenario(name, [Ingress(annotations, path, service, path_type, has_tls)], list(probes))


def canary(name: str, annotations: dict[str, str], *probes: tuple[str, Probe], main: dict[str, str] | None = None) -> Scenario:
    return Scenario(name, [Ingress(main or {}), Ingress({"canary": "true"} | annotations, service="other")], list(probes))


def password(text: str) -> str:
    return f"Authorization: Basic {base64.b64encode(text.encode()).decode()}"


CHALLENGE = "/.well-known/acme-challenge/token"
RIGHT, WRONG = password("ann:right"), password("ann:wrong")
BASIC = {"auth-type": "basic", "auth-secret": "users"}
EXTERNAL = {"auth-url": f"{SSO}/check?a=b"}
OFFICE = {"whitelist-source-range": f"{ADMINISTRATOR}/32"}
CORS = {"enable-cors": "true"}
ORIGIN, PREFLIGHT = "Origin: https://app.test", "Access-Control-Request-Method: PUT"
CHUNKED = "Transfer-Encoding: chunked"
TRUSTING = {"backend-protocol": "HTTPS", "proxy-ssl-secret": "default/trust"}
VERIFYING = TRUSTING | {"proxy-ssl-verify": "on", "proxy-ssl-name": "backend.test"}
STICKY = {"affinity": "cookie"}

DEFAULTS = [
    one("plain", {}, ask(200, "GET /a?b"), ask(200, "GET /", "X-Request-ID: mine", "X-Scheme: https", "X-Forwarded-For: 203.0.113.9"),
        ask(200, "POST /", body=b"x" * (1 << 20)), ask(413, "POST /", body=b"x" * (1 + (1 << 20)))),
    Scenario("path-types", [Ingress({}, "/prefix"), Ingress({}, "/exact", path_type="Exact"),
                            Ingress({}, "/text", path_type="ImplementationSpecific"), Ingress({}, "/folder/")],
             [ask(200, "GET /prefix"), ask(200, "GET /prefix/a"), ask(404, "GET /prefixed"), ask(404, "GET /PREFIX"), ask(200, "GET /exact"),
              ask(404, "GET /exact/"), ask(200, "GET /texture"), ask(200, "GET /folder/a"), ask(301, "GET /folder?a")]),
    Scenario("exact-folder", [Ingress({}, "/folder/", path_type="Exact")], [ask(200, "GET /folder/"), ask(301, "GET /folder")]),
    one("no-endpoints", {}, ask(503), service="empty"),
]

REDIRECTS = [
    one("tls", {}, ask(308, "GET /a?b"), ask(308, "POST /a/"), ask(200, "https GET /"), has_tls=True),
    one("tls-optional", {"ssl-redirect": "false"}, ask(200), has_tls=True),
    one("tls-absent", {"ssl-redirect": "true"}, ask(200)),
    one("tls-forced", {"force-ssl-redirect": "true"}, ask(308, "GET /a"), ask(308, f"GET {CHALLENGE}")),
    one("tls-challenge", {}, ask(200, f"GET {CHALLENGE}"), path=CHALLENGE, has_tls=True),
    one("moved", {"permanent-redirect": "https://new.test/a"}, ask(301, "GET /b?c")),
    one("moved-with-path", {"permanent-redirect": "https://new.test$request_uri", "permanent-redirect-code": "308"}, ask(308, "GET /b?c")),
    one("moved-with-tls", {"permanent-redirect": "https://new.test/"}, ask(301), ask(301, "https GET /"), has_tls=True),
    one("moved-without-endpoints", {"permanent-redirect": "https://new.test/"}, ask(301), service="empty"),
    one("moved-and-guarded", {"permanent-redirect": "https://new.test/"} | OFFICE, ask(301)),
    one("found", {"temporal-redirect": "https://new.test/a", "permanent-redirect": "https://old.test/"}, ask(302)),
    one("found-with-code", {"temporal-redirect": "https://new.test/a", "temporal-redirect-code": "307"}, ask(307)),
    one("invalid-code", {"permanent-redirect": "https://new.test/a", "permanent-redirect-code": "200"}, ask(301)),
    one("to-bare", {"from-to-www-redirect": "true"}, ask(200), at_www(*ask(308, "POST /a?b")), at_www(*ask(308, "GET /a/"))),
    one("app-root", {"app-root": "/app"}, ask(302), ask(302, "GET /?a"), ask(200, "GET /b")),
    one("app-root-alone", {"app-root": "/app"}, ask(302), ask(404, "GET /b"), path="/app"),
    one("app-root-with-tls", {"app-root": "/app"}, ask(302), ask(302, "https GET /"), has_tls=True),
]

REWRITES = [
    one("regex", {"use-regex": "true"}, ask(200, "GET /v12/a"), ask(200, "GET /V1x"), ask(404, "GET /a/v1"), path="/v([0-9]+)"),
    Scenario("regex-host", [Ingress({"use-regex": "true"}, "/a/(.+)", path_type="ImplementationSpecific"),
                            Ingress({}, "/a", "other", "Exact")], [ask(200, "GET /a/b"), ask(200, "GET /Apple"), ask(200, "GET /a/")]),
    one("strip", {"rewrite-target": "/$2", "x-forwarded-prefix": "/app"}, *(ask(200, f"GET {target}") for target in (
        "/app", "/app/", "/APP/a/b?c=d%20e", "/app/a%20b", "/app/a%3Fb", "/app/a%25b", "/app/%C3%A4", "/app/a+b&c", "/app//a", "/app/a%2Fb",
        "/app/a%40b")), ask(404, "GET /apple"), path="/app(/|$)(.*)"),
    one("fixed-target", {"rewrite-target": "/"}, ask(200, "GET /app/a?b"), path="/app"),
    one("same-target", {"rewrite-target": "/"}, ask(200, "GET /a/b")),
    one("query-target", {"rewrite-target": "/index?page=$1"}, ask(200, "GET /a?b=c"), ask(200, "GET /a%20b"), path="/(.*)"),
    one("url-target", {"rewrite-target": "https://new.test/$1"}, ask(302, "GET /a?b"), path="/(.*)"),
    one("prefix-alone", {"x-forwarded-prefix": "/app"}, ask(200)),
    one("corrected", {"proxy-redirect-from": "http://$host:8000/", "proxy-redirect-to": "https://$host/old/"},
        ask(302, "GET /?status=302&location=http://corrected.test:8000/a"), ask(302, "GET /?status=302&location=http://other.test/a")),
    one("vhost", {"upstream-vhost": "inner.test:81"}, ask(200)),
]

BACKENDS = [
    one("https", {"backend-protocol": "HTTPS"}, ask(200), service="tls"),
    one("grpc", {"backend-protocol": "GRPC"}, ask(200), service="h2c"),
    one("grpcs", {"backend-protocol": "GRPCS"}, ask(200), service="h2"),
    one("client-certificate", TRUSTING, ask(200), service="tls"),
    one("verified", VERIFYING, ask(200), service="tls"),
    one("verified-with-sni", VERIFYING | {"proxy-ssl-server-name": "on"}, ask(200), service="tls"),
    one("wrong-name", VERIFYING | {"proxy-ssl-name": "else.test"}, ask(502), service="tls"),
    one("wrong-ca", VERIFYING | {"proxy-ssl-secret": "default/distrust"}, ask(502), service="tls"),
    one("verified-without-name", TRUSTING | {"proxy-ssl-verify": "on"}, ask(502), service="tls"),
    one("verified-without-secret", {"backend-protocol": "HTTPS", "proxy-ssl-verify": "on", "proxy-ssl-name": "backend.test"}, ask(200),
        service="tls"),
    one("passthrough", {"ssl-passthrough": "true"}, ask(200, "https GET /"), ask(308, "GET /a"), service="tls", has_tls=True),
    one("passthrough-over-http", {"ssl-passthrough": "true"}, ask(200), service="tls"),
    one("small-body", {"proxy-body-size": "1k"}, ask(200, "POST /", body=b"x" * 1024), ask(413, "PUT /", body=b"x" * 1025),
        ask(413, "POST /", CHUNKED, body=b"x" * 1025)),
    one("any-body", {"proxy-body-size": "0"}, ask(200, "POST /", body=b"x" * (3 << 20))),
    one("large-head", {"proxy-buffer-size": "128k"}, ask(200, "GET /?padding=100000"), ask(502, "GET /?padding=140000")),
    one("buffered", {"proxy-request-buffering": "on"}, ask(200, "POST /", CHUNKED, body=b"x" * 100_000)),
    one("streamed", {"proxy-request-buffering": "off"}, ask(200, "POST /", CHUNKED, body=b"x" * 100_000)),
    one("connect-timeout", {"proxy-connect-timeout": "1"}, ask(504), service="unresponsive"),
    one("read-timeout", {"proxy-read-timeout": "1"}, ask(200, "GET /?pause=0.2"), ask(504, "POST /?pause=30")),
    one("send-timeout", {"proxy-send-timeout": "1", "proxy-body-size": "0"}, ask(504, "POST /?pause=30", body=b"x" * (32 << 20))),
]

BALANCING = [
    one("sticky", STICKY, ask(200), stickiness(), service="pair"),
    one("by-parameter", {"upstream-hash-by": "$arg_doc"}, hashing("GET /OTHER?a=OTHER&DOC=KEY"), service="pair"),
    one("by-header", {"upstream-hash-by": "$host-${http_x_user}"}, hashing("GET /OTHER", "X-User: KEY"), service="pair"),
    one("by-cookie", {"upstream-hash-by": "$binary_remote_addr$cookie_id"}, hashing("GET /", "Cookie: a=OTHER; id=KEY"), service="pair"),
    one("sticky-and-hashed", STICKY | {"upstream-hash-by": "$host"}, stickiness(), service="pair"),
    one("sticky-with-tls", STICKY, ask(200, "https GET /"), has_tls=True),
    one("persistent", STICKY | {"affinity-mode": "persistent"}, stickiness(), service="pair"),
    one("cookie-below-path", STICKY, ask(200, "GET /app/a"), path="/app"),
    one("cookie", STICKY | {"session-cookie-name": "Route", "session-cookie-path": "/a", "session-cookie-domain": "cookie.test",
                            "session-cookie-max-age": "600", "session-cookie-samesite": "Strict", "session-cookie-secure": "true"}, ask(200)),
    one("cookie-expires", STICKY | {"session-cookie-expires": "600"}, ask(200)),
    canary("canary-idle", {}, share()),
    canary("canary-weight", {"canary-weight": "25"}, share()),
    canary("canary-total", {"canary-weight": "750", "canary-weight-total": "1000"}, share()),
    canary("canary-header", {"canary-by-header": "X-Try", "canary-by-cookie": "try", "canary-weight": "50"}, share("X-Try: always"),
           share("X-Try: never", "Cookie: try=always"), share("X-Try: else", "Cookie: a=b; try=always"), share("Cookie: try=never"),
           share("X-Try: else")),
    canary("canary-value", {"canary-by-header": "X-Try", "canary-by-header-value": "yes", "canary-by-header-pattern": "a"},
           ask(200, "GET /", "X-Try: yes"), ask(200, "GET /", "X-Try: always"), ask(200, "GET /", "X-Try: YES")),
    canary("canary-pattern", {"canary-by-header": "X-Try", "canary-by-header-pattern": "b[0-9]$"},
           ask(200, "GET /", "X-Try: ab1"), ask(200, "GET /", "X-Try: b12"), ask(200, "GET /", "X-Try: B1")),
    canary("canary-inherits", {"canary-weight": "100", "upstream-vhost": "own.test"}, ask(200), main={"upstream-vhost": "main.test"}),
    canary("canary-sticky", {"canary-weight": "50", "canary-by-header": "X-Try"}, stickiness(), stickiness("X-Try: always"), main=STICKY),
    canary("canary-legacy", {"canary-weight": "50", "affinity-canary-behavior": "legacy"}, stickiness(), main=STICKY),
]

CROSS_ORIGIN = [
    one("cors", CORS, ask(200), ask(200, "GET /?grant=1", ORIGIN), ask(500, "GET /?status=500", ORIGIN), ask(204, "OPTIONS /"),
        ask(204, "OPTIONS /", ORIGIN, PREFLIGHT)),
    one("cors-listed", CORS | {"cors-allow-origin": "https://app.test, https://*.wild.test:8443", "cors-allow-methods": "GET, PUT",
                               "cors-allow-headers": "X-One, X-Two", "cors-allow-credentials": "false", "cors-expose-headers": "X-Three",
                               "cors-max-age": "60"},
        ask(200, "GET /", ORIGIN), ask(204, "OPTIONS /", ORIGIN), ask(200, "OPTIONS /"), ask(200, "GET /?grant=1", "Origin: https://own.test"),
        ask(200, "OPTIONS /", "Origin: https://else.test", PREFLIGHT), *(ask(200, "GET /", f"Origin: {origin}") for origin in (
            "https://APP.test", "http://app.test", "https://app.test.else.test", "https://a.wild.test:8443", "https://a.b.wild.test:8443",
            "https://a.wild.test"))),
    one("cors-with-tls", CORS, ask(204, "OPTIONS /", ORIGIN, PREFLIGHT), ask(308, "GET /", ORIGIN), has_tls=True),
    one("cors-and-login", CORS | BASIC, ask(204, "OPTIONS /", ORIGIN, PREFLIGHT), ask(401, "GET /", ORIGIN)),
    one("cors-listed-and-login", CORS | BASIC | {"cors-allow-origin": "https://app.test"}, ask(401, "OPTIONS /")),
    one("cors-and-range", CORS | OFFICE, ask(204, "OPTIONS /", ORIGIN, PREFLIGHT), ask(403, "GET /", ORIGIN)),
]

ACCESS = [
    one("whitelist", OFFICE, ask(403), ask(200, client=ADMINISTRATOR), ask(403, "GET /", f"X-Forwarded-For: {ADMINISTRATOR}")),
    one("allowlist", {"allowlist-source-range": f"10.0.0.0/8, {ADMINISTRATOR}"}, ask(403), ask(200, client=ADMINISTRATOR)),
    one("denylist", {"denylist-source-range": STRANGER, "allowlist-source-range": "192.0.2.0/24"}, ask(403), ask(200, client=ADMINISTRATOR)),
    one("basic", BASIC | {"auth-realm": "Staff only"}, ask(401), ask(401, "GET /", WRONG), ask(200, "GET /", RIGHT), ask(401, f"GET {CHALLENGE}")),
    one("basic-map", BASIC | {"auth-secret": "default/user-map", "auth-secret-type": "auth-map"}, ask(401), ask(200, "GET /", RIGHT)),
    one("satisfy-all", BASIC | OFFICE | {"satisfy": "all"}, ask(403, "GET /", RIGHT), ask(401, client=ADMINISTRATOR),
        ask(200, "GET /", RIGHT, client=ADMINISTRATOR)),
    one("satisfy-any", BASIC | OFFICE | {"satisfy": "any"}, ask(401), ask(200, "GET /", RIGHT), ask(200, client=ADMINISTRATOR)),
    one("satisfy-any-denied", BASIC | {"satisfy": "any", "denylist-source-range": STRANGER}, ask(200, "GET /", RIGHT)),
    one("satisfy-any-login", BASIC | EXTERNAL | {"satisfy": "any"}, ask(200), ask(200, "GET /", RIGHT, "X-Verdict: 401"),
        ask(401, "GET /", "X-Verdict: 401")),
    one("external", EXTERNAL, ask(200, "POST /a?b", "Cookie: c=d", body=b"x"), ask(500, "GET /?status=500"),
        *(ask(status, "GET /", f"X-Verdict: {verdict}") for verdict, status in ((204, 200), (401, 401), (403, 403), (302, 500), (404, 500)))),
    one("external-options", EXTERNAL | {"auth-method": "POST", "auth-request-redirect": "https://back.test/", "auth-always-set-cookie": "true",
                                        "auth-response-headers": "X-User, X-Absent"},
        ask(200, "GET /a", "X-User: forged", "X-Absent: forged"), ask(500, "GET /?status=500"), ask(403, "GET /", "X-Verdict: 403")),
    one("sign-in", EXTERNAL | {"auth-signin": "https://$host/start"}, ask(302, "GET /a?b=c&d", "X-Verdict: 401"),
        ask(403, "GET /", "X-Verdict: 403")),
    one("sign-in-parameter", EXTERNAL | {"auth-signin": "https://sso.test/start?a=b", "auth-signin-redirect-param": "next"},
        ask(302, "GET /a", "X-Verdict: 401")),
    one("sign-in-complete", EXTERNAL | {"auth-signin": "https://sso.test/start?rd=$escaped_request_uri"}, ask(302, "GET /a", "X-Verdict: 401")),
    one("challenge-basic", BASIC, ask(200, f"GET {CHALLENGE}"), ask(200, f"GET {CHALLENGE}/a"), path=CHALLENGE),
    one("challenge-external", EXTERNAL, ask(200, f"GET {CHALLENGE}", "X-Verdict: 401"), path=CHALLENGE),
    one("challenge-range", BASIC | OFFICE, ask(403, f"GET {CHALLENGE}"), path=CHALLENGE),
    one("per-second", {"limit-rps": "1"}, burst(9)),
    one("per-minute", {"limit-rpm": "2", "limit-burst-multiplier": "2", "limit-whitelist": ADMINISTRATOR}, burst(9), burst(9, ADMINISTRATOR)),
    one("connections", {"limit-connections": "2", "limit-allowlist": f"{ADMINISTRATOR}/32"}, burst(4), burst(4, ADMINISTRATOR)),
]

ALL = DEFAULTS + REDIRECTS + REWRITES + BACKENDS + BALANCING + CROSS_ORIGIN + ACCESS
