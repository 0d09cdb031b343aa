# Checks Cargo.lock against RustSec's advisories, every day and for a release. deny.toml has the exceptions.
# Pull requests do not run it, because a fresh advisory must not block unrelated work.
name: advisories

on:
  schedule:
    - cron: "17 5 * * *"
  workflow_call:
  workflow_dispatch:

permissions:
  contents: read

jobs:
  check:
    runs-on: ubuntu-24.04
    container: rust:1-bookworm
    timeout-minutes: 20
    steps:
      - uses: actions/checkout@v4
        with:
          persist-credentials: false
      # .ci/deny installs cargo-deny with pip.
      - run: apt-get update && apt-get install -y --no-install-recommends python3-venv
      - run: .ci/deny advisories
