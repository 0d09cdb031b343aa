"""All scenes, and the commands that have no row."""

from rows.subjects import (
    api,
    diagnosis,
    images,
    lifecycle,
    network,
    nodes,
    pods,
    volumes,
)

SCENES = [scene for subject in (diagnosis, api, pods, network, images, lifecycle, nodes, volumes) for scene in subject.SCENES]

NEEDS_SYSTEMD = "It needs systemd, which the sandbox hides. Its services are `skiff server` and `skiff agent`, which have rows."
LEFT_OUT = {
    "skiff install server": NEEDS_SYSTEMD,
    "skiff install agent": NEEDS_SYSTEMD,
    "skiff uninstall": NEEDS_SYSTEMD,
}
