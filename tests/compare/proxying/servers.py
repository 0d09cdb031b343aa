"""Starts nginx and skiff with the same routes. They end with the sandbox."""

from client import Client, wait_for
from sandbox import API_PORT, NODE, Sandbox, run

from .wire import ADMINISTRATOR, BACKEND, STRANGER, TRUSTED_PROXY, Backend, Case, Proxy

NGINX = "192.0.2.2"
# Host, path, annotations, and the same in nginx's words.
ROUTES = [
    ("one.test", "/", {}, ""),
    ("several.test", "/", {}, ""),
    ("several.test", "/api", {}, ""),
    ("guarded.test", "/admin", {"whitelist-source-range": f"{ADMINISTRATOR}/32"}, f"allow {ADMINISTRATOR}; deny all;"),
    ("guarded.test", "/", {}, ""),
    ("limited.test", "/", {"proxy-read-timeout": "1", "proxy-body-size": "1k"}, "proxy_read_timeout 1s; client_max_body_size 1k;"),
]


def start_nginx(sandbox: Sandbox) -> None:
    """Forwards the headers that ingress-nginx does, with room for large ones."""
    folder = sandbox.dir
    run("openssl", "req", "-x509", "-newkey", "ec", "-pkeyopt", "ec_paramgen_curve:P-256", "-nodes", "-subj", "/CN=nginx",
        "-keyout", folder / "tls.key", "-out", folder / "tls.crt")
    hosts = {"_": "return 404;"}
    for host, path, _, directives in ROUTES:
        for location in ["/"] if path == "/" else [f"= {path}", f"{path}/"]:
            hosts[host] = f"{hosts.get(host, '')} location {location} {{ {directives} proxy_pass http://backend; }}"
    servers = "".join(f"server {{ listen {NGINX}:80; listen {NGINX}:443 ssl; server_name {host}; {text} }}" for host, text in hosts.items())
    paths = "".join(f"{kind}_temp_path {folder}/nginx;" for kind in ("client_body", "proxy", "fastcgi", "uwsgi", "scgi"))
    (folder / "nginx.conf").write_text(f"""
        user root; pid {folder}/nginx.pid; error_log {folder}/nginx.log; events {{}}
        http {{
            access_log off; {paths} ssl_certificate tls.crt; ssl_certificate_key tls.key;
            client_max_body_size 0; large_client_header_buffers 4 32k; proxy_buffer_size 32k; proxy_buffers 4 32k;
            upstream backend {{ server {BACKEND[0]}:{BACKEND[1]}; keepalive 4; }}
            map $http_upgrade $upgrading {{ default upgrade; "" ""; }}
            proxy_http_version 1.1; proxy_buffering off; proxy_redirect off;
            proxy_set_header Host $http_host; proxy_set_header Proxy "";
            proxy_set_header Upgrade $http_upgrade; proxy_set_header Connection $upgrading;
            proxy_set_header X-Real-IP $remote_addr; proxy_set_header X-Forwarded-For $remote_addr;
            proxy_set_header X-Forwarded-Host $http_host; proxy_set_header X-Forwarded-Port $server_port;
            proxy_set_header X-Forwarded-Proto $scheme;
            {servers}
        }}""")
    run("nginx", "-e", folder / "nginx.log", "-c", folder / "nginx.conf")


def start_skiff(sandbox: Sandbox) -> None:
    sandbox.up("--ingress-address", NODE, "--ingress-trusted-proxy", f"{TRUSTED_PROXY}/32")
    api = Client(NODE, API_PORT, sandbox.kubeconfig)
    address, port = BACKEND
    api.call("POST", "/api/v1/namespaces/default/services", {"metadata": {"name": "web"}, "spec": {"ports": [{"port": port}]}})
    api.call("POST", "/apis/discovery.k8s.io/v1/namespaces/default/endpointslices", {
        "metadata": {"name": "web", "labels": {"kubernetes.io/service-name": "web"}},
        "addressType": "IPv4", "ports": [{"name": "", "port": port}], "endpoints": [{"addresses": [address]}]})
    for number, (host, path, annotations, _) in enumerate(ROUTES):
        rule = {"path": path, "pathType": "Prefix", "backend": {"service": {"name": "web", "port": {"number": port}}}}
        api.call("POST", "/apis/networking.k8s.io/v1/namespaces/default/ingresses", {
            "metadata": {"name": f"route-{number}",
                         "annotations": {f"nginx.ingress.kubernetes.io/{key}": value for key, value in annotations.items()}},
            "spec": {"ingressClassName": "skiff", "rules": [{"host": host, "http": {"paths": [rule]}}]}})


def start(sandbox: Sandbox) -> tuple[Proxy, Proxy]:
    sandbox.add_addresses([BACKEND[0], NGINX, STRANGER, TRUSTED_PROXY, ADMINISTRATOR])
    backend = Backend()
    start_nginx(sandbox)
    start_skiff(sandbox)
    proxies = Proxy(NGINX, backend), Proxy(NODE, backend)
    wait_for("the routes", lambda: [f"{host} at {proxy.address}" for proxy in proxies for host, *_ in ROUTES
                                    if proxy.send(Case("ready", host=host)).status != "200"], 60, 0.1)
    return proxies
