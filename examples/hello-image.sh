#!/bin/sh
# Makes the image of hello.yaml from this machine's static busybox and imports it, so that the example needs no registry.
# Run it on a server, as the user who runs skiff.
set -eu
busybox=$(command -v busybox) || busybox=
if [ -z "$busybox" ] || ldd "$busybox" >/dev/null 2>&1; then
    echo "hello-image.sh needs a static busybox (Debian and Ubuntu: busybox-static; Fedora: busybox)" >&2
    exit 1
fi
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
cd "$work"
umask 022
mkdir -p root/bin root/tmp
chmod 1777 root/tmp
cp "$busybox" root/bin/busybox
for applet in sh httpd hostname mkdir cat echo ls ps sleep wget nslookup; do
    ln -s busybox "root/bin/$applet"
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
tar -cf image.tar manifest.json config.json layer.tar
skiff image import image.tar
