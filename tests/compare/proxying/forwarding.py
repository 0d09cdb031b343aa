"""A backend must learn the same client, scheme, host and port from whichever header it reads."""

import itertools

from .wire import STRANGER, TRUSTED_PROXY, Case, Proxy

CLAIMS = {"for": [None, "203.0.113.9", "2001:db8::9"], "proto": [None, "http", "https"], "host": [None, "public.test"], "port": [None, "8443"]}


def statements(headers: dict[str, list[str]]) -> list[tuple[str, str, str]]:
    """The header, subject and value of everything that is said about the first hop."""
    first = {name: values[0].split(",")[0] for name, values in headers.items()}
    found = [(f"X-Forwarded-{key.title()}", key, first.get(f"x-forwarded-{key}")) for key in CLAIMS]
    pairs = [pair.split("=", 1) for pair in first.get("forwarded", "").split(";") if pair]
    return [*found, ("X-Real-IP", "for", first.get("x-real-ip")), *(("Forwarded", key, value.strip('"[]')) for key, value in pairs)]


def run(skiff: Proxy) -> int:
    """Returns the number of requests with a wrong header."""
    combinations = list(itertools.product((STRANGER, TRUSTED_PROXY), ("http", "https"), *CLAIMS.values()))
    faults = 0
    for client, scheme, *values in combinations:
        claimed = {key: value for key, value in zip(CLAIMS, values, strict=True) if value}
        fields = tuple(f"X-Forwarded-{key}: {value}" for key, value in claimed.items())
        truth = {"for": client, "proto": scheme, "host": "one.test"}
        if client == TRUSTED_PROXY:
            truth |= claimed
        else:
            fields += ("Forwarded: for=203.0.113.9", "X-Real-IP: 203.0.113.9")
        truth.setdefault("port", "443" if truth["proto"] == "https" else "80")
        outcome = skiff.send(Case("forwarding", fields=fields, client=client, delivery="over TLS" if scheme == "https" else "alone"))
        said = statements(outcome.received[0].headers if outcome.received else {})
        if wrong := [f"{header} says {key}={value}, not {truth.get(key)}" for header, key, value in said if value != truth.get(key)]:
            print(f"FAULT {scheme} from {client} with {claimed}: {'; '.join(wrong)}")
            faults += 1
    print(f"forwarding: {len(combinations)} sent, {faults} with a wrong header")
    return faults
