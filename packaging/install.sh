#!/bin/sh
# Installs or upgrades skiff and skiff-oci from a release. It starts and restarts nothing.
#
#     export SKIFF_RELEASE_URL=https://…
#     curl -fsSL "$SKIFF_RELEASE_URL/install.sh" | sh
#
# SKIFF_RELEASE_URL  the directory with SHA256SUMS and the tarballs: https, file, or http on loopback
#                    (default: the release that this copy of the script is a part of, if it knows its address)
# SKIFF_INSTALL_DIR  where the binaries go (default: /usr/local/bin for root, otherwise ~/.local/bin)
# SKIFF_SHA256       the checksum that the tarball must have, whatever the server says

# The shell runs nothing before it has read the closing brace, so a truncated script has no effect.
{
    set -eu
    # `./package -u` fills this in.
    published_url=''

    die() {
        printf 'install.sh: %s\n' "$*" >&2
        exit 1
    }

    read_settings() {
        [ $# -eq 0 ] || die "takes no arguments: set SKIFF_RELEASE_URL, and optionally SKIFF_INSTALL_DIR and SKIFF_SHA256"
        url=${SKIFF_RELEASE_URL:-$published_url}
        [ -n "$url" ] || die "set SKIFF_RELEASE_URL to the directory that has the release's SHA256SUMS"
        # Whoever can alter a plain HTTP download can alter its checksum too.
        printf '%s\n' "$url" | grep -Eq '^(https://|file://|http://(localhost|127\.0\.0\.1|\[::1\])(:[0-9]+)?(/|$))' ||
            die "SKIFF_RELEASE_URL must start with https:// or file://; http:// is for loopback only"
        case $(uname -sm) in
            'Linux x86_64') machine=x86_64 ;;
            'Linux aarch64') machine=aarch64 ;;
            *) die "skiff needs Linux on x86_64 or aarch64, and this is $(uname -sm)" ;;
        esac
        for program in curl gzip sha256sum tar; do
            command -v "$program" >/dev/null || die "$program is not installed"
        done
        if [ "$(id -u)" -eq 0 ]; then
            directory=${SKIFF_INSTALL_DIR:-/usr/local/bin}
        else
            directory=${SKIFF_INSTALL_DIR:-${HOME:?}/.local/bin}
        fi
        case $directory in
            /*) ;;
            *) die "SKIFF_INSTALL_DIR must be an absolute path" ;;
        esac
    }

    # Works inside the destination: a rename is then atomic, the files get its SELinux label, and /tmp may be
    # noexec.
    prepare_directory() {
        work='' existing=$directory
        while [ ! -e "$existing" ]; do existing=$(dirname "$existing"); done
        trap clean_up EXIT
        trap 'exit 1' HUP INT PIPE TERM
        umask 022
        { mkdir -p "$directory" && work=$(mktemp -d "$directory/.skiff-install.XXXXXX"); } ||
            die "cannot write to $directory: set SKIFF_INSTALL_DIR"
    }

    # Removes the downloads, and the directories that this run created if they are empty.
    clean_up() {
        [ -z "$work" ] || rm -rf "$work"
        while [ "$directory" != "$existing" ] && rmdir "$directory" 2>/dev/null; do directory=$(dirname "$directory"); done
    }

    # download NAME MAX_BYTES. Messages leave out the URL, which may hold a password.
    download() {
        curl --fail --silent --show-error --globoff --location --proto-redir =https --connect-timeout 30 --speed-time 60 \
            --max-filesize "$2" --output "$work/$1" "${url%/}/$1" || die "cannot download $1 from SKIFF_RELEASE_URL"
    }

    download_tarball() {
        download SHA256SUMS 1000000
        entry=$(tr -d '\r' <"$work/SHA256SUMS" | grep -E "^[0-9a-f]{64} [ *]skiff-[0-9A-Za-z.+-]+-linux-$machine\.tar\.gz\$") ||
            die "SHA256SUMS lists no tarball for $machine"
        [ "$(echo "$entry" | wc -l)" -eq 1 ] || die "SHA256SUMS lists several tarballs for $machine"
        tarball=${entry##*[ *]}
        download "$tarball" 1000000000
        actual=$(sha256sum <"$work/$tarball" | cut -c1-64)
        [ "$actual" = "${entry%% *}" ] || die "$tarball does not match its checksum in SHA256SUMS"
        [ "$actual" = "$(echo "${SKIFF_SHA256-$actual}" | tr A-F a-f)" ] || die "$tarball does not match SKIFF_SHA256"
    }

    # Unpacks to standard output, so that the archive decides no path, owner or mode.
    unpack() {
        [ ! -d "$directory/$1" ] || die "$directory/$1 is a directory"
        tar -xzOf "$work/$tarball" "${tarball%.tar.gz}/bin/$1" >"$work/$1" || die "cannot unpack $1 from $tarball"
        chmod 755 "$work/$1"
        { version=$("$work/$1" --version </dev/null) && [ -n "$version" ]; } || die "$1 from $tarball does not run in $directory"
        sync "$work/$1"
    }

    read_settings "$@"
    prepare_directory
    download_tarball
    unpack skiff-oci
    unpack skiff
    next="Run 'skiff check' next."
    [ ! -e "$directory/skiff" ] || next="A running server or agent keeps its version until you restart it."
    trap '' HUP INT TERM
    mv -f "$work/skiff-oci" "$work/skiff" "$directory/"
    printf 'Installed %s in %s. %s\n' "$version" "$directory" "$next"
    if ! found=$(command -v skiff); then
        printf 'Add %s to PATH.\n' "$directory" >&2
    elif [ "$(readlink -f "$found")" != "$(readlink -f "$directory/skiff")" ]; then
        printf 'PATH finds %s instead.\n' "$found" >&2
    fi
}
