"""Steps that wait for a status. Every condition that they read must be of the object's current generation."""

from case import Case, Failure, equal, items, name_of, qualified, require

ACCEPTED = "Accepted=True; ResolvedRefs=True"
PROGRAMMED = "Accepted=True; Programmed=True"
SERVING = f"{ACCEPTED}; Programmed=True"


def check_condition(conditions: list[dict], name: str, wanted: str) -> None:
    found = [one for one in conditions if one["type"] == name]
    equal(f"the number of {name} conditions", len(found), 1)
    actual = f"{found[0]['status']}/{found[0]['reason']}"
    require(wanted in ("any", found[0]["status"], actual), f"{name} is {actual} ({found[0]['message']}), not {wanted}")


def check(case: Case, one: dict, entry: dict, expected: str) -> None:
    """Checks an object's status, or the entry of a listener or parent in it."""
    conditions, generation = entry.get("conditions", []), one["metadata"]["generation"]
    require(conditions, "it has no conditions")
    for item in items(expected):
        key, _, value = item.partition("=")
        if key[0].isupper():
            check_condition(conditions, key, value)
        elif key == "kinds":
            kinds = {kind["kind"] for kind in entry.get("supportedKinds") or []}
            require(not kinds if value == "none" else kinds >= set(value.split(",")), f"supportedKinds is {sorted(kinds)}, not {value}")
        elif key == "attachedRoutes":
            equal(key, sum(listener.get(key, 0) for listener in entry.get("listeners", [entry])), int(value))
        elif key == "attachedListenerSets":
            equal(key, entry.get(key, 0), int(value))
        elif key == "address":
            addresses = [address["value"] for address in entry.get("addresses", [])]
            require(addresses if value == "any" else addresses == [value], f"the addresses are {addresses}, not {value}")
        elif key == "generation rose":
            require(generation > case.original(one["kind"], name_of(one))["metadata"]["generation"], "the generation did not rise")
        elif key != "current":
            raise Failure(f"unknown expectation {item!r}")
    for condition in conditions:
        equal(f"observedGeneration of {condition['type']}", condition.get("observedGeneration"), generation)


def has(case: Case, kind: str, name: str, expected: str) -> dict:
    def attempt():
        one = case.get(kind, name)
        check(case, one, one["status"], expected)
        return one

    return case.eventually(f"{kind} {name}", attempt)


def listeners(case: Case, kind: str, name: str, expected: dict[str, str] | list[str] | str) -> None:
    """Checks all listeners: by name, in the order of the spec, or all alike. The status may list no others."""
    if not isinstance(expected, dict):
        names = [listener["name"] for listener in case.get(kind, name)["spec"]["listeners"]]
        expected = dict.fromkeys(names, expected) if isinstance(expected, str) else dict(zip(names, expected, strict=True))

    def attempt():
        one = case.get(kind, name)
        entries = one["status"].get("listeners", [])
        equal("the list of listeners", sorted(entry["name"] for entry in entries), sorted(expected))
        for entry in entries:
            try:
                check(case, one, entry, expected[entry["name"]])
            except Failure as failure:
                raise Failure(f"listener {entry['name']}: {failure}") from failure

    case.eventually(f"{kind} {name}", attempt)


def target(one: dict, reference: dict) -> tuple[str, str]:
    return reference.get("kind", "Gateway"), f"{reference.get('namespace', one['metadata']['namespace'])}/{reference['name']}"


def check_entries(case: Case, one: dict, role: str, parent: str, expected: str) -> None:
    entries = [entry for entry in one["status"].get(f"{role}s") or [] if target(one, entry[f"{role}Ref"])[1] == qualified(parent)]
    require(entries, f"status.{role}s has no entry for it")
    for entry in entries:
        equal("controllerName", entry["controllerName"], case.suite.controller)
        check(case, one, entry, expected)


def route(case: Case, name: str, expected: str, parent: str | None = None) -> None:
    """Checks a route's entries for one parent or for all. The status may name no parents but those of the spec."""
    original = case.original("Route", name)
    parents = {target(original, reference) for reference in original["spec"]["parentRefs"]}
    for wanted in [parent] if parent else sorted(each for _, each in parents):
        def attempt(wanted=wanted):
            one = case.get(original["kind"], name)
            check_entries(case, one, "parent", wanted, expected)
            equal("the set of parents", {target(one, entry["parentRef"]) for entry in one["status"]["parents"]}, parents)

        case.eventually(f"{original['kind']} {name} under {wanted}", attempt)


def policy(case: Case, name: str, gateway: str, expected: str) -> None:
    case.eventually(f"BackendTLSPolicy {name} under {gateway}",
                    lambda: check_entries(case, case.get("BackendTLSPolicy", name), "ancestor", gateway, expected))


def ready(case: Case) -> None:
    """The test's own Gateways, if it has any, serve all their listeners."""
    for gateway in map(name_of, case.objects("Gateway")):
        has(case, "Gateway", gateway, f"{PROGRAMMED}; address=any")
        listeners(case, "Gateway", gateway, SERVING)


def accepted(case: Case, expected: str = ACCEPTED) -> None:
    """The test's Gateways are ready, and each parent accepts each route."""
    ready(case)
    for name in case.names("Route"):
        route(case, name, expected)


def refused(case: Case, reason: str, name: str | None = None) -> None:
    """One route, or each, is not accepted, and its Gateway counts no route."""
    for one in [name] if name else case.names("Route"):
        route(case, one, f"Accepted=False/{reason}")
        original = case.original("Route", one)
        has(case, *target(original, original["spec"]["parentRefs"][0]), "attachedRoutes=0")
