"""Gives nginx and skiff the Ingresses of the scenarios."""

import json
import pathlib

from client import Client
from sandbox import API_PORT, NODE, Sandbox, run

from .applications import ADDRESS, SERVICES
from .directives import Location, server, www_server
from .scenarios import Ingress, Scenario

NGINX = "192.0.2.3"
MODULES = ["ndk_http", "ngx_http_lua", "ngx_http_set_misc", "ngx_http_headers_more_filter"]
PASSWORD_HASH = "{PLAIN}right"
COOKIE_FIELDS = {"name": "name", "path": "path", "domain": "domain", "max-age": "maxage", "expires": "expires", "samesite": "samesite",
                 "secure": "secure"}


def upstream(key: str, ingress: Ingress, sticky: Ingress, host: str) -> dict[str, object]:
    """Returns a backend as the controller describes it to the Lua code, with the affinity of `sticky`."""
    values = ingress.annotations
    found: dict[str, object] = {
        "name": key, "endpoints": [{"address": ADDRESS, "port": str(port)} for port in SERVICES[ingress.service]],
        "trafficShapingPolicy": {
            "weight": int(values.get("canary-weight", 0)), "weightTotal": int(values.get("canary-weight-total", 100)),
            "header": values.get("canary-by-header", ""), "headerValue": values.get("canary-by-header-value", ""),
            "headerPattern": values.get("canary-by-header-pattern", ""), "cookie": values.get("canary-by-cookie", "")}}
    if "upstream-hash-by" in values:
        found["upstreamHashByConfig"] = {"upstream-hash-by": values["upstream-hash-by"]}
    values = sticky.annotations
    if "affinity" in values:
        cookie = {field: values[f"session-cookie-{name}"] for name, field in COOKIE_FIELDS.items() if f"session-cookie-{name}" in values}
        found["sessionAffinityConfig"] = {"name": values["affinity"], "mode": values.get("affinity-mode", ""),
                                          "cookieSessionAffinity": {"name": "INGRESSCOOKIE", "locations": {host: [sticky.path]}, **cookie}}
    return found


def start_nginx(folder: pathlib.Path, checkout: pathlib.Path, scenarios: list[Scenario]) -> None:
    servers, backends = [], list[dict[str, object]]()
    for scenario in scenarios:
        locations: list[Location] = []
        for ingress in scenario.ingresses:
            key, sticky = f"b{len(backends)}", ingress
            if "canary" in ingress.annotations:
                backends[-1]["alternativeBackends"] = [key]
                if ingress.annotations.get("affinity-canary-behavior") != "legacy":
                    sticky = locations[-1].ingress
            else:
                locations.append(Location(key, ingress, folder))
            backends.append(upstream(key, ingress, sticky, scenario.host))
        servers.append(server(scenario, NGINX, locations))
        if "from-to-www-redirect" in scenario.ingresses[0].annotations:
            servers.append(www_server(scenario, NGINX, checkout))
    tls_hosts = [scenario.host for scenario in scenarios if any(ingress.has_tls for ingress in scenario.ingresses)]
    (folder / "state.json").write_text(json.dumps({"backends": backends, "tls_hosts": tls_hosts}))
    (folder / "users").write_text(f"ann:{PASSWORD_HASH}\n")
    modules = "".join(f"load_module /usr/lib/nginx/modules/{name}_module.so;" for name in MODULES)
    paths = "".join(f"{kind}_temp_path {folder}/temp;" for kind in ("client_body", "proxy", "fastcgi", "uwsgi", "scgi"))
    shared = "".join(f"lua_shared_dict {name} 1m;" for name in ("configuration_data", "certificate_servers", "luaconfig"))
    blocks = "\n".join(servers)
    (folder / "nginx.conf").write_text(f"""
        {modules} user root; pid nginx.pid; error_log nginx.log; events {{}}
        http {{
            access_log off; {paths} ssl_certificate front.crt; ssl_certificate_key front.key; server_names_hash_bucket_size 128;
            lua_package_path "{checkout}/rootfs/etc/nginx/lua/?.lua;;"; {shared}
            init_by_lua_file {pathlib.Path(__file__).with_name("start.lua")};
            init_worker_by_lua_block {{ require("lua_ingress").init_worker() require("balancer").init_worker() }}
            upstream balancer {{ server 0.0.0.1; balancer_by_lua_block {{ require("balancer").balance() }} }}
            map $http_upgrade $upgrading {{ default upgrade; "" ""; }}
            map $http_x_request_id $identifier {{ default $http_x_request_id; "" $request_id; }}
            geo $dollar {{ default "$"; }}
            proxy_http_version 1.1; proxy_buffering off; proxy_redirect off; port_in_redirect off;
            proxy_next_upstream error timeout; proxy_next_upstream_tries 3; limit_req_status 503; limit_conn_status 503;
            server {{
                listen {ADDRESS}:{SERVICES["h2c"][0]} http2; listen {ADDRESS}:{SERVICES["h2"][0]} ssl http2;
                add_header X-Protocol "$scheme $server_protocol $host"; return 200;
            }}
            {blocks}
        }}""")
    run("nginx", "-p", folder, "-e", folder / "nginx.log", "-c", folder / "nginx.conf")


def create_objects(sandbox: Sandbox, folder: pathlib.Path, scenarios: list[Scenario]) -> None:
    api = Client(NODE, API_PORT, sandbox.kubeconfig)
    api.call("POST", "/apis/networking.k8s.io/v1/ingressclasses", {
        "metadata": {"name": "nginx", "annotations": {"skiff.dev/defaults": "ingress-nginx"}}, "spec": {"controller": "skiff.dev/ingress"}})

    def pem(name: str) -> dict[str, str]:
        return {f"tls.{kind}": (folder / f"{name}.{kind}").read_text() for kind in ("crt", "key")}

    secrets = {"users": {"auth": f"ann:{PASSWORD_HASH}"}, "user-map": {"ann": PASSWORD_HASH}, "front": pem("front"),
               "trust": pem("client") | {"ca.crt": pem("ca")["tls.crt"]}, "distrust": pem("client") | {"ca.crt": pem("stranger")["tls.crt"]}}
    for name, data in secrets.items():
        kind = "kubernetes.io/tls" if name == "front" else "Opaque"
        api.call("POST", "/api/v1/namespaces/default/secrets", {"metadata": {"name": name}, "type": kind, "stringData": data})
    for name, ports in SERVICES.items():
        api.call("POST", "/api/v1/namespaces/default/services", {"metadata": {"name": f"app-{name}"}, "spec": {"ports": [{"port": 80}]}})
        for port in ports:
            api.call("POST", "/apis/discovery.k8s.io/v1/namespaces/default/endpointslices", {
                "metadata": {"name": f"app-{port}", "labels": {"kubernetes.io/service-name": f"app-{name}"}},
                "addressType": "IPv4", "ports": [{"name": "", "port": port}], "endpoints": [{"addresses": [ADDRESS]}]})
    for scenario in scenarios:
        for number, ingress in enumerate(scenario.ingresses):
            backend = {"service": {"name": f"app-{ingress.service}", "port": {"number": 80}}}
            rule = {"host": scenario.host, "http": {"paths": [{"path": ingress.path, "pathType": ingress.path_type, "backend": backend}]}}
            # Only skiff needs the Ingress to name the other host.
            others = [{"host": f"www.{scenario.host}"}] if "from-to-www-redirect" in ingress.annotations else []
            annotations = {f"nginx.ingress.kubernetes.io/{name}": value for name, value in ingress.annotations.items()}
            api.call("POST", "/apis/networking.k8s.io/v1/namespaces/default/ingresses", {
                "metadata": {"name": f"{scenario.name}-{number}", "annotations": annotations},
                "spec": {"ingressClassName": "nginx", "rules": [rule, *others],
                         "tls": [{"hosts": [scenario.host], "secretName": "front"}] if ingress.has_tls else []}})
