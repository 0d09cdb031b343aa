#!/bin/bash
# The builder's tasks. Its distribution must package rustup, as Debian 13 does.
#
#   builder.sh package SOURCE.tar [NAME=VALUE...]             builds ~/skiff.deb
#   builder.sh runtime-tests SOURCE.tar [CARGO ARGUMENT...]   runs the runtime's integration tests as root
set -euo pipefail
# shellcheck source=vagrant/provision/lib.sh
. "$(dirname "$0")/lib.sh"

need_packages rustup rsync gcc libc6-dev libseccomp-dev pkg-config python3 xz-utils uidmap busybox-static iproute2 ca-certificates
rm -rf ~/upload
mkdir ~/upload
tar -C ~/upload -xf "$2"
# Cargo goes by modification times. Exactly the files whose content has changed get a new one.
rsync --recursive --links --perms --checksum --delete ~/upload/ ~/source
cd ~/source
channel=$(sed -n 's/^channel = "\(.*\)".*/\1/p' rust-toolchain.toml)
# Installing contacts the network even if the toolchain is there.
[[ $(rustup toolchain list) == *"$channel-"* ]] || rustup toolchain install --profile minimal "$channel"
# Outside the source, so that the next build is incremental.
export CARGO_TARGET_DIR=~/target

case $1 in
    package)
        rm -rf ~/target/package
        env "${@:3}" ./package deb
        mv ~/target/package/*.deb ~/skiff.deb
        ;;
    runtime-tests)
        # Compiles as the login user, and runs only the test binaries as root.
        cargo --config "target.'cfg(unix)'.runner='sudo'" test --locked --package skiff-runtime --test kernel --test binary "${@:3}"
        ;;
    *) echo "builder.sh: unknown command $1" >&2; exit 2 ;;
esac
