# Prometheus that scrapes every node twice, to show both ways: directly, and through the API server. Keep one of them.
#   kubectl apply -f prometheus.yaml
#   kubectl -n monitoring port-forward service/prometheus 9090
apiVersion: v1
kind: Namespace
metadata: {name: monitoring}
---
apiVersion: v1
kind: ServiceAccount
metadata: {name: prometheus, namespace: monitoring}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata: {name: prometheus}
rules:
  - {apiGroups: [""], resources: [nodes], verbs: [list, watch]}
  # For the job through the API server. This also allows reading the specs and logs of all pods.
  - {apiGroups: [""], resources: [nodes/proxy], verbs: [get]}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata: {name: prometheus}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: ClusterRole, name: prometheus}
subjects: [{kind: ServiceAccount, name: prometheus, namespace: monitoring}]
---
# The direct jobs cannot verify a node, so they send the token of an account that may only read metrics.
apiVersion: v1
kind: ServiceAccount
metadata: {name: node-metrics, namespace: monitoring}
---
apiVersion: v1
kind: Secret
type: kubernetes.io/service-account-token
metadata:
  name: node-metrics
  namespace: monitoring
  annotations: {kubernetes.io/service-account.name: node-metrics}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata: {name: prometheus-node-metrics}
rules:
  - {apiGroups: [""], resources: [nodes/metrics], verbs: [get]}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata: {name: prometheus-node-metrics}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: ClusterRole, name: prometheus-node-metrics}
subjects: [{kind: ServiceAccount, name: node-metrics, namespace: monitoring}]
---
apiVersion: v1
kind: ConfigMap
metadata: {name: prometheus, namespace: monitoring}
data:
  prometheus.yml: |
    global:
      scrape_interval: 15s
    scrape_configs:
      # Services, Ingress routes and volumes.
      - job_name: nodes
        kubernetes_sd_configs: [{role: node}]
        scheme: https
        authorization: {credentials_file: /node-metrics/token}
        # A node's certificate is self-signed.
        tls_config: {insecure_skip_verify: true}
      # CPU, memory and network of containers.
      - job_name: cadvisor
        kubernetes_sd_configs: [{role: node}]
        scheme: https
        metrics_path: /metrics/cadvisor
        authorization: {credentials_file: /node-metrics/token}
        tls_config: {insecure_skip_verify: true}
      # The same with verified TLS, and without an open port on the nodes.
      - job_name: cadvisor-through-api
        kubernetes_sd_configs: [{role: node}]
        scheme: https
        authorization: {credentials_file: /var/run/secrets/kubernetes.io/serviceaccount/token}
        tls_config: {ca_file: /var/run/secrets/kubernetes.io/serviceaccount/ca.crt}
        relabel_configs:
          - {target_label: __address__, replacement: "kubernetes.default.svc:443"}
          - source_labels: [__meta_kubernetes_node_name]
            target_label: __metrics_path__
            replacement: /api/v1/nodes/$1/proxy/metrics/cadvisor
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: prometheus, namespace: monitoring}
spec:
  selector:
    matchLabels: {app: prometheus}
  template:
    metadata:
      labels: {app: prometheus}
    spec:
      serviceAccountName: prometheus
      containers:
        - name: prometheus
          image: quay.io/prometheus/prometheus:v3.5.0
          args: [--config.file=/config/prometheus.yml, --storage.tsdb.path=/data, --storage.tsdb.retention.time=2d]
          ports: [{name: http, containerPort: 9090}]
          readinessProbe:
            httpGet: {path: /-/ready, port: http}
            periodSeconds: 2
          volumeMounts:
            - {name: config, mountPath: /config}
            - {name: data, mountPath: /data}
            - {name: node-metrics, mountPath: /node-metrics}
      volumes:
        - {name: config, configMap: {name: prometheus}}
        - {name: data, emptyDir: {}}
        - {name: node-metrics, secret: {secretName: node-metrics, items: [{key: token, path: token}]}}
---
apiVersion: v1
kind: Service
metadata: {name: prometheus, namespace: monitoring}
spec:
  selector: {app: prometheus}
  ports: [{name: http, port: 9090, targetPort: http}]
