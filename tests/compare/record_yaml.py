#!/usr/bin/env python3
"""Records how kubectl reads generated YAML values, for the test in lib/formats/src/yaml/tests.rs.

    tests/compare/record_yaml.py

Each line of the record is a YAML value, a tab, and kubectl's JSON or `refused`. Needs kubectl, but no server.
"""

import itertools
import json
import pathlib
import subprocess

RECORD = pathlib.Path(__file__).resolve().parents[2] / "lib/formats/src/yaml/recorded.tsv"
WORDS = ["y", "n", "yes", "no", "on", "off", "true", "false", "null", ".inf", "-.inf", ".nan", "inf", "nan"]
MAGNITUDES = """0 7 010 08 0644 0o17 0O17 0x1F 0X1f 0x 0b101 0x+1 1_000 1__0 0_7 0x_f _1 1_ 1.0 1.5 1. .5 ._5 .5_0 1_0.5 1e3 1E+3 1e 1e-5
    1.5e7 0.0001 123456.5 12e4567 1e-999 0x1p4 1:30 2024-01-02 1.2.3 9223372036854775807 9223372036854775808 18446744073709551616"""
TAGGED = ["!!str 1", "!!int '1'", "!!int a", "!!float 1", "!!bool 'on'", "!!null ''", "!!binary aGk=", "!!binary a", "! 1", "!own 1"]
STRUCTURES = """'on' ; "010" ; ~ ; = ; << ; {a} ; {'<<': 1} ; {[a]: 1} ; {a: 1, a: 2} ; {on: 1, true: 2} ; [&k on, {*k : 1}] ; &a [*a]
    {p: 2, <<: {p: 1}} ; {<<: {p: 1}, p: 2} ; {<<: [{p: 1}, {p: 2, q: 2}]} ; {<<: {p: 1}, <<: {p: 2}} ; {<<: 1} ; {<<: [1]} ; {<<: ~}
    [&a {p: 1, <<: {q: 1}}, {<<: *a}, {q: 2, <<: [*a]}] ; {!!merge <<: {p: 1}} ; {!!str <<: {p: 1}}"""


def cases() -> list[str]:
    """Returns each scalar as a value and as a key, and the structures."""
    words = [spelling for word in WORDS for spelling in (word, word.title(), word.upper(), word.title().swapcase())]
    numbers = [sign + magnitude for sign, magnitude in itertools.product(["", "-", "+"], MAGNITUDES.split())]
    scalars = list(dict.fromkeys(words + numbers + TAGGED))
    structures = [case.strip() for case in STRUCTURES.replace("\n", " ; ").split(" ; ")]
    return [f"[{scalar}]" for scalar in scalars] + [f"{{{scalar}: v}}" for scalar in scalars] + structures


def read(value: str) -> str:
    """Returns kubectl's JSON for a value."""
    manifest = f"apiVersion: example.test/v1\nkind: Case\nmetadata: {{name: case}}\nvalue: {value}\n"
    command = ["kubectl", "--kubeconfig=/dev/null", "label", "--local", "--filename=-", "--output=json", "case=yes"]
    answer = subprocess.run(command, input=manifest, capture_output=True, text=True, check=False)
    return json.dumps(json.loads(answer.stdout).get("value")) if answer.returncode == 0 else "refused"


if __name__ == "__main__":
    RECORD.write_text("".join(f"{case}\t{read(case)}\n" for case in cases()))
