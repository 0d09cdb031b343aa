# The cluster of growth.rs. An item of a list is repeated n times if it contains NNNN, which becomes its number.
# A key is a path, or a kind's apiVersion, name, plural and scope. The namespace defaults to a1, and the UID is KIND-NAME.

/version: {gitVersion: v1.37.0+skiff}
/metrics: {}
/api/v1/nodes/up/proxy/ingress:
  routes: [{ingress: a1/app-NNNN, service: a1/app-NNNN, host: NNNN.test, path: /, recentErrors: 1, recentResponses: 10}]
/api/v1/nodes/up/proxy/listeners: &listeners {Pod-app-0001: ["127.0.0.1:80"]}
/api/v1/nodes/up/proxy/listeners/a1: *listeners
/api/v1/nodes/up/proxy/stats/summary:
  pods: [{volume: [{pvcRef: {namespace: a1, name: data-NNNN}, usedBytes: 1}]}]

v1 Node nodes Cluster:
  - {metadata: {name: down-NNNN, annotations: {skiff.dev/ingress: '{"http": "0.0.0.0:81"}'}}}
  - metadata: {name: up, annotations: {skiff.dev/ingress: '{"http": "0.0.0.0:8080"}'}}
    status: {conditions: [{type: Ready, status: "True"}], addresses: [{type: InternalIP, address: 192.0.2.1}]}

v1 Namespace namespaces Cluster:
  - {metadata: {name: a1}}
  - {metadata: {name: b1}}
  - {metadata: {name: kube-system}}
  - {metadata: {name: leaving-NNNN, labels: {team: NNNN-a}, deletionTimestamp: &past "2020-01-01T00:00:00Z"}}

v1 Pod pods Namespaced:
  # These are ready, but the policies keep them from the Ingress and from DNS.
  - metadata: {name: app-NNNN, labels: {all: apps, app: app-NNNN, tier: frontend}}
    spec: {nodeName: up, containers: [{name: main, ports: [{containerPort: 80, protocol: TCP}]}]}
    status: {phase: Running, podIP: 10.0.0.1, conditions: [{type: Ready, status: "True"}]}
  - metadata:
      name: evicted-NNNN
      labels: {all: apps, app: app-NNNN}
      ownerReferences: [{controller: true, kind: ReplicaSet, uid: replicas-NNNN}]
    status: {phase: Failed, reason: Evicted}
  - metadata:
      name: stuck-NNNN
      labels: {all: apps, app: stuck-NNNN}
      ownerReferences: [{controller: true, kind: ReplicaSet, uid: stuck-NNNN}]
    status: {phase: Pending, conditions: [{type: PodScheduled, status: "False", reason: Unschedulable}]}
  - metadata:
      name: run-NNNN
      labels: {job: run-NNNN}
      ownerReferences: [{controller: true, kind: Job, uid: Job-run-NNNN}]
    spec: {nodeName: down-NNNN, volumes: [{name: data, persistentVolumeClaim: {claimName: wanted-NNNN}}]}
    status: {phase: Running, podIP: 10.0.0.2}
  # Many Services lead to this pod, and many policies select it.
  - metadata: {name: shared, namespace: b1, labels: {app: shared}}
    status: {phase: Running, podIP: 10.0.0.3, conditions: [{type: Ready, status: "True"}]}
  - {metadata: {name: held, namespace: leaving-NNNN, uid: held-NNNN, deletionTimestamp: *past}}

apps/v1 Deployment deployments Namespaced:
  - metadata: {name: app-NNNN}
    spec:
      replicas: 1
      selector: {matchLabels: {all: apps, app: app-NNNN}}
      template: {metadata: {labels: {all: apps, app: app-NNNN}}}
    status: {availableReplicas: 1}
  - metadata: {name: stuck-NNNN}
    spec:
      replicas: 1
      selector: {matchExpressions: [{key: app, operator: In, values: [stuck-NNNN, other]}]}
      template: {metadata: {labels: {all: apps, app: stuck-NNNN}}}

batch/v1 CronJob cronjobs Namespaced:
  - {metadata: {name: run}, spec: {schedule: "* * * * *"}}

batch/v1 Job jobs Namespaced:
  - metadata: {name: run-NNNN, ownerReferences: [{controller: true, kind: CronJob, name: run, uid: CronJob-run}]}
    spec: {selector: {matchLabels: {job: run-NNNN}}}

autoscaling/v2 HorizontalPodAutoscaler horizontalpodautoscalers Namespaced:
  - metadata: {name: stuck-NNNN}
    spec: {scaleTargetRef: {apiVersion: apps/v1, kind: Deployment, name: stuck-NNNN}}
    status: {conditions: [{type: ScalingActive, status: "False", reason: FailedGetResourceMetric}]}

v1 Service services Namespaced:
  - metadata: {name: app-NNNN}
    spec: {selector: {all: apps, app: app-NNNN}, ports: [{port: 80, targetPort: 80, nodePort: 30080, protocol: TCP}]}
  - metadata: {name: port-NNNN}
    spec: {selector: {app: app-NNNN}, ports: [{name: web, port: 80, targetPort: missing, protocol: TCP}, {port: 81, targetPort: 80, protocol: TCP}]}
  - {metadata: {name: stuck-NNNN}, spec: {selector: {all: apps, app: stuck-NNNN}}}
  - {metadata: {name: typo-NNNN}, spec: {selector: {tier: fronted}}}
  - {metadata: {name: lost-NNNN}, spec: {selector: {key-NNNN: value}}}
  - {metadata: {name: everything}, spec: {selector: {all: apps}}}
  - metadata: {name: routed-NNNN, namespace: b1}
    spec: &shared {selector: {app: shared}, ports: [{port: 80, targetPort: 80, protocol: TCP}]}
  - {metadata: {name: unrouted-NNNN, namespace: b1}, spec: *shared}

discovery.k8s.io/v1 EndpointSlice endpointslices Namespaced:
  - metadata: {name: app-NNNN, labels: {kubernetes.io/service-name: app-NNNN}}
    ports: [{port: 80, protocol: TCP}]
    endpoints: [{nodeName: up, targetRef: {namespace: a1, name: app-NNNN}}]
  - {metadata: {name: port-NNNN, labels: {kubernetes.io/service-name: port-NNNN}}, endpoints: [{}]}

networking.k8s.io/v1 IngressClass ingressclasses Cluster:
  - {metadata: {name: skiff}, spec: {controller: skiff.dev/ingress}}

networking.k8s.io/v1 Ingress ingresses Namespaced:
  - metadata: {name: app-NNNN, annotations: {nginx.ingress.kubernetes.io/auth-url: "http://app-NNNN.a1.svc.cluster.local/"}}
    spec: {ingressClassName: skiff, defaultBackend: {service: {name: app-NNNN, port: {number: 80}}}}
    status: {loadBalancer: {ingress: [{ip: 192.0.2.1, ports: [{port: 80}, {port: 8080}]}]}}
  - metadata: {name: gone-NNNN}
    spec: {ingressClassName: skiff, defaultBackend: {service: {name: gone-NNNN, port: {number: 80}}}}
  - metadata: {name: routed-NNNN, namespace: b1}
    spec: {ingressClassName: skiff, defaultBackend: {service: {name: routed-NNNN, port: {number: 80}}}}

gateway.networking.k8s.io/v1 Gateway gateways Namespaced:
  - {metadata: {name: edge}}

gateway.networking.k8s.io/v1 HTTPRoute httproutes Namespaced:
  - {metadata: {name: stuck-NNNN}, spec: {parentRefs: [{name: edge}], rules: [{backendRefs: [{name: stuck-NNNN}]}]}}

networking.k8s.io/v1 NetworkPolicy networkpolicies Namespaced:
  - {metadata: {name: deny}, spec: {podSelector: {}, policyTypes: [Egress]}}
  - metadata: {name: app-NNNN}
    spec:
      podSelector: {matchLabels: {all: apps, app: app-NNNN}}
      policyTypes: [Ingress]
      ingress: [{from: [{podSelector: {matchLabels: {app: not-NNNN}}}, {namespaceSelector: {matchLabels: {team: NNNN-b}}}]}]
  - {metadata: {name: all-NNNN, namespace: b1}, spec: {podSelector: {}, policyTypes: [Ingress]}}

policy/v1 PodDisruptionBudget poddisruptionbudgets Namespaced:
  - {metadata: {name: app-NNNN}, status: {expectedPods: 1, desiredHealthy: 1}}

v1 PersistentVolumeClaim persistentvolumeclaims Namespaced:
  - metadata: {name: data-NNNN, annotations: {skiff.dev/volume-status: '{"owner": "up"}'}}
    status: {phase: Bound}
  - {metadata: {name: wanted-NNNN}, spec: {accessModes: [ReadWriteMany]}, status: {phase: Pending}}

v1 PersistentVolume persistentvolumes Cluster:
  - {metadata: {name: bound-NNNN}, status: {phase: Bound}}
  - {metadata: {name: free-NNNN}, spec: {accessModes: [ReadWriteOnce]}, status: {phase: Available}}

v1 Event events Namespaced:
  - metadata: {name: stuck-NNNN}
    type: Warning
    reason: Strange
    message: Number NNNN.
    involvedObject: {apiVersion: v1, kind: Pod, namespace: a1, name: stuck-NNNN, uid: Pod-stuck-NNNN}

v1 Secret secrets Namespaced:
  - metadata: {name: release-NNNN, labels: {owner: helm, name: release-NNNN, version: "1", status: failed}}
