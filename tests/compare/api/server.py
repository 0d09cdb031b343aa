"""Sends requests to one API server, and masks what differs between any two servers in its answers.

`control/api/tests/api/recorded.rs` does the same to replay recorded cases.
"""

import base64
import http.client
import json
import pathlib
import re

JSON = "application/json"
PROTOBUF = "application/vnd.kubernetes.protobuf"
# Generated values, as they appear in compact JSON. The generator's own times, addresses and ports do not
# match.
MASKS = [(re.compile(pattern), mask) for pattern, mask in json.loads((pathlib.Path(__file__).parent / "masks.json").read_text())]
# kube-apiserver has controllers of its own, which write the status of these at any time.
RECONCILED = ("APIService", "CustomResourceDefinition", "FlowSchema")


def compact(value):
    return json.dumps(value, separators=(",", ":"))


def masked(text):
    for pattern, mask in MASKS:
        text = pattern.sub(mask, text)
    return text


def settled(body):
    """Removes what depends on timing or chance from an object."""
    meta = body.get("metadata") or {}
    if body.get("kind") in RECONCILED:
        body.pop("status", None)
        meta["managedFields"] = [entry for entry in meta.get("managedFields", []) if entry.get("subresource") != "status"]
    # kube-controller-manager sets this a moment later, and skiff at once.
    if isinstance(body.get("spec"), dict) and "matchConstraints" in body["spec"]:
        body.get("status", {}).pop("observedGeneration", None)
    # The order is by time, in seconds.
    meta.get("managedFields", []).sort(key=lambda entry: [entry.get(key, "") for key in ("operation", "manager", "subresource", "apiVersion")])
    for item in body.get("items") or []:
        settled(item)
    for column in body.get("columnDefinitions") or []:
        del column["description"]
    return body


class Server:
    """A connection. In a request, `$UID` and `$RV` stand for those of the object, and `echo` for the last response's bytes."""

    def __init__(self, side):
        self.connection = http.client.HTTPSConnection(side.host, side.port, context=side.tls, timeout=60)
        self.last, self.audit_id = b"", ""

    def exchange(self, method, path, body=None, headers=None):
        self.connection.request(method, path, body, {"User-Agent": "compare", **(headers or {})})
        response = self.connection.getresponse()
        return response, response.read()

    def identity(self, request):
        """Returns the UID and resourceVersion of the request's object."""
        meta = json.loads(self.exchange("GET", request["path"].split("?")[0])[1]).get("metadata", {})
        return meta.get("uid", ""), meta.get("resourceVersion", "")

    def send(self, request):
        """Returns the answer to a request."""
        headers = {"Content-Type": request.get("type", JSON), "Accept": request.get("accept", JSON)}
        body, identity = compact(request["body"]) if "body" in request else "", None
        if request.get("type") == PROTOBUF:
            body = self.last if request["body"] == "echo" else base64.b64decode(request["body"])
        elif "$UID" in body or "$RV" in body:
            identity = self.identity(request)
            body = body.replace("$UID", identity[0]).replace("$RV", identity[1])
        try:
            response, self.last = self.exchange(request["method"], request["path"], body or None, headers)
        except http.client.RemoteDisconnected:
            # The handler has panicked, as kube-apiserver's does for a few inputs.
            self.connection.close()
            return {"code": 599}
        if response.status == 409 and identity and identity != self.identity(request):
            return self.send(request)
        self.audit_id = response.headers["Audit-Id"]
        answer = {"code": response.status}
        if warnings := response.headers.get_all("Warning"):
            answer["warnings"] = sorted(masked(warning.encode("latin-1").decode()) for warning in warnings)
        if response.headers["Content-Type"] != JSON:
            refusal = {"text": re.sub(rb"[^ -~]+", b" ", self.last).decode()} if response.status >= 300 else {}
            return {**answer, "type": response.headers["Content-Type"], **refusal}
        text = self.last.decode()
        meta = json.loads(text).get("metadata") or {}
        if meta.get("generateName") and meta.get("name") and meta["name"] not in request["path"] + str(body):
            text = text.replace(meta["name"], "$GENERATED")
        return {**answer, "body": settled(json.loads(masked(text)))}
