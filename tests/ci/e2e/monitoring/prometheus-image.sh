#!/bin/bash
# prometheus-image.sh ARCHIVE BINARY: makes an OCI image archive whose entrypoint is a static Prometheus
# binary.
set -euo pipefail
archive=$1 binary=$2
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
mkdir -p "$work/root/bin"
install "$binary" "$work/root/bin/prometheus"
umoci init --layout "$work/layout"
umoci new --image "$work/layout:v1"
umoci insert --rootless --image "$work/layout:v1" "$work/root" /
umoci config --image "$work/layout:v1" --config.entrypoint /bin/prometheus
tar -C "$work/layout" -cf "$archive" .
