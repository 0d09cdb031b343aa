"""Requests and responses that real clients and servers send: each oddity alone, and random combinations."""

import random
from collections.abc import Iterator

from .wire import CLOSE, DELIVERIES, OK, PAUSE, Case

SEGMENTS = [
    "api", "v1", "index.html", "", ".", "..", "...", ".well-known", "a..b", "%2e%2e", "https://img.example", "a%7Eb", "~user", "%61pi",
    "group%2Fproject", "@scope%2fname", "a%2F..%2Fb", "a%20b", "a+b", "100%25", "%252F", "caf%C3%A9", "caf%E9", "caf\xc3\xa9", "%0A",
    "cart;jsessionid=1A", "sha256:ab", "Items('a')", "$metadata", "a,b=c&d", "*", "[id]", "{id}", "a|b", "a^b", "a\\b", "%5C", "a`b",
    '"a"', "<logs-{now}>", "%3F%23",
]
QUERIES = [
    "", "a=1", "a", "=", "a=1;b=2", "a[]=1", "q=a+b%20c", "next=https://a.test//b/../c?d=e", 'query=up{job="x"}', "q=a<b>c", "q=`a`",
    "q='a'", "q=a|b^c", "q=a\\b", "q=100%", "q=%zz", "q=%u00e9", "q=%00", "q=caf\xc3\xa9", "sig=a%2Fb%2b%3D", f"state={'x' * 3000}",
]
METHODS = ["GET", "HEAD", "POST", "PUT", "PATCH", "DELETE", "OPTIONS", "PROPFIND", "MKCOL", "PURGE", "QUERY", "VERSION-CONTROL"]
FIELDS = [
    "Accept: */*;q=0.8", "Accept-Encoding: gzip, br", "X-Empty:", "x-lower: a", "X-Tight:a", "X-Padded:   a  b  ", "X-Tab: a\tb",
    "X-Name: caf\xc3\xa9", "X-Latin: caf\xe9", 'If-None-Match: W/"a", "b"', 'Referer: http://a.test/?q="<a>"`', "Range: bytes=0-1,5-",
    "Cookie: a=1\r\nCookie: b=2", "X-Twice: b\r\nX-Twice: a", f"Authorization: Negotiate {'A' * 12000}", "Via: 1.1 cache",
    "Connection: keep-alive\r\nKeep-Alive: timeout=5", "X-Forwarded-For: 203.0.113.9", "X-Forwarded-Proto: https", "X-Real-IP: 203.0.113.9",
    "Proxy: http://a.test", "Origin: null", "X-HTTP-Method-Override: DELETE", "Max-Forwards: 0",
]
CHUNKED = "Transfer-Encoding: chunked"


def sized(body: str, *fields: str) -> dict:
    return {"fields": (f"Content-Length: {len(body)}", *fields), "body": body}


def chunked(*chunks: str, extension: str = "", trailer: str = "") -> str:
    return "".join(f"{len(chunk):X}{extension}\r\n{chunk}\r\n" for chunk in chunks) + f"0\r\n{trailer}\r\n"


def response(*fields: str, status: str = "200 OK", body: str = "ok") -> str:
    is_framed = status[:3] in ("101", "204", "304") or any(field.startswith(("Content-Length", "Transfer-Enc")) for field in fields)
    return "\r\n".join([f"HTTP/1.1 {status}", *fields, *([] if is_framed else [f"Content-Length: {len(body)}"]), "", body])


LIKE_A_REQUEST = '\r\n\r\nGET /?q="<a>" HTTP/1.1\r\nHost: one.test\r\n\r\n'
BODIES = [
    sized(""), sized('{"a": "<b>"}'), sized(LIKE_A_REQUEST), sized("".join(map(chr, range(256))) * 300), sized("a", "Expect: 100-continue"),
    {"fields": (CHUNKED,), "body": chunked()},
    {"fields": (CHUNKED,), "body": chunked("a", LIKE_A_REQUEST, "b" * 20000)},
    {"fields": ("transfer-encoding: Chunked",), "body": chunked("abc", extension=';signature="1"')},
    {"fields": (CHUNKED,), "body": chunked("abc", trailer="X-Checksum: 1\r\n")},
]
RESPONSES = [
    *(response(status=status) for status in ("201 Created", "207 Multi-Status", "404 Not Found", "499 ", "200", "200 Tr\xe8s bien", "999 No")),
    response(status="204 No Content", body=""), response('ETag: "a"', status="304 Not Modified", body=""),
    response("Location: //a.test/b/../c d", status="302 Found"), response("Retry-After: 1", status="503 Busy"),
    response("WWW-Authenticate: Negotiate", 'WWW-Authenticate: Basic realm="a"', status="401 Unauthorized"),
    response("Content-Range: bytes 0-1/9", status="206 Partial Content"),
    response("Set-Cookie: b=1; Expires=Wed, 21 Oct 2099 07:28:00 GMT", "Set-Cookie: a=2"),
    response('Content-Disposition: attachment; filename="caf\xe9"', "X-Empty:", "X_Under: a"),
    response(f"Content-Security-Policy: {'a' * 20000}"), response("Content-Encoding: gzip", body="\x1f\x8b"), response(body="a" * 200000),
    response(CHUNKED, body=chunked("a", "b", extension=";a=b")), response(CHUNKED, body=chunked("a", trailer="X-Checksum: 1\r\n")),
    response("Connection: close") + CLOSE, "HTTP/1.0 200 OK\r\n\r\nuntil the end" + CLOSE,
]
ODD_TARGETS = {
    "Latin-1 in the path": "/caf\xe9", "Latin-1 in the query": "/?q=caf\xe9", "a bare percent sign": "/100%", "a bad escape": "/%zz",
    "an escaped NUL": "/a%00", "a space": "/a b", "a fragment": "/a#b", "above the root": "/../a", "a relative path": "a/b",
    "an absolute target": "http://one.test/a//b?c", "an absolute target without a path": "http://one.test",
    "a long target": "/" + "a" * 16000, "many quotes": "/?q=" + '"' * 7000,
}
ODD_FIELDS = {
    "an underscore in a name": "X_Token: a", "a dot in a name": "X.Token: a", "a folded header": "X-Long: a\r\n b",
    "a space before the colon": "X-A : b", "a control character in a value": "Cookie: a=\x01", "two hosts": "Host: several.test",
    "150 request headers": "\r\n".join(f"X-{number}: a" for number in range(150)), "a large cookie": f"Cookie: a={'b' * 30000}",
    "a header named by Connection": "Connection: X-Hop\r\nX-Hop: a", "trailers accepted": "TE: trailers",
    "headers for a forward proxy": "Proxy-Connection: keep-alive\r\nProxy-Authorization: Basic YTpi",
    "an upgrade to h2c": "Connection: Upgrade, HTTP2-Settings\r\nUpgrade: h2c\r\nHTTP2-Settings: AAMAAABk",
    "a declined upgrade": "Connection: keep-alive, Upgrade\r\nUpgrade: websocket", "a forged prefix": "X-Forwarded-Prefix: /a",
}
ODD_BODIES = {
    "no length": {}, "a large body": sized("a" * 3000000), "the same length twice": sized("a", "Content-Length: 1"),
    "two lengths": sized("ab", "Content-Length: 1"), "a length and chunks": sized(chunked("a"), CHUNKED),
    "a signed length": {"fields": ("Content-Length: +1",), "body": "a"}, "a padded length": {"fields": ("Content-Length: 001",), "body": "a"},
    "a bad chunk": {"fields": (CHUNKED,), "body": "x\r\n"},
    "a transfer coding": {"fields": ("Transfer-Encoding: gzip, chunked",), "body": chunked("a")},
}
ODD_RESPONSES = {
    "150 response headers": response(*(f"Set-Cookie: c{number}=a" for number in range(150))),
    "900 response headers": response(*(f"X-{number}: a" for number in range(900))),
    "bare newlines in a response": OK.replace("\r", ""),
    "a folded response header": response("X-Long: a", " b"),
    "a space before a response's colon": response("X-A : b"),
    "a response line without a colon": response("Stray"),
    "a control character in a response": response("X-A: \x01"),
    "two response lengths": response("Content-Length: 2", "Content-Length: 3") + CLOSE,
    "a response with a length and chunks": response("Content-Length: 1", CHUNKED, body=chunked("ok")),
    "204 with a length": response("Content-Length: 0", status="204 No Content", body=""),
    "304 with a length": response("Content-Length: 9", status="304 Not Modified", body=""),
    "early hints": f"HTTP/1.1 103 Early Hints\r\nLink: </a>\r\n\r\n{OK}{CLOSE}",
    "an unasked 100": f"HTTP/1.1 100 Continue\r\n\r\n{OK}{CLOSE}",
    "a short body": response("Content-Length: 9") + PAUSE + CLOSE,
    "no last chunk": response(CHUNKED, body="1\r\na\r\n") + PAUSE + CLOSE,
    "no response": CLOSE,
    "a header for nginx": response("X-Accel-Buffering: no"),
}


def listed() -> Iterator[Case]:
    for host in ("one.test", "several.test"):
        yield from (Case("a segment", f"/a/{segment}/b", host=host) for segment in SEGMENTS)
        yield from (Case("a query", f"/api?{query}", host=host) for query in QUERIES)
        yield from (Case(name, target.replace("one.test", host), host=host) for name, target in ODD_TARGETS.items())
    yield from (Case(f"the method {method}", method=method) for method in [*METHODS, "TRACE", "get"])
    yield from (Case(f"the host {host}", host=host) for host in ("ONE.test", "one.test.", "one.test:80", "one.test:", "[::1]", "a_b", "", None))
    yield from (Case(field[:20], fields=(field,)) for field in FIELDS)
    yield from (Case(name, fields=(field,)) for name, field in ODD_FIELDS.items())
    yield from (Case(f"body {number}", method=method, **body) for number, body in enumerate(BODIES) for method in ("POST", "GET"))
    # The proxy's reads end somewhere in such a body, and what follows is not a target to escape.
    yield from (Case("request lines in a body", method="POST", delivery=delivery, **sized("GET /<a>" * 30000)) for delivery in DELIVERIES)
    yield from (Case(name, method="POST", **body) for name, body in ODD_BODIES.items())
    for version in ("HTTP/1.1", "HTTP/1.0"):
        yield from (Case(f"response {number}", response=text, version=version) for number, text in enumerate(RESPONSES))
    yield from (Case(name, response=text) for name, text in ODD_RESPONSES.items())
    yield Case("bare newlines", '/?q="a"', newline="\n")
    yield Case("a leading newline", '/?q="a"', "\r\nGET")
    yield Case("OPTIONS for the server", "*", "OPTIONS")
    yield Case("HTTP/1.0 without a host", host=None, version="HTTP/1.0")
    upgrade = ("Connection: Upgrade", "Upgrade: websocket")
    yield Case("an upgrade", '/?q="a"', fields=upgrade, response=response(*upgrade, status="101 Switching Protocols", body="") + CLOSE)
    for size in (1024, 1025):
        yield Case(f"{size} bytes", method="POST", host="limited.test", **sized("a" * size))
        yield Case(f"{size} bytes in chunks", method="POST", host="limited.test", fields=(CHUNKED,), body=chunked("a" * size))
    yield Case("a response within the timeout", host="limited.test", response=PAUSE + OK)
    yield Case("a response after the timeout", host="limited.test", response=PAUSE * 6 + OK)
    yield Case("a stream that outlasts the timeout", host="limited.test", response=response("Content-Length: 5", body=PAUSE.join("abcde")))
    yield Case("a stream that stalls", host="limited.test", response=response("Content-Length: 2", body=f"a{PAUSE * 6}b"))


def generated(dice: random.Random, number: int) -> Case:
    target = "/" + "/".join(dice.choices(SEGMENTS, k=dice.randint(1, 4)))
    if dice.random() < 0.5:
        target += "?" + "&".join(dice.sample(QUERIES, dice.randint(1, 3)))
    method = dice.choice(["GET", dice.choice(METHODS)])
    case = Case(f"generated {number}", target, method, dice.choice(["one.test", "several.test"]), response=dice.choice(RESPONSES),
                delivery=dice.choice(DELIVERIES), **({} if method in ("GET", "HEAD") else dice.choice(BODIES)))
    case.fields += tuple(dice.sample(FIELDS, dice.randint(0, 4)))
    return case
