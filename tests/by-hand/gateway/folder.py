"""Reads the folder of CRDs, manifests and tables."""

import csv
import dataclasses
import pathlib

import yaml


@dataclasses.dataclass
class Test:
    name: str
    level: str
    profile: str
    manifests: list[str]
    rows: list[dict[str, str]]


def table(path: pathlib.Path) -> list[dict[str, str]]:
    return list(csv.DictReader(path.read_text().splitlines(), delimiter="\t", quoting=csv.QUOTE_NONE))


def documents(text: str) -> list[dict]:
    return [one for one in yaml.load_all(text, yaml.CSafeLoader) if one]


def profile(features: list[str]) -> str:
    """Counts each test once: under the kind of route that it needs, and under HTTP if it needs none."""
    return next((name for name in ("HTTP", "GRPC", "TLS", "TCP", "UDP") if f"{name}Route" in features), "HTTP")


class Folder:
    def __init__(self, path: pathlib.Path):
        self.path = path
        rows = table(path / "expectations.tsv")
        self.tests = [
            Test(one["test"], one["level"], profile(one["features"].split(",")), one["manifests"].split(","),
                 [row for row in rows if row["test"] == one["test"]])
            for one in table(path / "tests.tsv")
        ]

    def crds(self) -> list[dict]:
        return [one for file in sorted(self.path.glob("crds/*.yaml")) for one in documents(file.read_text())]

    def manifest(self, name: str, placeholders: dict[str, str]) -> list[dict]:
        text = (self.path / "conformance" / name).read_text()
        for placeholder, value in placeholders.items():
            text = text.replace(placeholder, value)
        return documents(text)
