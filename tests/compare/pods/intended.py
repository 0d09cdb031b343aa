"""The intended differences from the kubelet with containerd, with their reasons."""

import dataclasses
import re

BOTH, ROOTLESS, ROOT = ("rootless", "root"), ("rootless",), ("root",)


@dataclasses.dataclass(frozen=True)
class Entry:
    """`key`, `kubelet` and `skiff` are patterns for a whole fact. `when` is a pattern for a choice of the pod, or for its name."""

    sides: tuple[str, ...]
    key: str
    kubelet: str
    skiff: str
    reason: str
    when: str = ".*"


ANY, ABSENT, NUMBER = ".*", "absent", r"[\d.]+"
# The volumes whose files come from the API, and a subPath that is missing in one.
OBJECTS = r"(/v/(map|secret|downward|projected|absent|no-key)|(/var)?/run/secrets/kubernetes.io/serviceaccount)"
STANDARD_DEVICES = "/dev/(null|zero|full|random|urandom|tty)"
MASKED_FILES = "/proc/(interrupts|kcore|keys|latency_stats|sched_debug|timer_list|timer_stats)"
MOUNT = "main mount(-flags|-propagation)?"
HOST_NETWORK, PRIVILEGED = "namespaces=network", "privileges=privileged"

SECCOMP = "A container without a seccomp profile gets the default one."
READ_ONLY = "Volumes of objects are read-only mounts, and their directories look so, which programs such as sshd insist on."
IMAGE_GROUP = "The group in an image's USER applies, as the OCI image specification says. The kubelet passes on only the user."
ONE_SECOND = "A grace period of a second or less ends after one second, not two."
NO_CGROUP = "An ordinary user has no cgroup on a cgroup v1 host."
ID_MAP = "Pods run in the agent's user namespace, which has 65,537 IDs."
NOT_ROOT = "The pod's root has no privileges over the host."
DEVICE_BIND = "A user namespace cannot create devices, so the standard ones are bind mounts."
FORWARDER = "The host cannot reach cluster addresses, so the pod is told of the agent's API forwarder."

ENTRIES = [
    # Confinement
    Entry(BOTH, r"\w+ status Seccomp", "0", "2", SECCOMP, "seccomp=(unset|unconfined)"),
    Entry(BOTH, "main try (new user namespace|no address randomization|session keyring)", "ok", "EPERM", SECCOMP, "seccomp=unset"),
    Entry(BOTH, "main try io_uring", "ok", "EPERM", "The default profile refuses io_uring, as containerd's does since 2.0.", "seccomp=(unset|default)"),
    Entry(BOTH, r"\w+ process death signal", "0", "9", "A process dies with its supervisor, so that a crash leaves none unsupervised."),
    Entry(BOTH, "main mount-flags /dev/shm", "rw,nosuid,nodev,relatime", "rw,nosuid,nodev,noexec,relatime",
          "The node's /dev/shm is as little executable as a pod's own.", "namespaces=ipc"),
    Entry(BOTH, r"\w+ namespace cgroup", "the node's", r"\w+'s", "Containers have a cgroup namespace on cgroup v1 too."),
    Entry(ROOT, r"\w+ self cgroup", "nested", "root", "A cgroup namespace hides the path."),
    Entry(ROOT, "main mount-flags /sys/fs/cgroup", "rw,.*", "ro,.*", "The directory of the hierarchies is read-only like them."),
    Entry(BOTH, "main writable /sys(/kernel)?", "EROFS", "EACCES|ok",
          "containerd's pause container makes the pod's sysfs read-only for good. In skiff that depends on each container's mount."),
    # Users and environment
    Entry(BOTH, "(main|hook|check|exec) status Gid", "0 0 0 0|1001 1001 1001 1001", "4343 4343 4343 4343|63 63 63 63", IMAGE_GROUP, "user=image"),
    Entry(BOTH, "(main|hook|check|exec) status Groups", r"0\b.*|.*\b1001\b.*", r".*\b(4343|63)\b.*", IMAGE_GROUP, "user=image"),
    Entry(BOTH, r"\w+ env HOME", "=", "=/", "An account with an empty home directory gets /, like a user without an account.", "user=homeless"),
    Entry(BOTH, "(hook|check|exec) descriptor 0", "device", "pipe", "The input of an exec is an empty pipe, because supervisors of 0.3.0 offer no other."),
    Entry(BOTH, "main process first", "sleep", "pause", "The reference's sandbox image runs sleep.", "namespaces=shared"),
    # Volumes and mounts
    Entry(BOTH, f"main file {OBJECTS}", "d[0-3]777 0:(0|2000)", "d0755 0:0", READ_ONLY),
    Entry(BOTH, rf"main file {OBJECTS}/\.\.TIME(/deep)?", "d2755 0:2000", "d0755 0:0", READ_ONLY, "groups=fs"),
    Entry(BOTH, f"main writable {OBJECTS}", "EROFS", "EACCES", READ_ONLY),
    Entry(BOTH, f"main mount {OBJECTS}", r"tmpfs size=\w+", "tmpfs", "Only the agent writes to these volumes, so they need no size."),
    Entry(BOTH, "main mount /v/downward", r"tmpfs size=\w+", "the node's disk", "Only volumes with secrets need the cost of a tmpfs."),
    Entry(ROOTLESS, f"main mount-flags ({OBJECTS}|/dev/shm|/v/memory|/v/sized)", "r[ow],relatime", "r[ow],nosuid,nodev,relatime",
          "A tmpfs allows no devices and no set-user-ID programs."),
    Entry(ROOT, "main mount-flags /dev/mqueue", "rw,nosuid,nodev,noexec,relatime", "rw,relatime",
          "A bind mount has only the flags that it asks for, as in runc since 1.2.", "namespaces=ipc"),
    Entry(BOTH, r"main content /v/downward/\.\.TIME/deep/memory", r"\d+", "96",
          "A pod-level limit is the default in volumes too. The kubelet 1.34 applies it only to variables.", "resources=pod"),
    Entry(BOTH, "main mount /", "overlay", "overlay (fsync=)?volatile", "The writable layer ends with the container, and is not synced."),
    Entry(BOTH, "main mount-propagation /", "master", "private", "The root filesystem is mounted only in the container's namespace."),
    Entry(BOTH, "main mount-propagation /dev/shm", "private", "master", "The node mounts nothing there, so the propagation has no effect."),
    Entry(BOTH, f"{MOUNT} {MASKED_FILES}", ANY, "(?!absent).*", "These files are masked with the node's /dev/null, not the container's."),
    # The pod's network
    Entry(BOTH, "main link eth0 tx_queue_len", "0", "1000", "The link keeps the kernel's default. It has no queue either way."),
    Entry(BOTH, "main sysctl net/ipv4/tcp_congestion_control", ANY, "reno", "BBR, which a namespace inherits, is slow on veth."),
    Entry(BOTH, "main sysctl net/ipv6/conf/(default|eth0)/disable_ipv6", "0", "1", "A pod without an IPv6 address has no link-local one either."),
    # Signals
    Entry(BOTH, "end main is killed", r"2\.\d", r"1\.\d|0\.9", ONE_SECOND, "grace-[01]|forced"),
    Entry(BOTH, "(stop|end) pre-stop (starts|is killed)", ABSENT, NUMBER, "A hook gets its second after a failed probe too, not only at a deletion.",
          "unhealthy-grace-0"),
    Entry(BOTH, "end pre-stop is killed", NUMBER, NUMBER, "A hook ends with the grace period, not two seconds later with its container.", "hook-late"),
    Entry(BOTH, "end main is killed", NUMBER, NUMBER, "A second deletion shortens the grace period. The kubelet 1.34 ignores it.", "shortened"),
    Entry(BOTH, "end main is killed", NUMBER, r"4\.\d|3\.9", "A probe's grace period also applies under the restart policy Never.", "unhealthy-own-grace"),
    Entry(BOTH, "stop first gets SIGTERM", NUMBER, NUMBER, "A sidecar outlasts a running init container, as it does a main one.", "initializing"),
    # Rootless nodes
    Entry(ROOTLESS, r"\w+ namespace user", "the node's", "main's", ID_MAP),
    Entry(ROOTLESS, r"\w+ self [ug]id_map", "0 0 4294967295", "0 47112 1 1 47200000 65536", ID_MAP),
    Entry(ROOTLESS, "main try become user 100000", "ok|EPERM", "EINVAL", ID_MAP),
    Entry(ROOTLESS, "main sysctl net/ipv4/ping_group_range", "0 2147483647", "0 6553[56]", ID_MAP),
    Entry(ROOTLESS, f"main file ({STANDARD_DEVICES}|/dev/(mqueue|shm)|/out|/proc|/sys|/v/(host|file|follows|null).*)", r"\S+ 0:0.*", r"\S+ 65534:65534.*",
          "The host's root is not mapped, and appears as nobody."),
    Entry(ROOTLESS, "main writable (/proc(/sys/.*)?|/v/(host|file|follows).*)", "ok|EROFS", "EACCES", NOT_ROOT),
    Entry(ROOTLESS, "main try raise priority", "ok", "EACCES", NOT_ROOT),
    Entry(ROOTLESS, "main try (bind port 81|raw socket)", "ok", "EACCES|EPERM", NOT_ROOT, HOST_NETWORK),
    Entry(ROOTLESS, "main sysctl user/.*", NUMBER, "2147483647", "A user namespace shows its own limits. The host's still apply."),
    Entry(ROOTLESS, r"main sysctl net/(core/xfrm_|ipv6/route/)\w+", ANY, ABSENT, "The kernel hides these from a user namespace."),
    Entry(ROOTLESS, "main try create a null device", "ok", "EPERM", DEVICE_BIND),
    Entry(ROOTLESS, f"{MOUNT} {STANDARD_DEVICES}", ABSENT, ANY, DEVICE_BIND),
    Entry(ROOTLESS, f"main (file|writable) (?!{STANDARD_DEVICES}$|/dev/(shm|pts|ptmx|mqueue|fd|std|console|termination))/dev/.*", ANY, ABSENT,
          "A privileged container gets the host's devices only by request.", PRIVILEGED),
    Entry(ROOTLESS, "main mount-propagation /proc(/.*)?", "private", "master", "Only root may mount the host's /proc, so it is bound.", "namespaces=pid"),
    Entry(ROOTLESS, "main mount-(flags|propagation) /sys", "rw,.*|private", "ro,.*|master", "Only root may mount the host's /sys, so it is bound.",
          HOST_NETWORK),
    Entry(ROOTLESS, rf"(main cgroup |({MOUNT}|main writable) /sys/fs/cgroup|\w+ self cgroup).*", ANY, ANY, NO_CGROUP),
    Entry(ROOTLESS, r"\w+ status Seccomp", "0", "2", "A filter redirects the pod's connections to cluster addresses.", HOST_NETWORK),
    Entry(ROOTLESS, r"\w+ env KUBERNETES_\w+|main argument 5", ANY, ANY, FORWARDER, HOST_NETWORK),
]


def find(side: str, traits: set[str], key: str, kubelet: str, skiff: str) -> Entry | None:
    for entry in ENTRIES:
        parts = ((entry.key, key), (entry.kubelet, kubelet), (entry.skiff, skiff))
        is_match = side in entry.sides and all(re.fullmatch(pattern, text, re.DOTALL) for pattern, text in parts)
        if is_match and any(re.fullmatch(entry.when, trait) for trait in traits):
            return entry
    return None
