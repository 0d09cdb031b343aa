# Sourced by quickstart, test and the test scripts: provides packages, Rust and kubectl, and checks the machine.
#
# Whatever ./quickstart and ./test run uses provide_packages, which leaves no service behind. need_packages is for the suites
# that are run by hand on a machine set aside for them.

checkout=$(cd "$(dirname "$(readlink -f "${BASH_SOURCE[0]}")")/../.." && pwd)
# shellcheck source=tests/lib/debian-packages.sh
. "$checkout/tests/lib/debian-packages.sh"
# shellcheck source=tests/lib/preflight.sh
. "$checkout/tests/lib/preflight.sh"

# confirm QUESTION: asks on the terminal. Without one the answer is no.
confirm() {
    local answer
    [ -t 0 ] && [ -t 2 ] && read -r -p "$1 [y/N] " answer && [[ $answer == [yY]* ]]
}

# target_dir: prints the absolute path of Cargo's target directory.
target_dir() {
    (cd "$checkout" && realpath -m "${CARGO_TARGET_DIR:-target}")
}

# os_release NAME: prints a field of /etc/os-release.
os_release() {
    sed -n "s/^$1=//p" /etc/os-release 2>/dev/null | tr -d "\"'" || true
}

# distribution: prints the family of this machine's distribution: debian, fedora, arch or unknown.
distribution() {
    case " $(os_release ID) $(os_release ID_LIKE) " in
        *' debian '* | *' ubuntu '*) echo debian ;;
        *' fedora '* | *' rhel '*) echo fedora ;;
        *' arch '*) echo arch ;;
        *) echo unknown ;;
    esac
}

# as_root COMMAND...: runs the command, through sudo for an ordinary user.
as_root() {
    if [ "$(id -u)" -eq 0 ]; then "$@"; else sudo "$@"; fi
}

# install_command PACKAGE...: prints the command with which a user installs packages.
install_command() {
    case $(distribution) in
        debian) echo "sudo apt-get update && sudo apt-get install -y --no-install-recommends $*" ;;
        fedora) echo "sudo dnf install $*" ;;
        arch) echo "sudo pacman -S --needed $*" ;;
        *) echo "Install this distribution's equivalents of these Debian packages: $*" ;;
    esac
}

# may_install PACKAGE...: succeeds for root. Shows an ordinary user the command that installs the packages, and asks.
may_install() {
    [ "$(id -u)" -ne 0 ] || return 0
    printf 'Some packages are missing. This installs them:\n  %s\n' "$(install_command "$@")" >&2
    command -v sudo >/dev/null && confirm "Run it now?"
}

# need_packages PACKAGE...: installs the missing Debian packages, with their services. An ordinary user is asked first.
need_packages() {
    local missing=() apt=(as_root env DEBIAN_FRONTEND=noninteractive apt-get -qq -o DPkg::Lock::Timeout=300) package
    for package in "$@"; do
        [[ $(dpkg-query -W -f '${Status}' "$package" 2>/dev/null) == *'ok installed'* ]] || missing+=("$package")
    done
    [ ${#missing[@]} -eq 0 ] && return 0
    may_install "${missing[@]}" || exit 1
    echo "installing ${missing[*]}"
    "${apt[@]}" update
    "${apt[@]}" install -y --no-install-recommends "${missing[@]}" >/dev/null
}

# provide_packages PACKAGE...: provides packages of this distribution without adding a service. Says why if it fails.
provide_packages() {
    [ $# -gt 0 ] || return 0
    case $(distribution) in
        debian) provide_debian_packages "$@" ;;
        # packages_for names no package with a service for Fedora and Arch.
        fedora) may_install "$@" && as_root dnf install -y "$@" ;;
        arch) may_install "$@" && as_root pacman -S --needed --noconfirm "$@" ;;
        *)
            install_command "$@" >&2
            return 1
            ;;
    esac
}

# has_feature FEATURE: succeeds if the machine has it, however it was installed.
has_feature() {
    case $1 in
        compiler) cc -E -xc - <<<'#include <stdio.h>' ;;
        libseccomp) pkg-config --exists libseccomp ;;
        busybox) [[ $'\n'$(busybox --list) == *$'\nhttpd\n'* ]] ;;
        curl) command -v curl && compgen -G '/etc/ssl/certs/*' ;;
        *) command -v "$1" ;;
    esac >/dev/null 2>&1
}

# packages_for FEATURE...: prints this distribution's packages for the features that the machine lacks.
packages_for() {
    local feature family
    family=$(distribution)
    for feature; do
        if has_feature "$feature"; then continue; fi
        case $feature:$family in
            compiler:fedora | compiler:arch) printf '%s\n' gcc ;;
            compiler:*) printf '%s\n' gcc libc6-dev ;;
            libseccomp:fedora) printf '%s\n' libseccomp-devel pkgconf-pkg-config ;;
            libseccomp:arch) printf '%s\n' libseccomp pkgconf ;;
            libseccomp:*) printf '%s\n' libseccomp-dev pkg-config ;;
            newuidmap:fedora) echo shadow-utils ;;
            newuidmap:arch) echo shadow ;;
            newuidmap:*) echo uidmap ;;
            busybox:debian) echo busybox-static ;;
            curl:*) printf '%s\n' curl ca-certificates ;;
            *) echo "$feature" ;;
        esac
    done
}

# repository_commands PACKAGE...: on RHEL and its rebuilds, prints the commands that enable the repositories of
# those packages that dnf cannot find. One such package makes dnf install none.
repository_commands() {
    local package id version
    id=$(os_release ID) version=$(os_release VERSION_ID)
    version=${version%%.*}
    [ "$(distribution)" = fedora ] && [[ " $id $(os_release ID_LIKE) " == *' rhel '* || $id == ol ]] || return 0
    for package; do
        [[ $package == busybox || $package == libseccomp-devel ]] || continue
        if dnf --quiet list "$package" &>/dev/null </dev/null; then continue; fi
        case $package:$id in
            busybox:rhel | busybox:ol)
                echo "sudo dnf install https://dl.fedoraproject.org/pub/epel/epel-release-latest-$version.noarch.rpm  # EPEL has busybox"
                ;;
            busybox:*) echo "sudo dnf install epel-release  # EPEL has busybox" ;;
            *:rhel) echo "sudo subscription-manager repos --enable codeready-builder-for-rhel-$version-$(uname -m)-rpms  # CRB has $package" ;;
            *:ol) echo "sudo dnf config-manager --set-enabled ol${version}_codeready_builder  # CRB has $package" ;;
            *) echo "sudo dnf config-manager --set-enabled crb  # CRB has $package" ;;
        esac
    done
}

# provide_kubectl: makes sure that PATH has a kubectl that skiff supports. Like `skiff kubectl`, and into the same cache, it
# downloads the release that matches the API server if there is none. Says why if it fails.
provide_kubectl() {
    local program minor release url cache=${XDG_CACHE_HOME:-} links
    while read -r program; do
        minor=$(SKIFF_KUBECTL_PROBE=1 "$program" version --client --output=json 2>/dev/null </dev/null |
            sed -n 's/.*"gitVersion": *"v1\.\([0-9]*\).*/\1/p') || true
        [ "${minor:-0}" -lt 20 ] || break
    done < <(type -aP kubectl)
    if [ -z "$program" ]; then
        release=v1.$(sed -n 's/^pub const KUBERNETES_MINOR: &str = "\(.*\)";/\1/p' "$checkout/control/schema/src/lib.rs").0
        [[ $cache == /* ]] || cache=$HOME/.cache
        program=$cache/skiff/kubectl-$release
        url=${SKIFF_KUBECTL_MIRROR:-https://dl.k8s.io/release}
        url=${url%/}/$release/bin/linux/$(uname -m | sed 's/x86_64/amd64/; s/aarch64/arm64/')/kubectl
        [ -e "$program" ] || download_program "$url" "$program" || return 1
    fi
    [ "$program" != "$(type -P kubectl)" ] || return 0
    links=${XDG_CACHE_HOME:-$HOME/.cache}/skiff/bin
    mkdir -p "$links" && ln -sf "$program" "$links/kubectl" && export PATH=$links:$PATH
}

# download_program URL FILE: saves an executable, if it matches the checksum at URL.sha256.
download_program() (
    curl=(curl --fail --silent --show-error --globoff --location --connect-timeout 30 --speed-time 30)
    [[ $1 != https:* ]] || curl+=(--proto-redir '=https')
    echo "downloading $1" >&2
    mkdir -p "${2%/*}" && partial=$(mktemp "$2.XXXXXX") || exit 1
    trap 'rm -f "$partial"' EXIT
    checksum=$("${curl[@]}" --url "$1.sha256") && "${curl[@]}" --output "$partial" --url "$1" || exit 1
    checksum=${checksum%%[[:space:]]*}
    if [ "${checksum,,}  -" != "$(sha256sum <"$partial")" ]; then
        echo "$1 does not match its SHA-256 checksum" >&2
        exit 1
    fi
    chmod 755 "$partial" && mv "$partial" "$2"
)

# conda_environment PREFIX PACKAGE...: installs packages from conda-forge once. It starts over after an interrupted installation.
conda_environment() {
    [ ! -e "$1/.complete" ] || return 0
    rm -rf "$1"
    micromamba create --quiet --yes --prefix "$1" --channel conda-forge "${@:2}" >/dev/null && touch "$1/.complete"
}

# conda_program NAME PACKAGE: appends a program from conda-forge to PATH, unless it is there. Fails without micromamba.
conda_program() {
    local prefix
    prefix=$(target_dir)/$1
    if command -v "$1" >/dev/null; then return 0; fi
    if [ ! -e "$prefix/.complete" ]; then
        command -v micromamba >/dev/null || return 1
        conda_environment "$prefix" "$2" || return 1
    fi
    export PATH=$PATH:$prefix/bin
}

# need_kubernetes: installs the Kubernetes that skiff is compared with, unless KUBERNETES_BIN names one, and exports that variable.
need_kubernetes() {
    if [ -z "${KUBERNETES_BIN:-}" ]; then
        conda_environment "$(target_dir)/kubernetes" kubernetes-server=1.34 kubernetes-client=1.34 etcd
        KUBERNETES_BIN=$(target_dir)/kubernetes/bin
    fi
    export KUBERNETES_BIN
}

# without_test_package WHAT: reports something that only some tests need. With CI=true that is an error.
without_test_package() {
    if [ "${CI:-}" = true ]; then
        echo "With CI=true, the tests cannot go without $1." >&2
        exit 1
    fi
    echo "Going on without $1. The tests that are affected will be listed as skipped." >&2
}

# use_debian_kubectl: appends Debian's kubectl, the oldest supported one, to PATH as kubectl and as kubectl.1.MINOR.
# It is unpacked, because its package conflicts with other builds.
use_debian_kubectl() {
    local dir minor package=kubectl
    [ "$(os_release ID)" = debian ] || return 0
    [ "$(os_release VERSION_ID)" != 12 ] || package=kubernetes-client
    dir=$(unpacked_dir)/kubectl
    unpack_alone "$dir" "$package" || return 0
    dir+=/usr/bin
    if ! compgen -G "$dir/kubectl.1.*" >/dev/null; then
        minor=$("$dir/kubectl" version --client --output=json | sed -n 's/.*"minor": *"\([0-9]*\).*/\1/p')
        [ -z "$minor" ] || ln -sf kubectl "$dir/kubectl.1.$minor"
    fi
    export PATH=$PATH:$dir
}

# bypass_kubectl_dispatcher: if kubectl is the Google Cloud SDK's dispatcher, puts its plain kubectl of the same version first
# in PATH. The dispatcher asks the server for its version at each call, which adds a fifth to the call's CPU time.
bypass_kubectl_dispatcher() {
    local dir minor program
    minor=$(kubectl version --client --output=json | sed -n 's/.*"gitVersion": *"v1\.\([0-9]*\).*-dispatcher".*/\1/p')
    program=$(realpath "$(type -P kubectl)").1.$minor
    [ -x "$program" ] || return 0
    dir=$(unpacked_dir)/plain-kubectl
    mkdir -p "$dir" && ln -sf "$program" "$dir/kubectl" && export PATH=$dir:$PATH
}

# use_promtool: appends Debian's promtool to PATH, unless one is there. It is unpacked, because in Debian 12 its package
# would start a service.
use_promtool() {
    local dir package=promtool
    if command -v promtool >/dev/null; then return 0; fi
    [ "$(os_release ID)" = debian ] || return 1
    [ "$(os_release VERSION_ID)" != 12 ] || package=prometheus
    dir=$(unpacked_dir)/prometheus
    unpack_alone "$dir" "$package" && export PATH=$PATH:$dir/usr/bin
}

# The Debian packages of tests/oci/engines, tests/oci/crun-suite and .ci/lint.
engine_packages=(podman buildah containerd busybox-static umoci uidmap)
crun_suite_packages=(crun gcc libc6-dev libseccomp-dev dpkg-dev python3)
lint_packages=(shellcheck python3-venv)

# need_test_packages [--all]: provides everything that the tests of ./test use, and exports PATH.
# --all adds the packages of the other suites of `./test --all`, which would otherwise each call apt.
# shellcheck disable=SC2120 # The argument is optional.
need_test_packages() {
    local build dir packages=(uidmap busybox-static umoci skopeo docker-registry curl ca-certificates iproute2 iptables
        nftables libfaketime passt postgresql sqlite3 python3 python3-pip python3-venv openssl age pebble acl attr btrfs-progs e2fsprogs
        xfsprogs restic python3-grpcio chromium chromium-driver git gpg gpg-agent gpgconf rpm)
    if [ "${1:-}" = --all ]; then
        packages+=("${lint_packages[@]}")
        command -v npm >/dev/null || packages+=(npm)
        [ "$(id -u)" -ne 0 ] || packages+=("${engine_packages[@]}" "${crun_suite_packages[@]}")
    fi
    mapfile -t build < <(packages_for compiler libseccomp)
    if [ "$(distribution)" = debian ]; then
        provide_packages "${build[@]}" "${packages[@]}" ||
            without_test_package "$(missing_debian_packages "${packages[@]}" | paste -sd ' ')"
        use_debian_kubectl
        for dir in {,"$(unpacked_dir)/root"}/usr/lib/postgresql/*/bin; do
            [ ! -d "$dir" ] || PATH+=:$dir
        done
    else
        mapfile -t build < <(packages_for compiler libseccomp newuidmap busybox curl)
        provide_packages "${build[@]}" || true
        without_test_package "those equivalents of these Debian packages that you have not installed: ${packages[*]}"
    fi
    mapfile -t build < <(packages_for compiler libseccomp)
    if ! provide_packages "${build[@]}"; then
        echo "skiff cannot be built without ${build[*]}." >&2
        exit 1
    fi
    if provide_kubectl; then bypass_kubectl_dispatcher; else without_test_package kubectl; fi
    # Debian has no Helm.
    conda_program helm kubernetes-helm || without_test_package "Helm, which is fetched with micromamba if that is installed"
    export PATH
}

# need_cargo: finds a Rust toolchain that is recent enough, or offers to install rustup. Exits otherwise.
need_cargo() {
    offer_rustup
    check_rust
    report_problems
}

# offer_rustup: offers to install rustup if there is no Rust. It then fetches the toolchain in rust-toolchain.toml.
offer_rustup() {
    local packages
    if find_cargo; then return 0; fi
    confirm "Rust is not installed. Install it into ~/.cargo and ~/.rustup with the installer of rustup.rs?" || return 0
    mapfile -t packages < <(packages_for curl)
    provide_packages "${packages[@]}" || return 0
    # check_rust reports a failure.
    curl --proto '=https' --tlsv1.2 -sSf https://sh.rustup.rs | sh -s -- -y --profile minimal --default-toolchain none || true
}

# find_cargo: succeeds if cargo is in PATH, to which it adds rustup's directory if necessary.
find_cargo() {
    local dir=${CARGO_HOME:-$HOME/.cargo}/bin
    if command -v cargo >/dev/null; then return 0; fi
    [ -x "$dir/cargo" ] && export PATH=$dir:$PATH
}
