# shellcheck shell=bash
# Provides Debian and Ubuntu packages without adding, starting or restarting a service. Sourced by
# packages.sh.
#
# A package that ships a systemd unit, an init script or a cron job is unpacked into a private directory
# instead of being installed, and so is every package that depends on it. dpkg never learns of these packages,
# so none of their scripts can run, not even when a later `apt-get` completes an interrupted installation. All
# other packages are installed.

# unpacked_dir: prints the directory of the unpacked packages. It holds their files in root/ and their
# programs in bin/.
unpacked_dir() {
    local dir parent
    dir=$(target_dir)/unpacked
    # Root runs some tests as another user, who must be able to reach the programs.
    parent=$dir
    while [ "$(id -u)" -eq 0 ] && [ -n "$parent" ]; do
        if [ -d "$parent" ] && [[ $(stat -c %A "$parent") != *[xt] ]]; then
            dir=/var/cache/skiff-unpacked
            break
        fi
        parent=${parent%/*}
    done
    echo "$dir/$(os_release ID)-$(os_release VERSION_ID)"
}

# use_unpacked_programs: appends the unpacked programs to PATH, behind the machine's own.
use_unpacked_programs() {
    local dir
    for dir in /usr/sbin /sbin "$(unpacked_dir)/bin"; do
        [[ :$PATH: == *":$dir:"* ]] || PATH+=:$dir
    done
    export PATH
}

# missing_debian_packages PACKAGE...: prints those that are neither installed nor unpacked.
missing_debian_packages() {
    local package installed dir
    dir=$(unpacked_dir)
    installed=$(dpkg-query -W -f '${db:Status-Status} ${Package}\n' "$@" 2>/dev/null) || true
    for package; do
        [[ $'\n'$installed$'\n' == *$'\n'"installed $package"$'\n'* ]] || [ -e "$dir/complete/$package" ] || echo "$package"
    done | sort -u
}

# ships_service ARCHIVE: succeeds if the package has a systemd unit, an init script or a cron job.
ships_service() {
    local files
    # The control files list the contents, and are much quicker to read than the contents.
    files=$(dpkg-deb --info "$1" md5sums 2>/dev/null) || files=$(dpkg-deb --contents "$1")
    files+=$'\n'$(dpkg-deb --info "$1" conffiles 2>/dev/null) || true
    grep -qE '[ /](lib|etc)/systemd/(system|user)/.|[ /]etc/(init\.d|cron\.[a-z]+)/.' <<<"$files"
}

# classify_packages DIR PACKAGE...: sorts the archives in DIR, which are these packages and their missing
# dependencies. Prints "unpack NAME" for those that must not be installed, and "install NAME" for those that
# apt is to be asked for.
classify_packages() {
    local archive
    for archive in "$1"/*.deb; do
        [ -e "$archive" ] || continue
        if ships_service "$archive"; then printf 'service\t'; else printf 'plain\t'; fi
        # shellcheck disable=SC2016 # dpkg-deb expands the fields.
        dpkg-deb --show --showformat '${Package}\t${Source}\t${Provides}\t${Pre-Depends},${Depends}\n' "$archive"
    done | awk -F '\t' -v requested=" ${*:2} " '
        function names(list, into) { gsub(/\([^)]*\)|:any| /, "", list); return split(list, into, /[,|]/) }
        function add(list, set,    each, i) { for (i = names(list, each); i > 0; i--) if (each[i] != "") set[each[i]] = 1 }
        function any(list, set,    each, i) { for (i = names(list, each); i > 0; i--) if (each[i] in set) return 1; return 0 }
        function is_requested(package) { return index(requested, " " package " ") }
        { sub(/ .*/, "", $3); kind[$2] = $1; source[$2] = $3 == "" ? $2 : $3; provides[$2] = $2 "," $4; depends[$2] = $5 }
        END {
            do {
                changed = 0
                for (package in kind) {
                    if (package in unpacked) continue
                    # Programs and data from one source, such as chromium and chromium-common, look for each
                    # other side by side.
                    is_sibling = source[package] in unpacked_sources && package !~ /^lib/
                    if (kind[package] == "plain" && !is_sibling && !any(depends[package], absent)) continue
                    unpacked[package] = unpacked_sources[source[package]] = changed = 1
                    add(provides[package], absent)
                    # A service that is merely a dependency never runs, so it can do without its own
                    # dependencies.
                    if (kind[package] == "plain" || is_requested(package)) add(depends[package], needed)
                }
            } while (changed)
            for (package in kind) {
                if (package in unpacked) print "unpack", package
                else if (is_requested(package) || any(provides[package], needed)) print "install", package
            }
        }' | sort
}

# update_package_lists: fetches apt's lists. An ordinary user gets private ones, which need no sudo.
update_package_lists() {
    [ "$(id -u)" -eq 0 ] || mkdir -p "$(unpacked_dir)/apt/lists/partial" || return 1
    # One unreachable source fails the update, but the others may have all that is needed.
    with_lists apt-get -qq update || true
}

# with_lists APT_PROGRAM ARGUMENT...: runs apt-get or apt-cache with the lists of update_package_lists.
with_lists() {
    local dir options=()
    dir=$(unpacked_dir)/apt
    [ "$(id -u)" -eq 0 ] || options=(-o "Dir::State::lists=$dir/lists" -o "Dir::Cache=$dir")
    LC_ALL=C "$1" "${options[@]}" "${@:2}"
}

# planned_packages PACKAGE...: prints the packages that `apt-get install` would install or upgrade. Fails if
# it would remove one.
planned_packages() {
    local plan removed
    plan=$(with_lists apt-get --simulate --no-install-recommends install "$@") || return 1
    # busybox-static is the same program as the busybox that it replaces.
    removed=$(awk '$1 == "Remv" && $2 != "busybox" {print $2}' <<<"$plan" | paste -sd ' ')
    if [ -n "$removed" ]; then
        echo "Installing the missing packages would remove $removed." >&2
        return 1
    fi
    awk '$1 == "Inst" {print $2}' <<<"$plan"
}

# download_archives DIR PACKAGE...: downloads into DIR.
download_archives() {
    (cd "$1" && with_lists apt-get -qq -o "APT::Sandbox::User=$(id -un)" download "${@:2}")
}

# download_plan DIR PACKAGE...: downloads the packages and their missing dependencies.
# Sets `planned` to their names, and `available` to those of the arguments that this distribution has.
download_plan() {
    local names archive
    names=$(with_lists apt-cache policy "${@:2}" |
        awk '/^[^ ]/ {name = substr($1, 1, length($1) - 1)} $1 == "Candidate:" && $2 != "(none)" {print name}')
    mapfile -t available < <(printf '%s' "$names")
    planned=()
    if [ ${#available[@]} -eq 0 ]; then
        rm -f "$1"/*.deb
        return 0
    fi
    names=$(planned_packages "${available[@]}") || return 1
    mapfile -t planned < <(printf '%s' "$names")
    download_archives "$1" "${planned[@]}" || return 1
    # An interrupted run may have left archives of other packages or versions.
    names=$(cd / && with_lists apt-get -qq --print-uris download "${planned[@]}") || return 1
    for archive in "$1"/*.deb; do
        [[ $names == *" ${archive##*/} "* ]] || rm -f "$archive"
    done
}

# link_programs ARCHIVE DIR: makes the programs of an unpacked package available in DIR/bin.
link_programs() {
    local file name program libraries
    libraries=lib/$(uname -m)-linux-gnu
    while read -r file; do
        name=${file##*/} program=$2/root/${file#./}
        # A launcher script, such as Chromium's, names the absolute path of the real program.
        [ ! -f "$2/root/usr/lib/$name/$name" ] || program=$2/root/usr/lib/$name/$name
        [ -x "$program" ] || continue
        rm -f "$2/bin/$name"
        # The paths are relative, so that the checkout can be moved.
        if [[ $(ldd "$program" 2>&1) == *'not found'* ]]; then
            # shellcheck disable=SC2016 # The launcher expands its own variables.
            printf '#!/bin/bash\nroot=${0%%/*}/../root\nLD_LIBRARY_PATH=$root/usr/%s:$root/%s exec "$root"/%q "$@"\n' \
                "$libraries" "$libraries" "${program#"$2/root/"}" >"$2/bin/$name"
            chmod 755 "$2/bin/$name"
        else
            ln -s "../${program#"$2/"}" "$2/bin/$name"
        fi || return 1
    done < <(dpkg-deb --fsys-tarfile "$1" | tar --list | grep -E '^\./(usr/)?s?bin/[^/]+$')
}

# provide_debian_packages PACKAGE...: installs or unpacks the missing ones. Says why if it fails.
provide_debian_packages() {
    local dir
    use_unpacked_programs
    [ -n "$(missing_debian_packages "$@")" ] || return 0
    dir=$(unpacked_dir)
    (
        umask 022
        mkdir -p "$dir"/{archives,bin,complete,root} || exit 1
        # `./test --all` runs several scripts at once.
        exec 9>"$dir/lock" && flock 9 || exit 1
        mapfile -t missing < <(missing_debian_packages "$@")
        [ ${#missing[@]} -eq 0 ] || install_or_unpack "$dir" "${missing[@]}" 9>&-
    )
}

# check_plan PACKAGE...: fails if installing these would touch a package other than `planned`, or one of
# `unpack`.
check_plan() {
    local package changed
    changed=$(planned_packages "$@") || return 1
    for package in $changed; do
        [[ " ${planned[*]} " != *" $package "* || " ${unpack[*]} " == *" $package "* ]] || continue
        echo "Installing the missing packages would also install or upgrade $package, which may start or restart a service." >&2
        echo "Bring the machine up to date first: sudo apt-get update && sudo apt-get upgrade" >&2
        return 1
    done
}

# install_planned ARCHIVES PACKAGE...: installs packages from the directory ARCHIVES, if their plan is safe
# and the user agrees.
install_planned() {
    local status=0
    check_plan "${@:2}" && may_install "${@:2}" || return 1
    [ "$(id -u)" -eq 0 ] || as_root apt-get -qq update || true
    echo "installing ${*:2}" >&2
    # Ubuntu's needrestart would restart every service that uses an upgraded library.
    as_root env DEBIAN_FRONTEND=noninteractive NEEDRESTART_SUSPEND=1 apt-get -qq -o DPkg::Lock::Timeout=300 \
        -o "Dir::Cache::archives=$1" install -y --no-install-recommends "${@:2}" >/dev/null || status=1
    # apt leaves a directory that only root can read, on which `cargo clean` would fail.
    rmdir "$1/partial" 2>/dev/null || true
    return $status
}

# install_or_unpack DIR PACKAGE...: does the work of provide_debian_packages, which holds the lock.
install_or_unpack() {
    local dir=$1 available planned unpack install package classes is_installed=true
    shift
    echo "downloading $*" >&2
    update_package_lists && download_plan "$dir/archives" "$@" || return 1
    classes=$(classify_packages "$dir/archives" "$@") || return 1
    mapfile -t unpack < <(sed -n 's/^unpack //p' <<<"$classes")
    mapfile -t install < <(sed -n 's/^install //p' <<<"$classes")
    # apt upgrades an installed package only where another one requires that.
    [ ${#install[@]} -eq 0 ] || mapfile -t install < <(missing_debian_packages "${install[@]}")

    # Unpacking needs no sudo, so it goes on without the installation, and most tests can still run.
    [ ${#install[@]} -eq 0 ] || install_planned "$dir/archives" "${install[@]}" || is_installed=false

    [ ${#unpack[@]} -eq 0 ] || echo "unpacking into $dir, so that no service starts: ${unpack[*]}" >&2
    for package in "${unpack[@]}"; do
        dpkg-deb --extract "$dir/archives/${package}_"*.deb "$dir/root" || return 1
    done
    for package in "${available[@]}"; do
        [[ " ${unpack[*]} " == *" $package "* ]] || continue
        link_programs "$dir/archives/${package}_"*.deb "$dir" || return 1
        # An unpacked package is complete only with its installed dependencies.
        ! $is_installed || touch "$dir/complete/$package" || return 1
    done
    $is_installed || return 1
    rm -f "$dir"/archives/*.deb
    [ ${#available[@]} -lt $# ] || return 0
    echo "apt finds no package named $(missing_debian_packages "$@" | paste -sd ' ')" >&2
    return 1
}

# unpack_alone DIR PACKAGE...: unpacks packages into a new DIR, without their dependencies and without sudo.
unpack_alone() (
    [ ! -d "$1" ] || exit 0
    umask 022
    mkdir -p "${1%/*}" && work=$(mktemp -d "$1.XXXXXX") || exit 1
    trap 'rm -rf "$work"' EXIT
    update_package_lists && download_archives "$work" "${@:2}" || exit 1
    for archive in "$work"/*.deb; do
        dpkg-deb --extract "$archive" "$work/root" || exit 1
    done
    mv -T "$work/root" "$1" 2>/dev/null || [ -d "$1" ]
)
