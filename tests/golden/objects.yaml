# Objects that tests/golden/record stores, and that tests/release-checks/upgrade keeps through an upgrade.
apiVersion: v1
kind: Namespace
metadata: {name: golden, labels: {pod-security.kubernetes.io/enforce: baseline}}
---
apiVersion: v1
kind: ConfigMap
metadata: {name: settings, namespace: golden, finalizers: [example.test/keep]}
data: {greeting: "grüß dich\n", empty: ""}
binaryData: {blob: AAH/}
---
apiVersion: v1
kind: Secret
metadata: {name: password, namespace: golden}
stringData: {password: swordfish}
---
apiVersion: v1
kind: ServiceAccount
metadata: {name: reader, namespace: golden}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata: {name: reader, namespace: golden}
rules: [{apiGroups: [""], resources: [configmaps], verbs: [get, list]}]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata: {name: reader, namespace: golden}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: Role, name: reader}
subjects: [{kind: ServiceAccount, name: reader, namespace: golden}]
---
# Has zero values that Go clients drop. No node matches, so its pods stay Pending.
apiVersion: apps/v1
kind: Deployment
metadata: {name: pending, namespace: golden}
spec:
  replicas: 2
  selector: {matchLabels: {app: pending}}
  template:
    metadata: {labels: {app: pending}}
    spec:
      hostNetwork: false
      nodeSelector: {example.test/nowhere: "true"}
      securityContext: {sysctls: []}
      containers:
      - name: main
        image: registry.example/app:v1
        env: [{name: EMPTY, value: ""}]
        resources: {limits: {}, requests: {cpu: 100m, memory: 1Gi}}
---
apiVersion: v1
kind: Service
metadata: {name: pending, namespace: golden}
spec:
  type: NodePort
  selector: {app: pending}
  ports: [{port: 80, nodePort: 31234}]
---
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata: {name: deny-ingress, namespace: golden}
spec: {podSelector: {}, policyTypes: [Ingress]}
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata: {name: pending, namespace: golden}
spec: {minAvailable: 1, selector: {matchLabels: {app: pending}}}
---
apiVersion: v1
kind: LimitRange
metadata: {name: limits, namespace: golden}
spec: {limits: [{type: Container, max: {cpu: "4"}}]}
---
apiVersion: v1
kind: PersistentVolumeClaim
metadata: {name: data, namespace: golden}
spec: {accessModes: [ReadWriteOnce], storageClassName: none, resources: {requests: {storage: 1Gi}}}
