apiVersion: v1
kind: ServiceAccount
metadata: {name: traefik}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata: {name: traefik}
rules:
  - {apiGroups: [""], resources: [services, secrets, configmaps, nodes], verbs: [get, list, watch]}
  - {apiGroups: [discovery.k8s.io], resources: [endpointslices], verbs: [list, watch]}
  - {apiGroups: [traefik.io], resources: ["*"], verbs: [get, list, watch]}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata: {name: traefik}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: ClusterRole, name: traefik}
subjects: [{kind: ServiceAccount, namespace: $NAMESPACE, name: traefik}]
---
apiVersion: v1
kind: Pod
metadata: {name: traefik, labels: {app: traefik}}
spec:
  serviceAccountName: traefik
  terminationGracePeriodSeconds: 0
  containers:
    - name: traefik
      image: localhost/base:v1
      command:
        - /traefik
        - --providers.kubernetescrd
        - --entrypoints.http.address=:8000
        - --global.checknewversion=false
        - --global.sendanonymoususage=false
      ports: [{name: http, containerPort: 8000}]
      readinessProbe: {tcpSocket: {port: http}, periodSeconds: 1}
      volumeMounts: [{name: binary, mountPath: /traefik, readOnly: true}]
  volumes: [{name: binary, hostPath: {path: $BINARY, type: File}}]
---
apiVersion: traefik.io/v1alpha1
kind: Middleware
metadata: {name: strip}
spec:
  stripPrefix: {prefixes: [/shop]}
---
apiVersion: traefik.io/v1alpha1
kind: IngressRoute
metadata: {name: shop}
spec:
  routes:
    - kind: Rule
      match: Host(`shop.test`) && PathPrefix(`/shop`)
      middlewares: [{name: strip}]
      services: [{name: blue, port: 80}]
