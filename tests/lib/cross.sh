# shellcheck shell=bash
# Sourced after packages.sh, by root on Debian 12 on x86-64.

# need_arm64_toolchain: installs what `./build --arch arm64` needs. Where rustup cannot add the target, RUSTC
# names Debian's compiler.
need_arm64_toolchain() {
    [[ $(dpkg --print-foreign-architectures) == *arm64* ]] || dpkg --add-architecture arm64
    need_packages gcc-aarch64-linux-gnu libc6-dev-arm64-cross libseccomp-dev:arm64 qemu-user-static
    [ ! -d "$(rustc --print target-libdir --target aarch64-unknown-linux-gnu)" ] || return 0
    if [ -d /usr/lib/rustlib/aarch64-unknown-linux-gnu ] || ! rustup target add aarch64-unknown-linux-gnu; then
        need_packages rustc-web libstd-rust-web-dev:arm64
        export RUSTC=/usr/bin/rustc
    fi
}
