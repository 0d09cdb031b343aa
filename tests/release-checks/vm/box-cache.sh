#!/bin/bash
# Prints the directory for everything that is built from vagrant/box. A change to the scripts selects a new
# one.
set -euo pipefail
cd "$(dirname "$(readlink -f "$0")")"
cache=${VMCACHE:-/var/cache/skiff-vm}/box-$(sha256sum ../../../vagrant/box/* machine-image.sh initrd.sh | LC_ALL=C sort | sha256sum | cut -c-12)
# The guests' user has an ID that may be someone else's on the host.
install -d -m 700 "$cache"
echo "$cache"
