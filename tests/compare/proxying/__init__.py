"""The parts of tests/compare/ingress."""
