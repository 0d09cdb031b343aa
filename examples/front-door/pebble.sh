#!/bin/sh
# Runs pebble, a test CA, until it is interrupted. It has its own DNS server, in which every name leads to one
# node. Usage: pebble.sh DIR ADDRESS [NODE_ADDRESS [JSON_MEMBERS]]
#   DIR           receives server.pem, for --acme-ca-file
#   ADDRESS       an IPv4 address of this machine that skiff's servers reach
#   NODE_ADDRESS  the node to validate at, on port 8080; by default ADDRESS
#   JSON_MEMBERS  further settings of pebble
set -eu
dir=${1:?give a directory} address=${2:?give an address of this machine}
mkdir -p "$dir"
cd "$dir"
[ -e server.pem ] || openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -days 30 -subj /CN=pebble \
    -addext "subjectAltName=IP:$address" -addext basicConstraints=critical,CA:FALSE -keyout server.key -out server.pem
cat >pebble.json <<CONFIG
{"pebble": {"listenAddress": "$address:14000", "managementListenAddress": "$address:15000",
 "certificate": "server.pem", "privateKey": "server.key", "httpPort": 8080${4:+, $4}}}
CONFIG
setpriv --pdeathsig KILL pebble-challtestsrv -dns01 127.0.0.1:8053 -management 127.0.0.1:8055 \
    -defaultIPv4 "${3:-$address}" -defaultIPv6 '' -http01 '' -https01 '' -tlsalpn01 '' &
# No random delays or faults, and a validation for every order.
export PEBBLE_VA_NOSLEEP=1 PEBBLE_WFE_NONCEREJECT=0 PEBBLE_AUTHZREUSE=0
exec pebble -config pebble.json -dnsserver 127.0.0.1:8053
