# shellcheck shell=bash
# Sourced by reference and control-plane: keys and kubeconfigs of a Kubernetes cluster.
# The caller sets dir (its directory), NODE (the API server's address) and optionally PORT.
: "${dir:?}" "${NODE:?}"

# certificate NAME SUBJECT [EXTENSION]: a key and a certificate of the cluster's authority.
certificate() {
    openssl req -new -newkey ec -pkeyopt ec_paramgen_curve:prime256v1 -nodes -keyout "$dir/pki/$1.key" -subj "$2" 2>/dev/null |
        openssl x509 -req -CA "$dir/pki/ca.crt" -CAkey "$dir/pki/ca.key" -CAcreateserial -days 30 -out "$dir/pki/$1.crt" \
            -extfile <(echo "${3:-extendedKeyUsage=clientAuth}") 2>/dev/null
}

# kubeconfig NAME FILE: the configuration of a client with that certificate.
kubeconfig() {
    cat >"$2" <<CONFIG
apiVersion: v1
kind: Config
clusters:
- name: reference
  cluster:
    server: https://$NODE:${PORT:-6443}
    certificate-authority-data: $(base64 -w0 "$dir/pki/ca.crt")
users:
- name: $1
  user:
    client-certificate-data: $(base64 -w0 "$dir/pki/$1.crt")
    client-key-data: $(base64 -w0 "$dir/pki/$1.key")
contexts:
- name: reference
  context:
    cluster: reference
    user: $1
current-context: reference
CONFIG
}

# keys: the authority, all certificates, and DIR/kubeconfig for the administrator.
keys() {
    rm -rf "$dir/pki"
    mkdir -p "$dir/pki"
    openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:prime256v1 -nodes -keyout "$dir/pki/ca.key" -out "$dir/pki/ca.crt" \
        -subj /CN=reference -days 30 2>/dev/null
    openssl genrsa -out "$dir/pki/accounts.key" 2048 2>/dev/null
    local names=DNS:kubernetes,DNS:kubernetes.default,DNS:kubernetes.default.svc,IP:$NODE,IP:10.96.0.1,IP:127.0.0.1
    certificate server /CN=server "subjectAltName=$names"
    certificate admin /O=system:masters/CN=admin
    certificate node /O=system:nodes/CN=system:node:compare-node
    certificate controllers /CN=system:kube-controller-manager
    certificate scheduler /CN=system:kube-scheduler
    local name
    for name in node controllers scheduler; do kubeconfig "$name" "$dir/pki/$name.kubeconfig"; done
    kubeconfig admin "$dir/kubeconfig"
}
