# shellcheck shell=bash
# Sourced by the provisioning scripts. They run as the guest's login user, who has sudo. SKIFF_MODE is
# "rootless" or "root".

# as_owner COMMAND...: runs a command as the user who runs skiff.
as_owner() {
    if [ "${SKIFF_MODE:-rootless}" = root ]; then sudo -H "$@"; else "$@"; fi
}

apt_get() {
    sudo DEBIAN_FRONTEND=noninteractive apt-get -qq -y -o DPkg::Lock::Timeout=300 --no-install-recommends "$@"
}

# need_packages PACKAGE...: contacts the mirror only if one is missing.
need_packages() {
    [ "$(dpkg-query -W -f '${Status}\n' "$@" 2>/dev/null | grep -c 'ok installed')" -ne $# ] || return 0
    apt_get update
    apt_get install "$@"
}
