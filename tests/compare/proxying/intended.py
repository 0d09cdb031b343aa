"""The intended differences from nginx, with their reasons."""

import dataclasses
import re
import urllib.parse

from . import readings
from .wire import Case


@dataclasses.dataclass
class Difference:
    case: Case
    aspect: str
    nginx: object
    skiff: object


HOP_BY_HOP = "Headers for one hop are not forwarded (RFC 9110, section 7.6.1)."
H2C = "An upgrade to h2c is ignored, because requests inside it would bypass the routes."
VALID_NAME = "Every valid header name is forwarded. nginx drops those with a dot or an underscore."
ANY_METHOD = "The backend decides which methods it takes."
REFRAMED = "Redundant framing is resolved as RFC 9112, section 6.3 permits, and the backend sees only one."
MALFORMED = "A response with a malformed header is not passed on, because clients could read it in different ways."
# By case and aspect: skiff's result, and the reason.
LISTED = {
    ("an underscore in a name", "request x_token"): (["a"], VALID_NAME),
    ("a dot in a name", "request x.token"): (["a"], VALID_NAME),
    ("a header named by Connection", "request x-hop"): (None, HOP_BY_HOP),
    ("headers for a forward proxy", "request proxy-connection"): (None, HOP_BY_HOP),
    ("headers for a forward proxy", "request proxy-authorization"): (None, HOP_BY_HOP),
    ("an upgrade to h2c", "request upgrade"): (None, H2C),
    ("an upgrade to h2c", "request http2-settings"): (None, H2C),
    ("trailers accepted", "request te"): (["trailers"], "TE: trailers is forwarded, because gRPC needs it."),
    ("a forged prefix", "request x-forwarded-prefix"): (None, "Only a trusted proxy may send X-Forwarded-* headers."),
    ("the method TRACE", "verdict"): ("200 forwarded", ANY_METHOD),
    ("the method get", "verdict"): ("200 forwarded", ANY_METHOD),
    ("a fragment", "target"): ("/a", "A fragment is no part of a target, and is dropped."),
    ("a control character in a value", "verdict"): ("400 refused", "A header value may not hold control characters (RFC 9110, section 5.5)."),
    ("the same length twice", "verdict"): ("200 forwarded", REFRAMED),
    ("a length and chunks", "verdict"): ("200 forwarded", REFRAMED),
    ("two response lengths", "verdict"): ("502 forwarded", "A response with different lengths is invalid (RFC 9112, section 6.3)."),
    ("150 request headers", "verdict"): ("431 refused", "A request may have 100 header fields, the HTTP library's default."),
    ("a response line without a colon", "verdict"): ("502 forwarded", MALFORMED),
    ("a control character in a response", "verdict"): ("502 forwarded", MALFORMED),
    ("a header for nginx", "response x-accel-buffering"): (["no"], "X-Accel-* headers mean nothing to skiff."),
}


def escaped(target: str) -> str:
    """Percent-encodes what the HTTP library refuses. A target has one character for each byte."""
    text = target.encode("latin-1").decode(errors="surrogateescape")
    text = re.sub('["<>`\udc80-\udcff]', lambda found: urllib.parse.quote(found[0], errors="surrogateescape"), text)
    return text.encode().decode("latin-1")


def is_ambiguous(case: Case) -> bool:
    path = case.target.partition("?")[0]
    has_parent = ".." in re.split(r"[/\\;]", readings.decode(path))
    routes = {readings.is_under("/api", readings.read(path, steps)) for steps in readings.SERVERS.values()}
    return case.host == "several.test" and (has_parent or len(routes) > 1)


def is_equivalent(first: str, second: str) -> bool:
    def normalized(target):
        path, *query = escaped(target).partition("?")
        return readings.read(path, [readings.decode_unreserved, readings.merge, readings.resolve]), query

    return normalized(first) == normalized(second)


def leaves_the_root(target: str) -> bool:
    return not readings.read(f"/root{target}", readings.SERVERS["nginx"]).startswith("/root/")


def reason(difference: Difference) -> str | None:
    case, aspect, nginx, skiff = difference.case, difference.aspect, difference.nginx, difference.skiff
    if (listed := LISTED.get((case.name, aspect))) and listed[0] == skiff:
        return listed[1]
    if aspect in ("request forwarded", "request cdn-loop") and nginx is None:
        return "skiff adds Forwarded (RFC 7239) and CDN-Loop (RFC 8586)."
    if aspect == "target" and escaped(nginx) == escaped(skiff):
        return 'A raw ", <, >, backtick or byte outside UTF-8, which the HTTP library refuses, arrives percent-encoded.'
    if skiff == "400 refused" and case.delivery in ("pipelined", "after chunks") and escaped(case.target) != case.target:
        return 'A raw ", <, > or backtick gets 400 when pipelined or after a chunked request, where only the HTTP library knows the framing.'
    if is_ambiguous(case) and (skiff == "400 refused" or aspect == "target" and is_equivalent(nginx, skiff)):
        return "On a host with several routes, a path with `..`, or whose readings select different routes, is normalized or gets 400."
    if nginx == "400 refused" and skiff == f"{case.response[9:12]} forwarded" and leaves_the_root(case.target):
        return "A `..` above the root is no error (RFC 3986, section 5.2.4)."
    return None
