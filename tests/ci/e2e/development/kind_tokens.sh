#!/bin/bash
# A job with its own issuer and RSA key, as for workload identity. It works in the current directory.
set -euxo pipefail
skiff=$(readlink "$(command -v kind)")
part() { cut -d. -f"$1" <<<"$2" | awk '{ while (length($0) % 4) $0 = $0 "="; print }' | basenc -d --base64url; }
status_with() { kubectl config view --raw --minify | sed '/client-.*-data:/d' >anonymous; kubectl --kubeconfig anonymous --token "$1" get --raw /api 2>&1 || true; }
review() { echo '{"apiVersion": "authentication.k8s.io/v1", "kind": "TokenReview", "spec": {"token": "'"$1"'"}}' | kubectl create -f - -o 'jsonpath={.status.audiences}'; }
create() {
    kind create cluster --config - 2>messages <<CONFIG
kind: Cluster
apiVersion: kind.x-k8s.io/v1alpha4
nodes:
- extraMounts:
  - {hostPath: ./$1, containerPath: /etc/kubernetes/pki/sa.key}
  - {hostPath: ./$2, containerPath: /etc/kubernetes/pki/sa.pub}
  kubeadmConfigPatches:
  - |
    kind: ClusterConfiguration
    apiServer:
      extraArgs:
      - {name: service-account-issuer, value: "https://z.test"}
      - {name: service-account-issuer, value: "https://a.test"}
      - {name: service-node-port-range, value: "20000+9"}
      - {name: service-account-jwks-uri, value: "https://keys.test/all"}
CONFIG
}

trap 'kind delete cluster' EXIT
openssl genrsa -out sa.key 2048
openssl rsa -in sa.key -pubout -out sa.pub
openssl genpkey -algorithm ed25519 -out other.key
create other.key sa.pub && exit 1
grep 'expected a private key' messages
create missing.key sa.pub && exit 1
grep 'has no file' messages
create sa.key other.key && exit 1
grep 'public half' messages
create sa.key sa.pub || { cat messages; exit 1; }
grep 'no effect' messages && exit 1

kubectl create service nodeport web --tcp 80 --dry-run=server -o 'jsonpath={.spec.ports[0].nodePort}' | grep -x '2000[0-9]'
kubectl create serviceaccount web
old=$(kubectl create token web)
foreign=$(kubectl create token web --audience vault)
part 2 "$old" | grep -F '"aud":["https://z.test","https://a.test"]' | grep -F '"iss":"https://z.test"'
part 3 "$old" >signature
printf %s "${old%.*}" | openssl dgst -sha256 -verify sa.pub -signature signature
id=$(openssl pkey -pubin -in sa.pub -outform der | openssl dgst -sha256 -binary | basenc --base64url | tr -d =)
part 1 "$old" | grep -F "\"kid\":\"$id\""
kubectl get --raw /openid/v1/jwks | grep -F -e "$id"
kubectl get --raw /.well-known/openid-configuration | grep https://z.test | grep https://keys.test/all | grep RS256
status_with "$(kubectl create token web --audience https://a.test)" | grep APIVersions

"$skiff" down --name kind-kind
"$skiff" up --name kind-kind --service-account-issuer plain
new=$(kubectl create token web)
part 2 "$new" | grep -F '"iss":"plain"'
status_with "$new" | grep APIVersions
status_with "$old" | grep APIVersions
status_with "$foreign" | grep 'logged in'
[ "$(review "$old")" = '["https://z.test"]' ]
[ -z "$(review "$foreign")" ]
kubectl get --raw /.well-known/openid-configuration && exit 1
echo passed
