"""Maps upstream's test names to their steps."""

from collections.abc import Callable

from case import Case

TESTS: dict[str, Callable[[Case], None]] = {}
# Gateways of the base manifest.
PLAIN, SECURE = "same-namespace", "same-namespace-with-https-listener"


def test(name: str, *arguments) -> Callable:
    """Registers a function, which gets the case and then `arguments`."""
    def register(steps):
        TESTS[name] = lambda case: steps(case, *arguments)
        return steps

    return register
