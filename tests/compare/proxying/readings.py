"""Models of how servers turn a request's target into the path that they route by. They are model-written, and were not run against those servers."""

import re
import urllib.parse
from collections.abc import Callable


def decode(path: str) -> str:
    return urllib.parse.unquote(path, "latin-1")


def decode_unreserved(path: str) -> str:
    return re.sub("%[0-9a-fA-F]{2}", lambda found: text if re.match(r"[\w.~-]", text := decode(found[0]), re.ASCII) else found[0], path)


def decode_dots(path: str) -> str:
    return re.sub("%2[eE]", ".", path)


def drop_parameters(path: str) -> str:
    return re.sub(";[^/]*", "", path)


def drop_authority(path: str) -> str:
    return re.sub("^//+[^/]*", "", path)


def backslashes(path: str) -> str:
    return path.replace("\\", "/")


def end_at_nul(path: str) -> str:
    return path.partition("\0")[0]


def merge(path: str) -> str:
    return re.sub("/+", "/", path)


def resolve(path: str) -> str:
    kept = []
    for segment in path.split("/")[1:]:
        if segment == "..":
            del kept[-1:]
        elif segment != ".":
            kept.append(segment)
    return "/" + "/".join([*kept, ""] if path.endswith(("/.", "/..")) else kept)


SERVERS = {
    "literal": [],
    "WSGI": [decode],
    "Rails": [merge],
    "Werkzeug": [decode, merge],
    "RFC 3986": [decode_unreserved, resolve],
    "nginx": [decode, merge, resolve],
    "nginx without merge_slashes": [decode, resolve],
    "Apache": [decode_unreserved, merge, resolve, decode],
    "Go": [merge, resolve, decode],
    "Tomcat": [drop_parameters, decode, merge, resolve],
    "Tomcat with allowBackslash": [drop_parameters, decode, backslashes, merge, resolve],
    "Spring": [drop_parameters, decode],
    "C strings": [decode, end_at_nul, merge, resolve],
    "WHATWG URL": [backslashes, decode_dots, resolve],
    "WHATWG URL with a base": [backslashes, drop_authority, decode_dots, resolve],
    "Express": [str.lower],
    "IIS": [decode, backslashes, merge, resolve, str.lower],
}


def read(target: str, steps: list[Callable[[str], str]]) -> str:
    path = re.split("[?#]", re.sub(r"^\w+://[^/]*", "", target))[0]
    for step in steps:
        path = step(path)
    return path


def is_under(prefix: str, path: str) -> bool:
    return f"{path}/".startswith(f"{prefix}/")
