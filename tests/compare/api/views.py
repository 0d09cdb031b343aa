"""Compares what a webhook and the audit log are shown of each request."""

import base64
import http.server
import json
import ssl
import threading

from compare import until
from server import Server, masked, settled

# The only namespace that the webhooks and the audit policy cover.
NAMESPACE = "views"
AUDITED = ("level", "stage", "verb", "requestURI", "user", "userAgent", "objectRef")


class Webhook(http.server.BaseHTTPRequestHandler):
    """Allows every request, and keeps the first review for each path."""

    protocol_version = "HTTP/1.1"
    disable_nagle_algorithm = True

    def do_POST(self):
        review = json.loads(self.rfile.read(int(self.headers["Content-Length"])))
        request = review.pop("request")
        self.server.reviews.setdefault(self.path.split("?")[0][1:], request)
        body = json.dumps({**review, "response": {"uid": request["uid"], "allowed": True}}).encode()
        self.send_response(200)
        self.send_header("Content-Type", "application/json")
        self.send_header("Content-Length", str(len(body)))
        self.end_headers()
        self.wfile.write(body)

    def log_message(self, *_):
        pass


class ObservedServer(Server):
    """A server whose answers include the reviews and the audit record. `pki` has a certificate for the webhook."""

    def __init__(self, side, pki, audit_log):
        super().__init__(side)
        self.log, self.records = audit_log.open(), ""
        self.webhook = http.server.ThreadingHTTPServer(("127.0.0.1", 0), Webhook)
        self.webhook.reviews = {}
        tls = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
        tls.load_cert_chain(pki / "server.crt", pki / "server.key")
        self.webhook.socket = tls.wrap_socket(self.webhook.socket, server_side=True)
        threading.Thread(target=self.webhook.serve_forever, daemon=True).start()
        for kind in ("mutating", "validating"):
            hook = {
                "name": "views.example.com", "sideEffects": "None", "admissionReviewVersions": ["v1"],
                "clientConfig": {"url": f"https://127.0.0.1:{self.webhook.server_port}/{kind}", "caBundle": base64.b64encode((pki / "ca.crt").read_bytes()).decode()},
                "namespaceSelector": {"matchLabels": {"kubernetes.io/metadata.name": NAMESPACE}},
                "rules": [{"apiGroups": ["*"], "apiVersions": ["*"], "operations": ["*"], "resources": ["*/*"], "scope": "Namespaced"}],
            }
            path = f"/apis/admissionregistration.k8s.io/v1/{kind}webhookconfigurations"
            side.request("DELETE", f"{path}/views")
            side.request("POST", path, {"metadata": {"name": "views"}, "webhooks": [hook]})
        probe = {"method": "POST", "path": f"/api/v1/namespaces/{NAMESPACE}/configmaps?dryRun=All", "body": {"metadata": {"name": "a"}}}
        until(lambda: {"mutating", "validating"} <= set(self.send(probe)["views"]), "the webhooks")

    def record(self):
        """Returns the audit record of the last request, which may be written after the response."""
        def found():
            self.records += self.log.read()
            return [line for line in self.records.split("\n")[:-1] if self.audit_id in line]
        until(found, "an audit record")
        record, self.records = json.loads(found()[0]), ""
        status = {field: record["responseStatus"].get(field) for field in ("code", "reason")}
        bodies = {field: field in record for field in ("requestObject", "responseObject") if status["code"] < 300}
        return {**{field: record.get(field) for field in AUDITED}, **status, **bodies}

    def send(self, request):
        self.webhook.reviews.clear()
        answer = super().send(request)
        if answer["code"] == 599:
            return answer
        views = json.loads(masked(json.dumps({**self.webhook.reviews, "audit": self.record()}, separators=(",", ":"))))
        for view in views.values():
            for field in ("object", "oldObject"):
                settled(view.get(field) or {})
        return {**answer, "views": views}
