# shellcheck shell=bash
# The checks of tests/release, which sources this file at the top of the checkout. The function check_NAME
# runs the check NAME.
# shellcheck disable=SC2034 # tests/release reads the lists.
: "${commit:?}" "${target:?}" "${out:?}"
. tests/lib/packages.sh
. tests/lib/cross.sh

# These checks mostly compile, and get the CPU time that the others leave over. They must have no
# prerequisites, and use neither apt nor target/debug.
background_builds=(old_releases build_arm64 rustdoc cargo_install)
# These checks judge real time, so they wait until those builds have ended.
timed_checks=(latencies)
# The other checks run one at a time. The short ones come first.
checks=("${background_builds[@]}" site build_tests simulation allocations growth repeats interruptions latencies fuzz guest_images virtualbox
    build_amd64 doc_commands volumes growth_on_node runc_suite nfs nested containers resources kernels programs differential conformance quickstart readme
    vagrant_default vagrant_lifecycle vagrant_servers scenario packages image upgrades arm64)

# ./test has the same default. A plain `cargo build` has the other, and would compile skiff's crates again.
export CARGO_INCREMENTAL=${CARGO_INCREMENTAL:-0}
export SKIFF_BIN=$out/bin/skiff
# Some checks would prefer the binary that this variable names.
unset SKIFF
product_commit=$(tests/lib/product-commit)

# prerequisites CHECK
prerequisites() {
    case $1 in
        build_* | old_releases | guest_images | site | rustdoc | cargo_install | virtualbox | fuzz) ;;
        simulation | repeats | interruptions | latencies | allocations | growth | quickstart | readme) echo build_tests ;;
        programs | differential | kernels | growth_on_node) echo build_tests build_amd64 ;;
        upgrades) echo build_tests build_amd64 old_releases ;;
        packages | arm64) echo build_amd64 build_arm64 ;;
        *) echo build_amd64 ;;
    esac
}

# prepare_machine CHECK...: installs what must be there before the first of these checks starts.
prepare_machine() {
    # A run that was killed during an installation leaves dpkg's journal, with which apt refuses to work.
    if compgen -G '/var/lib/dpkg/updates/[0-9]*' >/dev/null; then DEBIAN_FRONTEND=noninteractive dpkg --configure --pending; fi
    need_test_packages
    need_cargo
    # The subshell keeps the choice of a compiler from the other checks.
    if [[ " $* " == *" build_arm64 "* ]]; then (need_arm64_toolchain); fi
}

# with_ci_build [ENV ARGUMENT...] COMMAND...: runs a command whose calls of Cargo reuse the build of .ci/run.
# The variable is LINTING of tests/ci/runner/cargo.py.
with_ci_build() { RUSTC_WORKSPACE_WRAPPER=$(pwd -P)/.ci/rustc env "$@"; }

## Builds

check_build_tests() { with_ci_build cargo build --locked --workspace --bins --tests; }
# In the builder's chroot, which also fills the cache for vagrant_default.
check_build_amd64() {
    SKIFF_COMMIT=$product_commit tests/release-checks/vm/builder-root binaries "$out/bin"
    ./package -b "$out/bin" -o "$out/packages"
}
check_build_arm64() {
    need_arm64_toolchain
    # An incremental build is optimized less.
    CARGO_INCREMENTAL=0 SKIFF_COMMIT=$product_commit ./package -a arm64 -o "$out/packages"
}
check_old_releases() { tests/release-checks/old-releases; }
# The checks would build these images themselves. This way the table shows that one-time cost apart.
check_guest_images() {
    local system
    for system in 12-amd64 13-amd64 13-amd64-fresh 13-arm64; do tests/release-checks/vm/machine-image.sh "$system"; done
    TCG=1 tests/release-checks/vm/vm-image.sh
}

## Checks of the sources and of the unoptimized build

check_site() { packaging/site; }
check_rustdoc() { CARGO_INCREMENTAL=0 RUSTDOCFLAGS="-D warnings" cargo doc --locked --workspace --no-deps --quiet --target-dir "$target/rustdoc"; }
check_simulation() { with_ci_build -u SKIFF_BIN SKIFF_SIM_SEEDS=3000 ./test simulation::; }
# The first command shows that the counters of basic blocks work.
check_growth() {
    local -x RUSTC_WORKSPACE_WRAPPER=$PWD/tests/ci/growth/count-blocks
    cargo test --locked --package skiff --package skiff-growth --lib
    SKIFF_GROWTH=all cargo test --locked --workspace --no-fail-fast --lib --test growth growth:: -- --nocapture
}
check_repeats() { with_ci_build -u SKIFF_BIN CI=true ./test --repeats; }
check_interruptions() { with_ci_build -u SKIFF_BIN CI=true SKIFF_FAULTS=all cargo test --locked --workspace --test e2e faults::commands; }
check_latencies() { with_ci_build -u SKIFF_BIN tests/bench/latencies; }
check_fuzz() {
    provide_packages g++
    tests/fuzz/run 30
}
check_allocations() {
    with_ci_build ./build --quick
    tests/bench/allocations --skiff "$target/quick/skiff"
}
check_quickstart() { with_ci_build -u SKIFF_BIN tests/release-checks/vm/readme --first --logs "$out/quickstart"; }
check_readme() { with_ci_build -u SKIFF_BIN tests/release-checks/vm/readme --container --logs "$out/readme"; }
# Unoptimized: the question is whether a clone has all that the build needs. A user's `cargo install` does not
# read .cargo/config.toml, so it cannot share the dependencies of target/debug. Its own are kept for later
# runs.
check_cargo_install() {
    # Cargo ignores the modification times in its clones, so it would take skiff's crates of any earlier build
    # for fresh. The path of a wrapper is part of their hashes, and this one names the commit.
    ln -sf /usr/bin/env "$out/env"
    CARGO_INCREMENTAL=0 SKIFF_COMMIT=$product_commit RUSTC_WORKSPACE_WRAPPER=$out/env \
        cargo install --locked --debug --force --git "file://$PWD" --rev "$commit" \
        --root "$out/cargo" --target-dir "$target/cargo-install" skiff
    [ "$("$out/cargo/bin/skiff" --version)" = "skiff $(cargo pkgid --package skiff | sed 's/.*[#@]//')" ]
    unshare --net "$out/cargo/bin/skiff" --data-dir "$out/cargo/data" check
}

## Checks of the release's binaries and packages

check_doc_commands() { tests/release-checks/doc-commands; }
check_packages() { tests/ci/packages "$out/packages"; }
check_image() {
    tests/bench/image-size "$out"/packages/*-image-amd64.tar
    tests/release-checks/image "$out"/packages/*-image-amd64.tar
}
# As root, because the tests of in-place resize need cgroups.
check_conformance() {
    local harness=tests/release-checks/conformance
    $harness/run --out "$out/roles" --shell $harness/roles
    $harness/run --out "$out/conformance" --root
}
check_upgrades() { with_ci_build tests/release-checks/upgrade; }
check_programs() { with_ci_build tests/release-checks/operators; }
check_growth_on_node() { tests/release-checks/growth; }
check_volumes() { tests/release-checks/volumes/run --skiff "$SKIFF_BIN" --logs "$out/volumes"; }
# With a fixed seed, so that the result depends on the commit alone.
check_differential() {
    with_ci_build tests/compare/differential api --seed 2712
    with_ci_build tests/compare/differential emulated --seed 2712
    with_ci_build tests/compare/differential controllers
    with_ci_build tests/compare/differential dashboard
    with_ci_build tests/compare/differential envtest
}
check_runc_suite() { tests/oci/runc-suite; }
check_kernels() { with_ci_build tests/release-checks/vm/all; }
check_nfs() { tests/release-checks/vm/nfs; }
check_nested() { tests/release-checks/vm/nested; }
check_containers() { tests/release-checks/containers; }
check_resources() { tests/release-checks/vm/resources; }
check_scenario() { tests/release-checks/vm/scenario "$out"/packages/*_amd64.deb; }
check_arm64() { tests/release-checks/vm/arm64 "$out"/packages/*_{amd64,arm64}.deb; }
check_vagrant_default() { SKIFF_COMMIT=$product_commit tests/release-checks/vm/vagrant-libvirt "$out"/packages/*_amd64.deb default; }
check_vagrant_lifecycle() { tests/release-checks/vm/vagrant-libvirt "$out"/packages/*_amd64.deb lifecycle; }
check_vagrant_servers() { tests/release-checks/vm/vagrant-libvirt "$out"/packages/*_amd64.deb servers; }
check_virtualbox() { tests/release-checks/vm/virtualbox-box; }
