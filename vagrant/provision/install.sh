#!/bin/bash
# install.sh server|agent ADDRESS [URL TOKEN-FILE]: installs the services, joins the cluster at URL if given,
# and imports the example's image.
set -euo pipefail
# shellcheck source=vagrant/provision/lib.sh
. "$(dirname "$0")/lib.sh"
role=$1 address=$2 token_file=${4:-}

# The default route leads to the provider's NAT network, where every guest may have the same address.
if [ "$role" = server ]; then flags=(--advertise "$address"); else flags=(--node-ip "$address"); fi
if [ $# -gt 2 ]; then
    flags+=(--join "$3" --token-file "$token_file")
    trap 'rm -f -- "$token_file"' EXIT
fi
as_owner skiff install "$role" "${flags[@]}" --timeout 600
as_owner /usr/share/skiff/examples/hello-image.sh
