"""The nginx directives that ingress-nginx 1.15 generates for an Ingress, as far as they change a request or a response.

The sources are its nginx.tmpl, template.go, location.go and annotation parsers. Only values that the scenarios use are handled.
"""

import pathlib
import re
import urllib.parse

from .scenarios import Ingress, Scenario

CHALLENGES = "/.well-known/acme-challenge"
CORS_DEFAULTS = {"allow-methods": "GET, PUT, POST, DELETE, PATCH, OPTIONS", "max-age": "1728000", "allow-credentials": "true",
                 "allow-headers": "DNT,Keep-Alive,User-Agent,X-Requested-With,If-Modified-Since,Cache-Control,Content-Type,Range,Authorization",
                 "expose-headers": ""}
FORWARDED = {"Upgrade": "$http_upgrade", "Connection": "$upgrading", "X-Request-ID": "$identifier", "X-Real-IP": "$remote_addr",
             "X-Forwarded-For": "$remote_addr", "X-Forwarded-Host": "$best_http_host", "X-Forwarded-Port": "$pass_port",
             "X-Forwarded-Proto": "$pass_access_scheme", "X-Forwarded-Scheme": "$pass_access_scheme", "X-Scheme": "$pass_access_scheme",
             "X-Original-Forwarded-For": "$http_x_forwarded_for", "X-Original-Forwarded-Host": "$http_x_forwarded_host", "Proxy": ""}


def items(text: str) -> list[str]:
    return [item.strip() for item in text.split(",") if item.strip()]


def set_headers(module: str, headers: dict[str, str]) -> str:
    return "".join(f'{module}_set_header {name} "{value}";' for name, value in headers.items())


class Location:
    """One path of an Ingress. `key` names its upstream, and whatever else it needs outside its block."""

    def __init__(self, key: str, ingress: Ingress, folder: pathlib.Path) -> None:
        self.key, self.ingress, self.folder, self.values = key, ingress, folder, ingress.annotations
        self.is_rewritten = self.values.get("rewrite-target", ingress.path) != ingress.path
        self.needs_regex = self.is_rewritten or self.values.get("use-regex") == "true"
        protocol = self.values.get("backend-protocol", "HTTPS" if "ssl-passthrough" in self.values else "HTTP").lower()
        self.module, self.scheme = "grpc" if protocol.startswith("grpc") else "proxy", protocol
        # The directives for the blocks `http` and `server`.
        self.in_http: list[str] = []
        self.in_server: list[str] = []
        self.headers = {"Host": self.values.get("upstream-vhost", "$best_http_host")} | FORWARDED
        parts = [self.variables(), self.ranges(), self.cors()]
        if not ingress.path.startswith(CHALLENGES):
            parts += [self.external_auth(), self.basic_auth()]
        self.body = "\n".join([*parts, self.limits(), self.redirect(), self.backend_tls(), self.forwarding()])

    def matches(self, *, is_regex_host: bool) -> list[tuple[str, str]]:
        """Returns the path and the condition of each block."""
        path, path_type = self.ingress.path, self.ingress.path_type
        paths = [(path, path_type == "Exact")]
        if path_type == "Prefix" and path != "/" and not self.needs_regex:
            paths = [(f"{path.removesuffix('/')}/", False), (path, True)]
        return [(text, f'~* "^{text}"' if is_regex_host else f'{"= " * is_exact}"{text}"') for text, is_exact in paths]

    def variables(self) -> str:
        """The inputs of ingress-nginx's Lua code."""
        if root := self.values.get("app-root"):
            self.in_server.append(f"if ($uri = /) {{ return 302 $scheme://$http_host{root}; }}")
        values = {"location_path": self.ingress.path.replace("$", "${dollar}"), "proxy_upstream_name": self.key, "proxy_host": self.key,
                  "proxy_alternative_upstream_name": "", "ssl_redirect": self.values.get("ssl-redirect", "true"),
                  "force_ssl_redirect": self.values.get("force-ssl-redirect", "false"),
                  "force_no_ssl_redirect": str(self.ingress.path.startswith(CHALLENGES)).lower(), "preserve_trailing_slash": "false",
                  "use_port_in_redirects": "false", "pass_access_scheme": "$scheme", "pass_server_port": "$server_port",
                  "pass_port": "$server_port", "best_http_host": "$http_host"}
        return "".join(f'set ${name} "{value}";' for name, value in values.items()) + """
            rewrite_by_lua_block { require("lua_ingress").rewrite() require("balancer").rewrite() }
            header_filter_by_lua_block { require("lua_ingress").header() }"""

    def ranges(self) -> str:
        allowed = items(self.values.get("allowlist-source-range", self.values.get("whitelist-source-range", "")))
        rules = [f"deny {one};" for one in items(self.values.get("denylist-source-range", ""))] + [f"allow {one};" for one in allowed]
        return "".join(rules) + "deny all;" * bool(allowed) + f"satisfy {self.values.get('satisfy', 'all')};"

    def cors(self) -> str:
        if self.values.get("enable-cors") != "true":
            return ""
        origins = items(self.values.get("cors-allow-origin", "*"))
        pattern = "|".join(re.escape(origin).replace(r"\*", "[A-Za-z0-9-]+") for origin in origins)
        is_any = "*" in origins
        granted = {name: self.values.get(f"cors-{name}", default) for name, default in CORS_DEFAULTS.items()}
        granted["allow-origin"] = "*" if is_any else "$http_origin"
        grants = "".join(f"more_set_headers 'Access-Control-{name}: {value}';" for name, value in granted.items() if value not in ("", "false"))
        return ('set $kind "";' + ("set $kind allowed;" if is_any else f'if ($http_origin ~* "({pattern})$") {{ set $kind allowed; }}')
                + 'if ($request_method = OPTIONS) { set $kind "${kind}-options"; }'
                + f"if ($kind = allowed) {{ {grants} }} if ($kind = allowed-options) {{ {grants} return 204; }}")

    def external_auth(self) -> str:
        if not (url := self.values.get("auth-url")):
            return ""
        headers = {"Host": urllib.parse.urlsplit(url).hostname or "", "Content-Length": "", "X-Forwarded-Proto": "",
                   "X-Request-ID": "$identifier", "X-Original-URL": "$scheme://$http_host$request_uri", "X-Original-Method": "$request_method",
                   "X-Sent-From": "nginx-ingress-controller", "X-Real-IP": "$remote_addr", "X-Forwarded-For": "$remote_addr",
                   "X-Auth-Request-Redirect": self.values.get("auth-request-redirect", "$request_uri")}
        method = ""
        if "auth-method" in self.values:
            method = f"proxy_method {self.values['auth-method']};"
            headers |= {"X-Original-URI": "$request_uri", "X-Scheme": "$pass_access_scheme"}
        self.in_server.append(f"""location = /_auth-{self.key} {{ internal; proxy_pass_request_body off; {method}
            {set_headers("proxy", headers)} set $server "{url}"; proxy_pass $server; }}""")
        always = "always" if self.values.get("auth-always-set-cookie") == "true" else ""
        text = f"auth_request /_auth-{self.key}; auth_request_set $cookies $upstream_http_set_cookie; add_header Set-Cookie $cookies {always};"
        for number, name in enumerate(items(self.values.get("auth-response-headers", ""))):
            text += f"auth_request_set $granted{number} $upstream_http_{name.lower().replace('-', '_')};"
            self.headers[name] = f"$granted{number}"
        if page := self.values.get("auth-signin"):
            parameter, query = self.values.get("auth-signin-redirect-param", "rd"), urllib.parse.parse_qs(page.partition("?")[2])
            if parameter not in query:
                page += f"{'&' if query else '?'}{parameter}=$pass_access_scheme://$http_host$escaped_request_uri"
            self.in_server.append(f"location @sign-in-{self.key} {{ add_header Set-Cookie $cookies; {self.cors()} return 302 {page}; }}")
            text += f"set_escape_uri $escaped_request_uri $request_uri; error_page 401 = @sign-in-{self.key};"
        return text

    def basic_auth(self) -> str:
        if "auth-type" not in self.values:
            return ""
        self.headers["Authorization"] = ""
        # The controller writes the same file for both types of Secret.
        return f'auth_basic "{self.values.get("auth-realm", "")}"; auth_basic_user_file {self.folder}/users;'

    def limits(self) -> str:
        text, client = "", f"$limited_{self.key}"
        for name, unit in (("limit-rps", "s"), ("limit-rpm", "m")):
            if rate := int(self.values.get(name, 0)):
                self.in_http.append(f"limit_req_zone {client} zone={self.key}{unit}:1m rate={rate}r/{unit};")
                text += f"limit_req zone={self.key}{unit} burst={rate * int(self.values.get('limit-burst-multiplier', 5))} nodelay;"
        if count := self.values.get("limit-connections"):
            self.in_http.append(f"limit_conn_zone {client} zone={self.key}:1m;")
            text += f"limit_conn {self.key} {count};"
        if text:
            exempt = "".join(f"{one} 1;" for one in items(self.values.get("limit-allowlist", self.values.get("limit-whitelist", ""))))
            self.in_http.append(f'geo $exempt_{self.key} {{ default 0; {exempt} }} map $exempt_{self.key} {client} {{ 0 $binary_remote_addr; 1 ""; }}')
        return text

    def redirect(self) -> str:
        for name, default, last in (("temporal-redirect", 302, 307), ("permanent-redirect", 301, 308)):
            if url := self.values.get(name):
                code = int(self.values.get(f"{name}-code", 0))
                return f"return {code if 300 <= code <= last else default} {url};"
        return ""

    def backend_tls(self) -> str:
        """Without the Secret, the other proxy-ssl annotations are not read."""
        if not (secret := self.values.get("proxy-ssl-secret")):
            return ""
        authority = {"default/trust": "ca", "default/distrust": "stranger"}[secret]
        name = f"proxy_ssl_name {self.values['proxy-ssl-name']};" if "proxy-ssl-name" in self.values else ""
        return f"""proxy_ssl_trusted_certificate {self.folder}/{authority}.crt; proxy_ssl_protocols TLSv1.2; {name}
            proxy_ssl_verify {self.values.get("proxy-ssl-verify", "off")}; proxy_ssl_server_name {self.values.get("proxy-ssl-server-name", "off")};
            proxy_ssl_certificate {self.folder}/client.crt; proxy_ssl_certificate_key {self.folder}/client.key;"""

    def forwarding(self) -> str:
        text = f"client_max_body_size {self.values.get('proxy-body-size', '1m')};"
        text += f"proxy_request_buffering {self.values.get('proxy-request-buffering', 'on')};"
        if size := self.values.get("proxy-buffer-size"):
            text += f"proxy_buffer_size {size}; proxy_buffers 4 {size};"
        for stage, default in (("connect", 5), ("send", 60), ("read", 60)):
            text += f"{self.module}_{stage}_timeout {self.values.get(f'proxy-{stage}-timeout', default)}s;"
        if "proxy-redirect-from" in self.values:
            text += f"proxy_redirect {self.values['proxy-redirect-from']} {self.values['proxy-redirect-to']};"
        if self.is_rewritten:
            text += f'rewrite "(?i){self.ingress.path}" {self.values["rewrite-target"]} break;'
            if prefix := self.values.get("x-forwarded-prefix"):
                self.headers["X-Forwarded-Prefix"] = prefix
        return f"{text} {set_headers(self.module, self.headers)} {self.module}_pass {self.scheme}://balancer;"


def server(scenario: Scenario, address: str, locations: list[Location]) -> str:
    is_regex_host = any(location.needs_regex for location in locations)
    blocks = [(path, f"location {condition} {{ {location.body} }}") for location in locations
              for path, condition in location.matches(is_regex_host=is_regex_host)]
    if all(path != "/" for path, _ in blocks):
        blocks.append(("/", "location / { return 404; }"))
    blocks.sort(key=lambda block: -len(block[0]))
    return "\n".join([*(text for location in locations for text in location.in_http),
                      f"server {{ listen {address}:80; listen {address}:443 ssl; server_name {scenario.host};",
                      *(text for location in locations for text in location.in_server), *(text for _, text in blocks), "}"])


def www_server(scenario: Scenario, address: str, checkout: pathlib.Path) -> str:
    return f"""server {{ listen {address}:80; server_name www.{scenario.host};
        set_by_lua_file $other {checkout}/rootfs/etc/nginx/lua/nginx/ngx_srv_redirect.lua {scenario.host}; return 308 $other; }}"""
