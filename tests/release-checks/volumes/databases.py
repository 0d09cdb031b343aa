"""PostgreSQL and three SQLite databases on one claim, and clients that remember each acknowledged row.

A `cluster` has `machines` by name, `call` as in `Client`, `kubectl`, `wait`, and the `timeout` of a statement.
"""

import contextlib
import itertools
import json
import random
import socket
import threading

from client import Failure, collection, path_of

IMAGE = "volumes.test/databases:v1"
# In the order of their ports in pod.sh.
ENGINES = ["postgres", "sqlite-journal", "sqlite-wal", "sqlite-mmap"]
CLAIMS = "/api/v1/namespaces/default/persistentvolumeclaims"


def expect(condition, failure):
    if not condition:
        raise Failure(failure)


def manifest(version, kind, name, spec, **metadata):
    return {"apiVersion": version, "kind": kind, "metadata": {"name": name, "namespace": "default", **metadata}, "spec": spec}


def create_claim(cluster, name, node, annotations):
    spec = {"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "1Gi"}}}
    annotations = {"volume.kubernetes.io/selected-node": node, **annotations}
    cluster.call("POST", CLAIMS, manifest("v1", "PersistentVolumeClaim", name, spec, annotations=annotations))


class Databases:
    """A StatefulSet and a Service for the claim of the same name."""

    def __init__(self, cluster, name):
        self.cluster, self.name = cluster, name
        containers = [{"name": role, "image": IMAGE, "imagePullPolicy": "IfNotPresent", "command": ["sh", "/pod.sh", role],
                       "volumeMounts": [{"name": "data", "mountPath": "/data"}]} for role in ("postgres", "shells")]
        containers[1]["lifecycle"] = {"preStop": {"exec": {"command": ["sh", "/pod.sh", "farewell"]}}}
        pod = {"containers": containers, "volumes": [{"name": "data", "persistentVolumeClaim": {"claimName": name}}]}
        labels = {"app": name}
        template = {"metadata": {"labels": labels}, "spec": pod}
        ports = [{"name": engine, "port": 7000 + number} for number, engine in enumerate(ENGINES)]
        self.objects = [manifest("apps/v1", "StatefulSet", name, {"selector": {"matchLabels": labels}, "template": template}),
                        manifest("v1", "Service", name, {"type": "NodePort", "selector": labels, "ports": ports})]
        _, service = [cluster.call("POST", collection(one), one) for one in self.objects]
        self.ports = {port["name"]: port["nodePort"] for port in service["spec"]["ports"]}
        cluster.wait(f"claim {name} to be bound", lambda: not self.claim()["spec"].get("volumeName"))
        self.volume = self.claim()["spec"]["volumeName"]

    def delete(self):
        for path in (*map(path_of, self.objects), f"{CLAIMS}/{self.name}"):
            self.cluster.call("DELETE", path)

    def claim(self):
        return self.cluster.call("GET", f"{CLAIMS}/{self.name}")

    def annotate(self, annotations):
        self.cluster.call("PATCH", f"{CLAIMS}/{self.name}", {"metadata": {"annotations": annotations}})

    def status(self):
        """The PersistentVolume's placement, with its `owner` and the `reports` by node."""
        metadata = self.cluster.call("GET", f"/api/v1/persistentvolumes/{self.volume}")["metadata"]
        notes = metadata.get("annotations", {})
        reports = {key.split("/")[1]: json.loads(text) for key, text in notes.items() if key.startswith("report.volume.skiff.dev/")}
        return {**json.loads(notes.get("skiff.dev/placement", "{}")), "owner": metadata["labels"]["skiff.dev/node"], "reports": reports}

    def wait_status(self, what, condition):
        """Returns the first status that meets the condition."""
        status = None

        def pending():
            nonlocal status
            status = self.status()
            return not condition(status) and json.dumps(status)

        self.cluster.wait(what, pending)
        return status

    def pod(self):
        return self.cluster.call("GET", f"/api/v1/namespaces/default/pods/{self.name}-0")

    def copies(self, machine):
        """The names of the volume's directories on a machine."""
        return [one["name"] for one in json.loads(machine.skiff("volume", "list", "-o", "json")) if one["name"].startswith(self.volume)]

    @contextlib.contextmanager
    def shell(self, engine, timeout):
        """Yields a function that runs one line of SQL and returns one line."""
        address = random.choice([one.address for one in self.cluster.machines.values() if one.is_on])
        with socket.create_connection((address, self.ports[engine]), timeout) as connection, connection.makefile() as lines:
            def ask(sql):
                connection.sendall(f"{sql};\n".encode())
                if not (line := lines.readline()).endswith("\n"):
                    raise ConnectionError(f"{engine} has closed the connection")
                return line.strip()

            yield ask

    def query(self, engine, sql):
        answers = []

        def pending():
            try:
                with self.shell(engine, self.cluster.timeout) as ask:
                    return answers.append(ask(sql))
            except OSError as error:
                return repr(error)

        self.cluster.wait(f"{engine} of {self.name}", pending)
        return answers[0]

    def verify(self, acknowledged):
        """Checks that each database is intact and has these rows. Returns their number."""
        for engine, rows in acknowledged.items():
            ids = "string_agg(id::text, ' ')" if engine == "postgres" else "group_concat(id, ' ')"
            total, stored = self.query(engine, f"SELECT (SELECT notes FROM total), {ids} FROM notes").split("|")
            stored = set(map(int, stored.split()))
            expect(rows, f"{engine} has acknowledged nothing")
            expect(rows <= stored, f"{engine} of {self.name} has LOST {len(rows - stored)} rows, from {sorted(rows - stored)[:10]}")
            expect(int(total) == len(stored), f"{engine} of {self.name} has {len(stored)} rows, but has counted {total}")
            if engine != "postgres":
                verdict = self.query(engine, "PRAGMA integrity_check")
                expect(verdict == "ok", f"{engine} of {self.name} is CORRUPT: {verdict}")
        self.cluster.kubectl("exec", f"{self.name}-0", "-c", "shells", "--", "pg_amcheck", "-h", "127.0.0.1", "--heapallindexed", "postgres")
        return sum(map(len, acknowledged.values()))


class Load:
    """One writer for each database, until the script ends."""

    def __init__(self, databases, interval):
        self.databases, self.interval = databases, interval
        # A time after each row's commit, by the clock of the database's machine, which also dates its standby
        # copy.
        self.times = {engine: {} for engine in ENGINES}
        self.ended = threading.Event()
        for engine in ENGINES:
            threading.Thread(target=self.write, args=(engine,), daemon=True).start()

    def write(self, engine):
        now = "extract(epoch FROM clock_timestamp())" if engine == "postgres" else "(julianday('now') - 2440587.5) * 86400 + 0.002"
        ids = itertools.count(1)
        while not self.ended.wait(10 * self.interval):
            with contextlib.suppress(OSError), self.databases.shell(engine, self.databases.cluster.timeout) as ask:
                while not self.ended.wait(self.interval):
                    row, body = next(ids), random.randbytes(60).hex()
                    self.times[engine][row] = float(ask(
                        f"BEGIN; INSERT INTO notes VALUES ({row}, '{body}'); UPDATE total SET notes = notes + 1; "
                        f"UPDATE notes SET body = '{body[::-1]}' WHERE id = {random.randint(1, row)}; COMMIT; SELECT {now}"))

    def acknowledged(self, before=float("inf")):
        return {engine: {row for row, time in times.copy().items() if time < before} for engine, times in self.times.items()}

    def forget(self, rows):
        for engine, times in self.times.items():
            for row in rows[engine]:
                del times[row]

    def wait_for_writes(self):
        wanted = {engine: len(times) + 10 for engine, times in self.times.items()}
        self.databases.cluster.wait("writes", lambda: [engine for engine in ENGINES if len(self.times[engine]) < wanted[engine]])

    def verify(self):
        """Waits until the databases accept writes, and checks that they have every row. Returns the number of rows."""
        self.wait_for_writes()
        return self.databases.verify(self.acknowledged())
