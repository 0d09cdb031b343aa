# shellcheck shell=bash
# The steps of tests/release-checks/vm/scenario that configure the guests like other distributions.
: "${here:?}" "${package:?}"

# Ubuntu's five-second timeout, on a guest that release 0.2.0 provisioned. It stays for graceful_shutdown.
step_stop_timeout() {
    local before
    before=$(daemons 2; containers 2)
    on 2 sudo sh -e <<'SETUP'
printf '[Service]\nTimeoutStopSec=5\n' | install -D -m 644 /dev/stdin /usr/lib/systemd/system/user@.service.d/timeout.conf
cd /etc/systemd/system/user@.service.d
mv zz-skiff.conf skiff.conf
systemctl daemon-reload
SETUP
    skiff 2 check | grep 'kills pods after 5s'
    prepare 2
    skiff 2 check | grep '^ok *stop timeout *2min'
    expect "the processes" "$before" "$(daemons 2; containers 2)"
}

# Only Ubuntu's kernel can deny user namespaces to unconfined programs. Debian 13's denies them to a confined
# shell and its children.
step_user_namespaces() {
    if ! on 2 test -e /etc/apparmor.d/abi/4.0; then
        on 2 test ! -e /etc/apparmor.d/skiff
        echo "ok: AppArmor 3 cannot restrict user namespaces, and the package installs no profile for them"
        return
    fi
    expect "the agent's profile" "skiff (unconfined)" "$(on 2 "sudo cat /proc/$(pid_of 2 agent)/attr/current")"
    on 2 sudo apparmor_parser --replace --skip-cache <<'PROFILE'
abi <abi/4.0>,
profile restricted flags=(attach_disconnected) {
  capability, network, unix, dbus, signal, ptrace,
  /{,**} rwlkm,
  /** pix,
}
PROFILE
    on 2 'cp /usr/bin/skiff /var/tmp/skiff && ! aa-exec -p restricted -- env /var/tmp/skiff check' | grep '^MISSING *namespaces'
    on 2 'aa-exec -p restricted -- env /usr/bin/skiff check' | grep '^ok *namespaces'
}

# documented_rules ufw|firewall-cmd: prints the commands of docs/reference/requirements.md, for the guests'
# network.
documented_rules() {
    grep "^sudo $1 " "$here/../../../docs/reference/requirements.md" | sed 's|192.168.1.0/24|10.77.0.0/24|'
}

# has_egress N: a pod reaches the server on this host, and its Service by name.
# shellcheck disable=SC2016 # The pod expands its own script.
has_egress() {
    kubectl exec "$(replicas | awk -v node="n$1" '$2 == node {print $1}')" -- \
        sh -c 'for url in 10.77.0.1:8000 hello; do busybox timeout 20 wget -qO- "http://$url/" | busybox grep Hello || exit; done'
}

# check_firewall N ufw|firewall-cmd: the firewall blocks node ports until the documented rules open them.
check_firewall() {
    ! curl -s --noproxy '*' --max-time 5 "http://10.77.0.1$1:30080/" || fail "$2 on n$1 blocks nothing"
    documented_rules "$2" | on "$1" bash -e
    # Established connections and the relay would hide a wrong rule.
    timeout 20 bash -ec ": </dev/tcp/10.77.0.1$1/51820; : </dev/tcp/10.77.0.11/6443"
    # Pods may have left the nodes that were cut off.
    is_spread || spread_example
    await "$2 on n$1: every node port reaches every pod" serves_everywhere 1 2 3
    await "$2 on n$1: pods have egress and DNS" has_egress "$1"
}

# Each firewall starts under running pods: on the rootless server, and on the worker in root mode.
step_firewalls() {
    local n server
    mkdir -p "$VMDIR/www"
    echo Hello >"$VMDIR/www/index.html"
    busybox httpd -f -p 10.77.0.1:8000 -h "$VMDIR/www" &
    server=$!
    for n in 1 3; do
        on "$n" 'sudo ufw allow 22/tcp && sudo ufw --force enable'
        check_firewall "$n" ufw
        on "$n" 'sudo ufw disable && sudo systemctl start firewalld'
        await "firewalld on n$n has loaded its rules" on "$n" sudo firewall-cmd --state
        check_firewall "$n" firewall-cmd
        on "$n" sudo systemctl stop firewalld
    done
    kill "$server"
}

# On a fresh n3. rpm cannot see the dependencies, which dpkg installed.
step_rpm() {
    local before rpm=("${package%/*}"/skiff-*.x86_64.rpm)
    guest destroy 3
    boot 3
    echo root >"$VMDIR/n3.mode"
    on 3 'cat >skiff.rpm && sudo rpm --install --nodeps skiff.rpm && sudo rpm --verify --nodeps skiff' <"${rpm[0]}"
    install_skiff 3 server
    use_server 3
    kubectl apply -f "$here/../../../examples/hello.yaml"
    await "the example is served" serves_everywhere 3
    before=$(daemons 3)
    on 3 sudo rpm --reinstall --nodeps skiff.rpm
    await "the services have restarted" has_restarted 3 "$before"
    on 3 test -e /etc/apparmor.d/skiff-default
    skiff 3 uninstall --purge
    on 3 sudo rpm --erase skiff
    expect "files left" "" "$(on 3 'sudo find /usr /etc/apparmor.d -name "*skiff*"' || echo failed)"
}
