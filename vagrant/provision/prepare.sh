#!/bin/bash
# prepare.sh DEB: installs or upgrades the package and, for rootless mode, does everything else that needs
# root.
set -euo pipefail
# shellcheck source=vagrant/provision/lib.sh
. "$(dirname "$0")/lib.sh"
package=$1

need_packages ca-certificates uidmap dbus-user-session libpam-systemd busybox-static curl
# By content: two builds may have the same version, and reinstalling restarts the services.
stamp=/var/lib/skiff-package.sha256
checksum=$(sha256sum <"$package")
if ! command -v skiff >/dev/null || [ "$checksum" != "$(cat "$stamp" 2>/dev/null)" ]; then
    sudo dpkg --install "$package"
    sudo tee "$stamp" <<<"$checksum" >/dev/null
fi
[ "${SKIFF_MODE:-rootless}" = rootless ] || exit 0

user=$(id -un)
for kind in uid gid; do
    grep -qs "^$user:" "/etc/sub$kind" && continue
    sudo touch "/etc/sub$kind"
    first=$(awk -F: -v free=100000 '$2 + $3 > free {free = $2 + $3} END {print free}' "/etc/sub$kind")
    sudo usermod "--add-sub${kind}s" "$first-$((first + 65535))" "$user"
done

sudo loginctl enable-linger "$user"
# Pods get their grace period within the time that the user's service manager has to stop.
settings='[Service]
Delegate=cpu cpuset io memory pids
TimeoutStopSec=120'
# Drop-ins apply in the order of their names, and Ubuntu's timeout.conf allows 5 s.
drop_in=/etc/systemd/system/user@.service.d/zz-skiff.conf
# Release 0.2.0 wrote the same settings under another name. Restarting the manager for that would stop the
# pods.
if [ "$settings" = "$(cat "${drop_in/zz-/}" 2>/dev/null)" ]; then
    sudo mv "${drop_in/zz-/}" "$drop_in"
    sudo systemctl daemon-reload
fi
if [ "$settings" != "$(cat "$drop_in" 2>/dev/null)" ]; then
    sudo install -D -m 644 /dev/stdin "$drop_in" <<<"$settings"
    sudo systemctl daemon-reload
    # The manager looks for its controllers when it starts. Login sessions are not part of it.
    sudo systemctl restart "user@$(id -u).service"
fi
