"""Model-written expectations for the tests that expectations.tsv lacks. See ../README.md for their sources."""

from . import backend_tls, gateways, http_routes, listener_sets, streams
from .registry import TESTS

__all__ = ["TESTS", "backend_tls", "gateways", "http_routes", "listener_sets", "streams"]
