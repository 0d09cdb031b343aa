apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata: {name: widgets.example.com}
spec:
  group: example.com
  scope: Namespaced
  names: {plural: widgets, kind: Widget}
  conversion:
    strategy: Webhook
    webhook:
      conversionReviewVersions: [v1]
      clientConfig:
        service: {namespace: $NAMESPACE, name: operator, port: 444, path: /convert}
        caBundle: $CA_BUNDLE
  versions:
    - name: v1
      served: true
      storage: true
      subresources: {status: {}}
      schema:
        openAPIV3Schema:
          type: object
          properties:
            spec:
              type: object
              properties:
                creator: {type: string}
                size:
                  type: integer
                  x-kubernetes-validations: [{rule: self >= oldSelf, message: widgets cannot shrink}]
            status: {type: object, x-kubernetes-preserve-unknown-fields: true}
    - name: v1beta1
      served: true
      storage: false
      subresources: {status: {}}
      schema:
        openAPIV3Schema:
          type: object
          properties:
            spec:
              type: object
              properties: {creator: {type: string}, count: {type: integer}}
            status: {type: object, x-kubernetes-preserve-unknown-fields: true}
---
apiVersion: v1
kind: ServiceAccount
metadata: {name: operator}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata: {name: operator}
rules:
  - {apiGroups: [apiextensions.k8s.io], resources: [customresourcedefinitions], verbs: [list, watch]}
  - {apiGroups: [""], resources: [namespaces], verbs: [list, watch]}
  - {apiGroups: [""], resources: [configmaps, events], verbs: [create, patch]}
  - {apiGroups: [example.com], resources: [widgets, widgets/status], verbs: [list, watch, patch]}
  - apiGroups: [admissionregistration.k8s.io]
    resources: [mutatingwebhookconfigurations, validatingwebhookconfigurations]
    verbs: [create, patch]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata: {name: operator}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: ClusterRole, name: operator}
subjects: [{kind: ServiceAccount, namespace: $NAMESPACE, name: operator}]
---
apiVersion: v1
kind: Service
metadata: {name: operator}
spec:
  selector: {app: operator}
  ports:
    - {name: admission, port: 443, targetPort: admission}
    - {name: conversion, port: 444, targetPort: 9444}
---
apiVersion: v1
kind: Pod
metadata: {name: operator, labels: {app: operator}}
spec:
  serviceAccountName: operator
  restartPolicy: Never
  terminationGracePeriodSeconds: 0
  containers:
    - name: kopf
      image: localhost/kopf:v1
      args: [--standalone, --all-namespaces, /code/widgets.py]
      ports: [{name: admission, containerPort: 9443}]
      readinessProbe: {tcpSocket: {port: admission}, periodSeconds: 1}
      volumeMounts: [{name: code, mountPath: /code}, {name: tls, mountPath: /tls}]
  volumes:
    - {name: code, configMap: {name: code}}
    - {name: tls, secret: {secretName: tls}}
