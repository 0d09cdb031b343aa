#!/bin/sh
# Makes the image of hello.yaml from this machine's busybox and imports it, so that the example needs no
# registry. Run it on a server, as the user who runs skiff. `hello-image.sh ARCHIVE` writes the image to a
# file instead.
set -eu
archive=${1:+$(realpath -- "$1")}
if ! busybox=$(command -v busybox) || ! "$busybox" --list | grep -x httpd >/dev/null; then
    echo "hello-image.sh needs a busybox with httpd (Debian and Ubuntu: busybox-static; Fedora and Arch: busybox)" >&2
    exit 1
fi
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
cd "$work"
umask 022
mkdir -p root/bin root/tmp
chmod 1777 root/tmp
cp "$busybox" root/bin/busybox
for applet in sh httpd cat ls echo sleep wget nc ps env id hostname nslookup kill sed grep date mkdir rm touch ln stat \
    head tail wc true false test seq cut sort uniq tr ip ping mount df du chmod chown find tar vi top; do
    ln -s busybox "root/bin/$applet"
done
# A static busybox has no libraries.
ldd "$busybox" 2>/dev/null | grep -o '/[^ ]* (' | while read -r library _; do
    install -D "$library" "root$library"
done
cat >root/bin/serve <<'SERVE'
#!/bin/sh
mkdir -p /tmp/www
echo "Hello from $(hostname)" >/tmp/www/index.html
# As process 1, httpd would ignore SIGTERM.
trap exit TERM
httpd -f -p 8080 -h /tmp/www &
wait
SERVE
chmod 755 root/bin/serve
tar -C root --sort=name --mtime=@0 --owner=0 --group=0 --numeric-owner -cf layer.tar .

case $(uname -m) in
    x86_64) architecture=amd64 ;;
    aarch64) architecture=arm64 ;;
    *) architecture=$(uname -m) ;;
esac
# The format of `docker save`.
cat >config.json <<CONFIG
{"os": "linux", "architecture": "$architecture", "config": {"Entrypoint": ["/bin/serve"], "Env": ["PATH=/bin"]},
 "rootfs": {"type": "layers", "diff_ids": ["sha256:$(sha256sum layer.tar | cut -d' ' -f1)"]}}
CONFIG
echo '[{"Config": "config.json", "RepoTags": ["127.0.0.1:5000/hello:v1"], "Layers": ["layer.tar"]}]' >manifest.json
tar -cf - manifest.json config.json layer.tar >"${archive:-image.tar}"
[ -n "$archive" ] || skiff image import image.tar
