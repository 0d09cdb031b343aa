#!/bin/bash
# cluster.sh COMMAND: what the host asks of a guest.
#
#   installed                  succeeds if this guest has skiff's services
#   forget NAME                on a server: removes a destroyed machine's Node and its control-plane membership
#   invite NAME server|agent   on a server: forgets an earlier machine of that name and prints a join token
#   kubeconfig ADDRESS         on a server: prints a kubeconfig for the host
set -euo pipefail
# shellcheck source=vagrant/provision/lib.sh
. "$(dirname "$0")/lib.sh"

forget() {
    local member
    member=$(as_owner skiff server list | awk -v name="$1" '$2 == name {print $1}')
    [ -z "$member" ] || as_owner skiff server remove "$member"
    as_owner skiff kubectl delete node "$1" --ignore-not-found
}

case $1 in
    installed) [ -e ~/.config/systemd/user/skiff-agent.service ] || [ -e /etc/systemd/system/skiff-agent.service ] ;;
    forget) forget "$2" ;;
    invite)
        forget "$2" >&2
        kind=()
        [ "$3" = agent ] || kind=(--server)
        as_owner skiff token create "${kind[@]}" --ttl 30m --description "$2"
        ;;
    kubeconfig) as_owner skiff kubeconfig --server "https://$2:6443" ;;
    *) echo "cluster.sh: unknown command $1" >&2; exit 2 ;;
esac
