"""One volume on the node: the preconditions that the CSI specification sets for each call, and the mounts."""

import json
import os
import pathlib
import subprocess

from shared import CONFIG, DATA
from wire import Json

SINGLE_NODE_SINGLE_WRITER = 6


class Violation(Exception):
    """The caller broke the specification."""


def require(condition: object, complaint: str) -> None:
    if not condition:
        raise Violation(complaint)


def run(*words: str | pathlib.Path) -> str:
    return subprocess.run(words, check=True, stdout=subprocess.PIPE, text=True).stdout.strip()


def is_mounted(path: str) -> bool:
    return any(line.split()[4] == path for line in pathlib.Path("/proc/self/mountinfo").read_text().splitlines())


def check_capability(capability: Json) -> None:
    require(("block" in capability) != ("mount" in capability), "not exactly one access type")
    highest = 7 if "SINGLE_NODE_MULTI_WRITER" in CONFIG["capabilities"] else 5
    require(1 <= capability.get("access_mode", {}).get("mode", 0) <= highest, "an access mode that the driver did not announce")
    if "volume_mount_group" in capability.get("mount", {}):
        require("VOLUME_MOUNT_GROUP" in CONFIG["capabilities"], "a mount group that the driver did not announce")


class Volume:
    """The state of a volume during one call. `confirmed` says whether the caller will learn that the call succeeded.

    A path is in `staged` or `published` from the first attempt until its removal is confirmed. It maps to whether the caller may rely on it.
    """

    def __init__(self, request: Json, confirmed: bool) -> None:
        self.request, self.confirmed = request, confirmed
        self.data, self.attachment, self.file = (DATA / folder / request["volume_id"] for folder in ("volumes", "attached", "state"))
        self.staging: str = request.get("staging_target_path", "")
        self.target: str = request.get("target_path") or request.get("volume_path", "")
        self.is_block = "block" in request.get("volume_capability", {})
        state = json.loads(self.file.read_text()) if self.file.exists() else [{}, {}]
        self.staged: dict[str, bool] = state[0]
        self.published: dict[str, bool] = state[1]

    def save(self) -> None:
        if self.staged or self.published:
            (DATA / "new-state").write_text(json.dumps([self.staged, self.published]))
            (DATA / "new-state").rename(self.file)
        else:
            self.file.unlink(missing_ok=True)

    def check_attached(self) -> None:
        require(self.data.is_file() if self.is_block else self.data.is_dir(), "no such volume with this access type")
        require(self.attachment.exists() or not CONFIG["attach"], "not attached")
        context = json.loads(self.attachment.read_text()) if CONFIG["attach"] else {}
        require(self.request.get("publish_context", {}) == context, "not the publish_context of the attachment")

    def mounts_when_staging(self) -> bool:
        return bool(self.staging) and not self.is_block and not CONFIG.get("like_host_path")

    def stage(self) -> None:
        self.check_attached()
        require(os.path.isdir(self.staging), "the staging path is no directory")
        require(set(self.staged) <= {self.staging}, "staged at another path")
        if self.mounts_when_staging() and not is_mounted(self.staging):
            run("mount", "-o", "bind", self.data, self.staging)
        self.staged[self.staging] = self.confirmed or self.staged.get(self.staging, False)

    def unstage(self) -> None:
        require(not self.published, "still published")
        self.release(self.staged, self.staging)

    def publish(self) -> None:
        is_inline = self.request.get("volume_context", {}).get("csi.storage.k8s.io/ephemeral") == "true"
        if is_inline:
            self.data.mkdir(exist_ok=True)
        else:
            self.check_attached()
        if "STAGE_UNSTAGE_VOLUME" in CONFIG["capabilities"] and not is_inline:
            require(self.staged.get(self.staging), "not staged at this path")
            require(is_mounted(self.staging) or not self.mounts_when_staging(), "the staging mount is gone")
        else:
            require(not self.staging, "a staging path without staging")
        require(os.path.isdir(os.path.dirname(self.target)), "the target has no parent directory")
        if self.request["volume_capability"]["access_mode"]["mode"] == SINGLE_NODE_SINGLE_WRITER:
            require(set(self.published) <= {self.target}, "a second writer")
        if not is_mounted(self.target):
            self.mount()
        self.published[self.target] = self.confirmed

    def mount(self) -> None:
        if self.is_block:
            source = run("losetup", "--find", "--show", self.data)
            # The kernel defers the detach while the device is open, so it goes with this process, however the
            # test ends.
            os.open(source, os.O_RDONLY)
            run("losetup", "--detach", source)
            pathlib.Path(self.target).touch()
        else:
            source = self.staging if self.mounts_when_staging() else str(self.data)
            pathlib.Path(self.target).mkdir(0o750, exist_ok=True)
        run("mount", "-o", "bind", source, self.target)
        if self.request.get("readonly"):
            # Without a source, mount(8) repeats flags such as nosuid, which a user namespace may not clear.
            run("mount", "-o", "bind,remount,ro", self.target)

    def unpublish(self) -> None:
        self.release(self.published, self.target)
        if os.path.exists(self.target):
            (os.rmdir if os.path.isdir(self.target) else os.unlink)(self.target)

    def release(self, paths: dict[str, bool], path: str) -> None:
        if is_mounted(path):
            run("umount", path)
        paths[path] = False
        if self.confirmed:
            del paths[path]

    def expand(self) -> Json:
        require(self.published.get(self.target) or self.staged.get(self.target), "neither staged nor published at this path")
        # The kubelet also sends a staging path to a driver that does not stage.
        require(not (self.staging and self.staged) or self.staged.get(self.staging), "not staged at this path")
        return {"capacity_bytes": self.request["capacity_range"]["required_bytes"]}

    def stats(self) -> Json:
        # Not a violation: nodes measure volumes while they unpublish them.
        if self.target not in self.published:
            raise FileNotFoundError(self.target)
        usage = [{"available": 7000, "total": 10000, "used": 3000, "unit": 1}, {"available": 60, "total": 100, "used": 40, "unit": 2}]
        return {"usage": usage, "volume_condition": {"message": "healthy"}}
