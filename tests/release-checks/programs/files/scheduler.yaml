# kube-scheduler under the name "second", with Kubernetes' default roles for it.
apiVersion: v1
kind: ServiceAccount
metadata: {name: second, namespace: kube-system}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata: {name: second}
roleRef: {kind: ClusterRole, name: "system:kube-scheduler"}
subjects: [{kind: ServiceAccount, name: second, namespace: kube-system}]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata: {name: second-volumes}
roleRef: {kind: ClusterRole, name: "system:volume-scheduler"}
subjects: [{kind: ServiceAccount, name: second, namespace: kube-system}]
---
apiVersion: v1
kind: ConfigMap
metadata: {name: second, namespace: kube-system}
data:
  config.yaml: |
    apiVersion: kubescheduler.config.k8s.io/v1
    kind: KubeSchedulerConfiguration
    profiles: [{schedulerName: second}]
---
apiVersion: v1
kind: Pod
metadata: {name: second, namespace: kube-system}
spec:
  serviceAccountName: second
  priorityClassName: system-cluster-critical
  volumes: [{name: config, configMap: {name: second}}]
  containers:
  - name: scheduler
    image: programs.test/base:v1
    command: [kube-scheduler, --config=/config/config.yaml, --secure-port=0]
    volumeMounts: [{name: config, mountPath: /config}]
