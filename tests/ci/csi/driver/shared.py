"""The directory that the driver's containers share with the test. See ../README.md."""

import json
import pathlib

from wire import Json

DATA = pathlib.Path("/csi-data-dir")
CONFIG: Json = json.loads((DATA / "config.json").read_text())


def record(method: str, request: Json, result: str) -> None:
    """Appends a call to the log, in one write."""
    with (DATA / "calls").open("ab", buffering=0) as log:
        log.write(json.dumps({"method": method, "request": request, "result": result}).encode() + b"\n")
