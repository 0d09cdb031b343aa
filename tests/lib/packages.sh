# Sourced by quickstart and test: makes sure that Debian packages are installed.

# confirm QUESTION: asks on the terminal. Without one the answer is no.
confirm() {
    local answer
    [ -t 0 ] && [ -t 2 ] && read -r -p "$1 [y/N] " answer && [[ $answer == [yY]* ]]
}

# need_packages PACKAGE...: installs the missing ones. An ordinary user is asked first, and needs sudo.
need_packages() {
    local missing=() apt=(env DEBIAN_FRONTEND=noninteractive apt-get -qq -o DPkg::Lock::Timeout=300) package
    for package in "$@"; do
        dpkg-query -W -f '${Status}' "$package" 2>/dev/null | grep -q 'ok installed' || missing+=("$package")
    done
    [ ${#missing[@]} -eq 0 ] && return 0
    if [ "$(id -u)" -ne 0 ]; then
        echo "Some packages are missing. This installs them:" >&2
        echo "  sudo apt-get update && sudo apt-get install -y --no-install-recommends ${missing[*]}" >&2
        { command -v sudo >/dev/null && confirm "Run it now?"; } || exit 1
        apt=(sudo "${apt[@]}")
    fi
    echo "installing ${missing[*]}"
    "${apt[@]}" update
    "${apt[@]}" install -y --no-install-recommends "${missing[@]}" >/dev/null
}

# need_test_packages: everything that the tests of ./test use.
need_test_packages() {
    local packages=(gcc libc6-dev libseccomp-dev pkg-config uidmap busybox-static umoci skopeo docker-registry curl
        ca-certificates iproute2 iptables nftables libfaketime passt postgresql sqlite3 python3 python3-pip openssl age pebble
        acl attr btrfs-progs e2fsprogs xfsprogs restic python3-grpcio)
    command -v kubectl >/dev/null || packages+=(kubernetes-client)
    need_packages "${packages[@]}"
}

# need_cargo: finds a Rust toolchain, or offers to install rustup, which then fetches the one in rust-toolchain.toml.
need_cargo() {
    command -v cargo >/dev/null && return 0
    [ -r "$HOME/.cargo/env" ] && . "$HOME/.cargo/env"
    command -v cargo >/dev/null && return 0
    if ! confirm "Rust is not installed. Install it into ~/.cargo and ~/.rustup with the installer of rustup.rs?"; then
        echo "Rust is not installed: see https://rustup.rs, then run this again." >&2
        exit 1
    fi
    need_packages curl ca-certificates
    curl --proto '=https' --tlsv1.2 -sSf https://sh.rustup.rs | sh -s -- -y --profile minimal --default-toolchain none
    . "$HOME/.cargo/env"
}
