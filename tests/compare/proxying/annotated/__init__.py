"""Compares each annotation of ingress-nginx that skiff implements with its effect on nginx."""
