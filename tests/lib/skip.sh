# shellcheck shell=bash
# Reports skipped test scripts by name, as tests/ci/skip does for Rust tests.

# skip_unavailable NAME REASON: for a requirement that cannot be installed, such as a kernel feature.
skip_unavailable() {
    echo "SKIPPED $1: $2" | tee -a "${SKIFF_SKIP_LOG:-/dev/null}" >&2
}

# skip_unmet NAME REASON: for a requirement that CI must meet, such as root. Exits with 1 in CI.
skip_unmet() {
    if [ "${CI:-}" = true ]; then
        echo "$1: cannot skip with CI=true: $2" >&2
        exit 1
    fi
    skip_unavailable "$@"
}
