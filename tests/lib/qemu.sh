# shellcheck shell=bash
# The host of QEMU guests. need_qemu also needs packages.sh.

# need_qemu PACKAGE...: installs QEMU's packages. Debian 12's would remove a qemu-utils from backports, so in
# that case they come from there too, through a private source list.
need_qemu() {
    local work apt
    if [[ $(dpkg-query -W -f '${Version}' qemu-utils 2>/dev/null) != *~bpo12* ]]; then
        need_packages qemu-utils "$@"
    elif [ "$(dpkg-query -W -f '${Status}\n' "$@" 2>/dev/null | grep -c 'ok installed')" -ne $# ]; then
        work=$(mktemp -d)
        mkdir -p "$work/lists/partial"
        sed '/^Suites:.*-updates/s/$/ bookworm-backports/' /etc/apt/sources.list.d/debian.sources >"$work/backports.sources"
        apt=(apt-get -qq -o "Dir::Etc::SourceList=$work/backports.sources" -o Dir::Etc::SourceParts=/dev/null
            -o "Dir::State::Lists=$work/lists" -o APT::Sandbox::User=root -o DPkg::Lock::Timeout=300)
        "${apt[@]}" update
        DEBIAN_FRONTEND=noninteractive "${apt[@]}" install -y --no-install-recommends -t bookworm-backports "$@"
        rm -r "$work"
    fi
}

# need_own_network: stops unless this shell is process 1 and its network namespace is new.
need_own_network() {
    [ $$ -eq 1 ] && [ -z "$(ip -o link show up)" ] && return 0
    echo "$0: not in namespaces of its own; unset VMDIR" >&2
    exit 1
}
