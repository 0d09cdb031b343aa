# shellcheck shell=bash
# Sourced by the scripts in this directory.

oci_tests=$(dirname "$(readlink -f "${BASH_SOURCE[0]}")")
# shellcheck source=/dev/null
. "$oci_tests/../lib/skip.sh"

# skip_script REASON: ends the calling script as skipped, or as failed in CI.
skip_script() {
    skip_unmet "tests/oci/${0##*/}" "$1"
    exit 0
}

need_root() {
    [ "$(id -u)" -eq 0 ] || skip_script "needs root"
}

# Prints the runtime under test: SKIFF_OCI, else the skiff-oci beside SKIFF_BIN, else SKIFF_BIN itself.
# Without either variable it is the debug build of skiff-oci.
oci_binary() {
    local binary=${CARGO_TARGET_DIR:-$oci_tests/../../target}/debug/skiff-oci
    if [ -n "${SKIFF_BIN:-}" ]; then
        binary=$(dirname "$SKIFF_BIN")/skiff-oci
        [ -x "$binary" ] || binary=$SKIFF_BIN
    fi
    realpath -e "${SKIFF_OCI:-$binary}"
}
