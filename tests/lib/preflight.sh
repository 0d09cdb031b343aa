# shellcheck shell=bash
# Checks of the machine that run before the build, when there is no `skiff check` yet. Sourced by packages.sh.
# A check records what it finds with `problem`, so that report_problems can list everything at once.

problems=()

# problem DESCRIPTION REMEDY...: records something that would make the run fail. Each remedy is one line.
problem() {
    problems+=("- $1$(printf '\n    %s' "${@:2}")")
}

# report_problems: prints the recorded problems and exits, if there are any.
report_problems() {
    [ ${#problems[@]} -gt 0 ] || return 0
    printf '\nThis machine is not ready. Correct the following, then run the command again.\n' >&2
    printf '%s\n' "${problems[@]}" >&2
    exit 1
}

# kernel_setting_is NAME VALUE: compares a sysctl, which this kernel may lack.
kernel_setting_is() {
    [ "$(cat "/proc/sys/${1//.//}" 2>/dev/null)" = "$2" ]
}

# apparmor_restricts_namespaces: succeeds where only programs with a profile get user namespaces, as on Ubuntu
# 24.04.
apparmor_restricts_namespaces() {
    [ "$(id -u)" -ne 0 ] && kernel_setting_is kernel.apparmor_restrict_unprivileged_userns 1
}

# check_kernel: checks the version of Linux.
check_kernel() {
    if ! printf '%s\n' 5.13 "$(uname -r)" | sort --version-sort --check=quiet; then
        problem "Linux $(uname -r) is too old: skiff needs 5.13." "Install a newer kernel."
    fi
}

# check_namespaces: tries to create the namespaces of a node. The caller deals with AppArmor's restriction.
check_namespaces() {
    local setting='' error
    if [ "$(id -u)" -eq 0 ]; then
        error=$(unshare --mount --net true 2>&1) ||
            problem "Root cannot create namespaces here ($error)." "In a container, see docs/reference/requirements.md."
        return 0
    fi
    kernel_setting_is kernel.unprivileged_userns_clone 0 && setting=kernel.unprivileged_userns_clone=1
    kernel_setting_is user.max_user_namespaces 0 && setting=user.max_user_namespaces=15000
    if [ -n "$setting" ]; then
        problem "User namespaces are switched off." \
            "echo $setting | sudo tee -a /etc/sysctl.d/60-skiff.conf && sudo sysctl --system"
    elif ! apparmor_restricts_namespaces && ! error=$(unshare --user --map-root-user --mount --net true 2>&1); then
        problem "You cannot create user namespaces here ($error)." \
            "Allow them in the container engine or the security module that forbids them."
    fi
}

# check_apparmor_profile PROGRAM: where AppArmor restricts user namespaces, offers a profile that allows them
# for this path alone. The profile and its name are those of `skiff check --apparmor-profile`.
check_apparmor_profile() {
    local program name quoted profile file command
    apparmor_restricts_namespaces || return 0
    program=$(realpath -m "$1") name=${program#/}
    name=${name//[^a-zA-Z0-9]/.}
    [ "$program" != /usr/bin/skiff ] || name=skiff
    [ ! -e "/etc/apparmor.d/$name" ] || return 0
    # shellcheck disable=SC2001 # Before version 5.2, bash cannot refer to the match in a replacement.
    quoted=$(sed 's/[]["\\*?{}^@]/\\&/g' <<<"$program")
    profile=$(<"${checkout:?}/packaging/apparmor/skiff")
    file=$(mktemp -t skiff-apparmor.XXXXXX)
    printf '%sprofile %s "%s"%s\n' "${profile%%profile skiff \"*}" "$name" "$quoted" "${profile#*\"/usr/bin/skiff\"}" >"$file"
    # The profile is loaded first, so that its file in /etc proves that loading it worked.
    printf -v command 'sudo apparmor_parser -r %q && sudo install -m 644 %q %q' "$file" "$file" "/etc/apparmor.d/$name"
    if command -v sudo >/dev/null &&
        confirm "AppArmor restricts user namespaces. This allows them for $program alone:"$'\n'"  $command"$'\nRun it now?' &&
        sudo apparmor_parser -r "$file" && sudo install -m 644 "$file" "/etc/apparmor.d/$name"; then
        rm "$file"
        return 0
    fi
    problem "AppArmor restricts user namespaces. This allows them for $program alone:" "$command"
}

# check_subordinate_ids: prints a note if this user has no range. That is no problem, because pods then run
# with one user.
check_subordinate_ids() {
    local user first
    [ "$(id -u)" -ne 0 ] || return 0
    user=$(id -un 2>/dev/null) || user=$(id -u)
    # getsubids also knows ranges from SSSD.
    if getsubids "$user" >/dev/null 2>&1 && getsubids -g "$user" >/dev/null 2>&1; then return 0; fi
    if has_range /etc/subuid "$user" && has_range /etc/subgid "$user"; then return 0; fi
    first=$({ cat /etc/subuid /etc/subgid 2>/dev/null || true; } |
        awk -F: -v end=100000 '$2 + $3 > end {end = $2 + $3} END {printf "%.0f", end}')
    echo "Note: you have no subordinate IDs, so pods can have only one user, which many images cannot run with. To add a range:" >&2
    printf '    sudo usermod --add-subuids %s --add-subgids %s %q\n' "$first-$((first + 65535))"{,} "$user" >&2
}

# has_range FILE USER: succeeds if the file lists this user, by name or by number.
has_range() {
    grep -qxF -e "$2" -e "$(id -u)" < <(cut -d: -f1 "$1" 2>/dev/null)
}

# nearest_dir PATH: prints the path, or else its nearest ancestor that exists.
nearest_dir() {
    if [ -d "$1" ]; then echo "$1"; else nearest_dir "$(dirname -- "$1")"; fi
}

# check_data_dir DIR: checks that a cluster can keep its data there.
check_data_dir() {
    local existing type size free remedy="Choose another directory: ./quickstart --data-dir DIR"
    existing=$(nearest_dir "$1")
    read -r type size free < <(df --output=fstype,size,avail --block-size=1M -- "$existing" | tail -n 1)
    if [ ! -w "$existing" ]; then
        problem "You cannot write to $existing, where the cluster's data would go." "$remedy"
    elif [[ $type =~ ^(overlay|nfs4?|ecryptfs)$ ]]; then
        problem "$1 is on $type, which cannot hold the files of containers." "$remedy"
    # An import of an image must leave a tenth of the disk free, or 2 GiB if that is less.
    elif [ "$free" -lt $((size / 10)) ] && [ "$free" -lt 2048 ]; then
        problem "The disk of $1 has $free MiB free, which is too little for a node to accept images." "Free some space." "$remedy"
    fi
}

# check_disk_space DIR GIGABYTES: checks that DIR can grow to this size. What it holds already counts towards
# that.
check_disk_space() {
    local free used=0 needed=$(($2 * 1000))
    free=$(df --output=avail --block-size=1MB "$(nearest_dir "$1")" | tail -n 1)
    [ "$free" -lt "$needed" ] || return 0
    [ ! -d "$1" ] || used=$(du --summarize --block-size=1MB "$1" 2>/dev/null | cut -f1) || true
    [ $((free + used)) -lt "$needed" ] || return 0
    problem "The build needs $((needed - used)) MB in $1, and $((free)) MB are free." \
        "Free some space, or set CARGO_TARGET_DIR to a directory on another disk."
}

# check_port PORT REMEDY [ADDRESSES]: checks that nothing listens on a TCP port.
# ADDRESSES is a pattern for the hexadecimal addresses of /proc/net/tcp that matter. By default all do.
check_port() {
    local pattern
    printf -v pattern '^ *[0-9]+: (%s):%04X [0-9A-F:]+ 0A ' "${3:-[0-9A-F]+}" "$1"
    if grep -qsE "$pattern" /proc/net/tcp /proc/net/tcp6; then
        problem "TCP port $1 is in use. \`sudo ss -ltnp 'sport = $1'\` shows by what." "$2"
    fi
}

# check_rust: checks for a Rust that is at least as recent as Cargo.toml demands.
check_rust() {
    local needed found
    needed=$(sed -n 's/^rust-version = "\(.*\)"/\1/p' "${checkout:?}/Cargo.toml")
    if ! find_cargo; then
        problem "Rust is not installed." "Install rustup (https://rustup.rs), which fetches the version that skiff needs."
    # In the checkout, rustup selects the toolchain of rust-toolchain.toml, and fetches it if necessary.
    elif ! found=$(cd "$checkout" && "${RUSTC:-rustc}" --version); then
        problem "rustc does not run." "With rustup, run \`rustup toolchain install\` in $checkout."
    elif found=${found#* } && ! printf '%s\n' "$needed" "${found%% *}" | sort --version-sort --check=quiet; then
        problem "Rust ${found%% *} is too old: skiff needs $needed." \
            "Install rustup (https://rustup.rs), and put ~/.cargo/bin first in PATH."
    fi
}

# check_machine_for_tests: the checks of ./test. Exits if one fails. need_test_packages deals with packages
# and kubectl.
check_machine_for_tests() {
    check_namespaces
    if apparmor_restricts_namespaces; then
        problem "AppArmor restricts user namespaces, which many test programs create. This allows them until the next boot:" \
            "sudo sysctl kernel.apparmor_restrict_unprivileged_userns=0"
    fi
    check_subordinate_ids
    check_disk_space "$(target_dir)" 15
    offer_rustup
    check_rust
    report_problems
}
