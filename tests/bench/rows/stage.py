"""The directory and the cluster in which one scene runs at one size."""

import contextlib
import http.client
import json
import pathlib
import subprocess
import tempfile
import time
from collections.abc import Callable
from typing import Any

from client import NETWORK_ERRORS, Client, Failure, checked, exchange, say
from onenode import Cluster

Json = dict[str, Any]

FUNCTIONS = pathlib.Path(__file__).with_name("functions.sh").read_text()
STEP_SECONDS = 90
TIMED_OUT = 124
CLEAN_UP = """for file in *.pid; do finish "${file%.pid}"; done
    if [ -e bin/kind ]; then kind delete clusters --all; fi
    skiff --data-dir "$SKIFF_DATA_DIR" --run-dir "$SKIFF_RUN_DIR" down --purge --yes"""


class Stage(Cluster):
    """Scripts run in its directory, which is also their home, with `bin` first in their PATH.

    Their variables are the size `N`, `LAST` for one less, the API's `PORT`, the machine's address `NODE`, and `LAYOUT`
    for the image of tests/lib/hello-image.sh.
    """

    def __init__(self, size: int) -> None:
        super().__init__("skiff")
        self.size = size
        self.env.update(HOME=str(self.dir), PATH=f"{self.dir}/bin:{self.env['PATH']}", N=str(size), LAST=str(size - 1), PORT=str(self.port))
        # The sandbox has a /tmp of its own, and the paths of Unix sockets must be short.
        self.env["SKIFF_RUN_DIR"] = f"/tmp/{self.dir.name}"
        self.api = Client("127.0.0.1", self.port, self.dir / "data/kubeconfig")
        self.connection: http.client.HTTPSConnection | None = None
        # Steps leave here what must be closed at the scene's end.
        self.resources = contextlib.ExitStack()

    def bash(self, script: str) -> str:
        """Runs a script that must succeed, and returns what it has printed."""
        # A script may restart the server.
        self.disconnect()
        # Python's own time limit polls, which would add to the time. A pipe would stay open in a background process.
        words = ["timeout", "--kill-after=5", str(STEP_SECONDS), "bash", "-euo", "pipefail", "-c", FUNCTIONS + script]
        with tempfile.TemporaryFile("w+", errors="replace") as file:
            status = subprocess.call(words, env=self.env, cwd=self.dir, stdin=subprocess.DEVNULL, stdout=file, stderr=file)
            file.seek(0)
            output = file.read()
        if status:
            outcome = f"took over {STEP_SECONDS} s" if status == TIMED_OUT else f"exited with {status}"
            raise Failure(f"`{script}` {outcome}: {output[-600:].strip()}")
        return output

    def kept_connection(self) -> http.client.HTTPSConnection:
        self.connection = self.connection or self.api.connect(STEP_SECONDS)
        return self.connection

    def disconnect(self) -> None:
        if self.connection:
            self.connection.close()
        self.connection = None

    def request(self, method: str, path: str, body: object = None, headers: dict[str, str] | None = None) -> str:
        """Returns the body of a successful response of the API."""
        return str(checked(self.kept_connection(), method, path, body, headers), "latin-1")

    def get(self, path: str) -> Json:
        return dict(json.loads(self.request("GET", path)))

    def status(self, path: str) -> int:
        return int(exchange(self.kept_connection(), "GET", path)[0])

    def until(self, what: str, holds: Callable[[], object]) -> None:
        """Polls ever more slowly, so that a long wait costs little CPU time and is measured to a twentieth."""
        begun = time.monotonic()
        while not holds():
            waited = time.monotonic() - begun
            if waited > STEP_SECONDS:
                raise Failure(f"waited {STEP_SECONDS} s for {what}")
            time.sleep(max(0.002, waited / 20))

    def down(self) -> None:
        try:
            self.resources.close()
            self.bash(CLEAN_UP)
        except (Failure, *NETWORK_ERRORS) as error:
            say(f"  the clean-up failed: {error}")
        super().down()
