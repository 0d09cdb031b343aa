# What OpenAPI does not say about valid objects. A null is filled in by the generator, as is every required field.

# Alternatives for a type. The generator takes one of those that lead furthest towards the field under test.
types:
  # Metadata.
  OwnerReference: [{apiVersion: v1, kind: ConfigMap}]
  ManagedFieldsEntry: [{manager: m, operation: Update, apiVersion: v1, fieldsType: FieldsV1, fieldsV1: {"f:metadata": {"f:labels": {}}}}]
  LabelSelector: [{matchLabels: }, {matchExpressions: }]
  LabelSelectorRequirement: &requirement [{operator: In, values: }, {operator: Exists}]
  FieldSelectorRequirement: *requirement
  # Pods.
  Pod: [{spec: }]
  PodTemplate: [{template: }]
  PodTemplateSpec: [{metadata: &labelled {labels: {a: a}}, spec: }]
  PodSpec:
    - &pod {automountServiceAccountToken: false}
    - *pod
    - *pod
    - {<<: *pod, volumes: [{}]}
    - {<<: *pod, volumes: [{}], initContainers: [{name: i, image: i}]}
    - {<<: *pod, volumes: [{}], initContainers: [{name: i, image: i, restartPolicy: Always}]}
    - {<<: *pod, volumes: [{}], containers: [{image: i, volumeMounts: }]}
    - {<<: *pod, volumes: [{persistentVolumeClaim: }], containers: [{image: i, volumeDevices: }]}
    - {<<: *pod, resourceClaims: , containers: [{image: i, resources: {claims: }}]}
    - {<<: *pod, hostNetwork: true, os: {name: linux}}
    - {<<: *pod, os: {name: windows}}
    - {<<: *pod, hostUsers: false}
  Container: [{image: }, {image: }, {image: , resources: }, {image: , restartPolicy: Never, restartPolicyRules: }]
  EphemeralContainer: [{name: e, image: }]
  ContainerRestartRule: [{action: Restart, exitCodes: {operator: In, values: }}]
  ResourceRequirements: [{limits: {cpu: "2", memory: 1Gi}}, {requests: }, {limits: , requests: }]
  EnvVar: [{value: }, {valueFrom: }]
  EnvVarSource: [{fieldRef: }, {resourceFieldRef: }, {configMapKeyRef: {name: a}}, {secretKeyRef: {name: a}}, {fileKeyRef: }]
  EnvFromSource: [{configMapRef: {name: a}}, {secretRef: {name: a}}]
  Probe: [{exec: }, {httpGet: }, {tcpSocket: }, {grpc: }]
  LifecycleHandler: [{exec: }, {httpGet: }, {tcpSocket: }, {sleep: }]
  ExecAction: [{command: }]
  SeccompProfile: &profile [{type: RuntimeDefault}, {type: Localhost, localhostProfile: }]
  AppArmorProfile: *profile
  Toleration: [{key: a, value: }, {operator: Exists}, {key: a, effect: NoExecute, tolerationSeconds: }]
  NodeSelectorTerm: [{matchExpressions: }, {matchFields: [{key: metadata.name, operator: In, values: }]}]
  NodeSelectorRequirement: [{operator: In, values: }, {operator: Exists}, {operator: Gt, values: ["1"]}]
  PodAffinityTerm: [{labelSelector: }]
  TopologySpreadConstraint: [{labelSelector: }]
  PodDNSConfigOption: &named [{name: a}]
  PodResourceClaim: [{resourceClaimName: }, {resourceClaimTemplateName: }]
  LocalObjectReference: *named
  ObjectReference: *named
  # Volumes.
  SecretReference: [{name: a, namespace: a}]
  SecretVolumeSource: [{secretName: }]
  ConfigMapVolumeSource: *named
  ConfigMapProjection: *named
  SecretProjection: *named
  ClusterTrustBundleProjection: [{name: }, {signerName: , labelSelector: }]
  PodCertificateProjection: [{keyType: ED25519, credentialBundlePath: }, {keyType: ED25519, keyPath: k, certificateChainPath: c}]
  DownwardAPIVolumeFile: [{fieldRef: }, {resourceFieldRef: {containerName: a}}]
  EphemeralVolumeSource: [{volumeClaimTemplate: }]
  ImageVolumeSource: [{reference: }]
  FCVolumeSource: [{targetWWNs: , lun: }, {wwids: }]
  FlockerVolumeSource: [{datasetName: }, {datasetUUID: }]
  ScaleIOVolumeSource: &volume [{volumeName: }]
  ScaleIOPersistentVolumeSource: *volume
  StorageOSVolumeSource: *volume
  StorageOSPersistentVolumeSource: *volume
  PersistentVolumeClaim: [{metadata: {name: a}, spec: }]
  PersistentVolumeClaimSpec: [{accessModes: , resources: {requests: {storage: 1Gi}}}]
  TypedLocalObjectReference: &typed [{kind: PersistentVolumeClaim}, {apiGroup: example.com}]
  TypedObjectReference: *typed
  PersistentVolume: [{spec: }]
  PersistentVolumeSpec:
    - {<<: &pv {accessModes: , capacity: {storage: 1Gi}}, csi: }
    - {<<: *pv, local: , nodeAffinity: {required: }}
    - {<<: *pv, awsElasticBlockStore: }
    - {<<: *pv, azureDisk: }
    - {<<: *pv, azureFile: }
    - {<<: *pv, cephfs: }
    - {<<: *pv, cinder: }
    - {<<: *pv, fc: }
    - {<<: *pv, flexVolume: }
    - {<<: *pv, flocker: }
    - {<<: *pv, gcePersistentDisk: }
    - {<<: *pv, glusterfs: }
    - {<<: *pv, hostPath: }
    - {<<: *pv, iscsi: }
    - {<<: *pv, nfs: }
    - {<<: *pv, photonPersistentDisk: }
    - {<<: *pv, portworxVolume: }
    - {<<: *pv, quobyte: }
    - {<<: *pv, rbd: }
    - {<<: *pv, scaleIO: }
    - {<<: *pv, storageos: }
    - {<<: *pv, vsphereVolume: }
  VolumeAttachmentSource: [{persistentVolumeName: }, {inlineVolumeSpec: {accessModes: , csi: }}]
  VolumeAttributesClass: [{parameters: }]
  TopologySelectorTerm: [{matchLabelExpressions: }]
  # Workloads.
  Deployment: &spec [{spec: }]
  ReplicaSet: *spec
  StatefulSet: *spec
  DaemonSet: *spec
  ReplicationController: *spec
  Job: *spec
  CronJob: *spec
  JobTemplateSpec: *spec
  ReplicaSetSpec: [{template: }]
  ReplicationControllerSpec: [{template: }]
  DeploymentStatus: [{replicas: 2, readyReplicas: 2}]
  ReplicaSetStatus: &ready [{replicas: 2, readyReplicas: 2}]
  StatefulSetStatus: *ready
  ReplicationControllerStatus: *ready
  ControllerRevision: [{data: }]
  JobSpec:
    - &job {template: {metadata: *labelled, spec: {restartPolicy: Never}}}
    - {<<: *job, suspend: true}
    - {template: {spec: {restartPolicy: OnFailure, initContainers: [{name: i, image: i, restartPolicy: Always}]}}}
    - {<<: *job, manualSelector: true, selector: }
    - {<<: *job, completionMode: Indexed, completions: 3, successPolicy: }
    - {<<: *job, completionMode: Indexed, completions: 3, backoffLimitPerIndex: , maxFailedIndexes: }
  SuccessPolicyRule: [{succeededIndexes: }, {succeededCount: }]
  PodFailurePolicyRule: [{onExitCodes: }, {onPodConditions: }]
  PodDisruptionBudgetSpec: [{minAvailable: }, {maxUnavailable: }]
  HorizontalPodAutoscaler: *spec
  CrossVersionObjectReference: [{apiVersion: apps/v1, kind: Deployment}]
  MetricSpec: &metric
    - {type: Resource, resource: }
    - {type: ContainerResource, containerResource: {name: cpu}}
    - {type: Pods, pods: }
    - {type: Object, object: }
    - {type: External, external: }
  MetricStatus: *metric
  MetricTarget: [{type: AverageValue, averageValue: }, {type: Value, value: }, {type: Utilization, averageUtilization: }]
  # Networking.
  Service: *spec
  ServiceSpec:
    - {ports: , selector: }
    - {ports: [{name: a}, {name: b, port: 2}], sessionAffinity: ClientIP, sessionAffinityConfig: }
    - {clusterIP: None}
    - {ports: , clusterIP: 10.96.0.7, clusterIPs: }
    - {type: NodePort, ports: [{nodePort: 30007}]}
    - {type: NodePort, ports: }
    - {type: ExternalName, externalName: }
    - {type: LoadBalancer, ports: , externalTrafficPolicy: Local, healthCheckNodePort: 30008}
    - {type: LoadBalancer, ports: , loadBalancerClass: , loadBalancerSourceRanges: , allocateLoadBalancerNodePorts: }
  LoadBalancerIngress: [{ip: , ipMode: VIP}, {hostname: }]
  EndpointSubset: [{addresses: , ports: }]
  EndpointSlice: [{addressType: IPv4}, {addressType: IPv6, endpoints: [{addresses: ["2001:db8::1"]}]}, {addressType: FQDN, endpoints: [{addresses: [a.example.com]}]}]
  Ingress: *spec
  IngressSpec: [{defaultBackend: }, {rules: }]
  IngressBackend: [{service: {port: }}, {resource: }]
  ServiceBackendPort: [{name: }, {number: }]
  HTTPIngressPath: [{path: /a}]
  IngressClass: [{spec: {controller: example.com/a}}]
  IngressClassParametersReference: [{}, {scope: Namespace, namespace: }]
  NetworkPolicyPeer: [{podSelector: }, {namespaceSelector: }, {ipBlock: }]
  NetworkPolicyPort: [{port: }]
  IPAddress: *spec
  ServiceCIDR: [{spec: {cidrs: [172.20.0.0/24]}}]
  # Configuration.
  ConfigMap: [{data: }, {binaryData: {b: }}, {data: , immutable: true}]
  Secret:
    - {data: }
    - {stringData: , immutable: true}
    - {type: kubernetes.io/tls, data: {tls.crt: , tls.key: }}
    - {type: kubernetes.io/basic-auth, stringData: {username: }}
    - {type: kubernetes.io/ssh-auth, stringData: {ssh-privatekey: }}
    - {type: kubernetes.io/dockerconfigjson, stringData: {.dockerconfigjson: "{}"}}
  Event:
    - {involvedObject: &involved {kind: Pod, name: a, namespace: events}}
    - {<<: &event {eventTime: , reportingInstance: , action: , reason: , type: Normal}, involvedObject: *involved, reportingComponent: }
    - {<<: *event, regarding: *involved, reportingController: }
  EventSeries: [{count: 2, lastObservedTime: }]
  LimitRangeItem: [{type: Container, max: {cpu: "2"}}, {type: Container}, {type: Pod}, {type: PersistentVolumeClaim, min: {storage: 1Gi}}]
  ResourceQuotaSpec: [{hard: {pods: }}, {hard: }]
  ScopedResourceSelectorRequirement: [{operator: Exists}, {scopeName: PriorityClass, operator: In, values: }]
  NodeConfigSource: [{configMap: }]
  # Access.
  PolicyRule: [{apiGroups: , resources: }, {nonResourceURLs: }]
  RoleRef: [{apiGroup: rbac.authorization.k8s.io, kind: ClusterRole}]
  Subject:
    - {kind: User, name: }
    - {kind: ServiceAccount, name: , namespace: }
    - {kind: User, user: }
    - {kind: Group, group: }
    - {kind: ServiceAccount, serviceAccount: }
  AggregationRule: [{clusterRoleSelectors: }]
  CertificateSigningRequestSpec: [{usages: [client auth]}]
  SubjectAccessReviewSpec: [{user: , resourceAttributes: }, {groups: , nonResourceAttributes: }]
  SelfSubjectAccessReviewSpec: [{resourceAttributes: }, {nonResourceAttributes: }]
  LocalSubjectAccessReview: [{spec: {user: , resourceAttributes: {namespace: localsubjectaccessreviews}}}]
  FlowSchema: *spec
  PolicyRulesWithSubjects: [{resourceRules: }, {nonResourceRules: }]
  ResourcePolicyRule: [{clusterScope: }, {namespaces: }]
  PriorityLevelConfiguration: *spec
  PriorityLevelConfigurationSpec: [{type: Limited, limited: {limitResponse: }}, {type: Exempt, exempt: }]
  PriorityLevelConfigurationCondition: [{type: }]
  LimitResponse: [{type: Reject}, {type: Queue, queuing: }]
  # Extensions.
  WebhookClientConfig: [{url: "https://127.0.0.1:1/a"}, {service: }]
  RuleWithOperations: &rule [{apiGroups: , apiVersions: , operations: , resources: }]
  NamedRuleWithOperations: *rule
  ValidatingAdmissionPolicy: [{spec: {matchConstraints: {resourceRules: }, validations: }}]
  ValidatingAdmissionPolicyBinding: [{spec: {policyName: , validationActions: }}]
  ParamKind: [{apiVersion: v1, kind: ConfigMap}]
  ParamRef: [{name: , parameterNotFoundAction: Deny}, {selector: , parameterNotFoundAction: Allow}]
  APIService: [{spec: {group: $NAME.example.com, version: v1, service: {name: a, namespace: a}}}]
  CustomResourceDefinitionSpec: [{group: $NAME.example.com, names: {plural: widgets, kind: Widget}}]
  CustomResourceDefinitionVersion: [{name: v1, schema: {openAPIV3Schema: {type: object, properties: }}}]
  CustomResourceConversion: [{strategy: None}, {strategy: Webhook, webhook: {clientConfig: }}]
  CustomResourceSubresourceScale: [{specReplicasPath: .spec.a, statusReplicasPath: .status.a}]
  JSONSchemaProps: [{type: string}, {type: integer}, {type: object}, {type: array, items: {type: string}}]
  # Devices.
  ResourceClaimSpec: [{devices: {requests: }}]
  DeviceRequest: [{exactly: }, {firstAvailable: }]
  DeviceSelector: [{cel: }]
  DeviceConstraint: [{matchAttribute: example.com/a}, {distinctAttribute: example.com/a}]
  DeviceClaimConfiguration: &opaque [{opaque: }]
  DeviceClassConfiguration: *opaque
  DeviceAllocationConfiguration: [{source: FromClaim, opaque: }]
  ResourceClaimStatus: [{allocation: {devices: {results: }}}]
  ResourceSliceSpec: [{nodeName: }, {allNodes: }, {nodeSelector: }]
  DeviceAttribute: [{int: }, {bool: }, {string: }, {version: 1.0.0}]

# Valid values of TYPE.FIELD, or of a FIELD of any type that has no enumeration.
fields:
  CertificateSigningRequestCondition.type: [Approved, Denied, Failed, a]
  CertificateSigningRequestSpec.request:
    - LS0tLS1CRUdJTiBDRVJUSUZJQ0FURSBSRVFVRVNULS0tLS0KTUlIWU1IOENBUUF3SFRFTU1Bb0dBMVVFQ2d3RFpHVjJNUTB3Q3dZRFZRUUREQVJxWVc1bE1Ga3dFd1lIS29aSQp6ajBDQVFZSUtvWkl6ajBEQVFjRFFnQUVhd3lwSHZudHNxNnhqMFVzUytFSGJRcitFY0p6Tmt1NGI2MENwa2d0ClVSZWtDN0lZSDRubGJBbUkzY2hyN1BZbmhFaGxPN2FyL3BwNXNIcDgyMTVVdEtBQU1Bb0dDQ3FHU000OUJBTUMKQTBrQU1FWUNJUUNhbTdweGhuYTRQdHlwUkdQR0dJb0JnRjBFWERlYWZZTmJRVVFXcGorT2hnSWhBSTJudVdXbAphZVdSaGFabGE1YjR5ZkhRMUttc3d4a1B4akM4TWhaR0JmeUEKLS0tLS1FTkQgQ0VSVElGSUNBVEUgUkVRVUVTVC0tLS0tCg==
  Container.restartPolicy: [Always, Never, OnFailure]
  ContainerResizePolicy.resourceName: [cpu, memory]
  ContainerResizePolicy.restartPolicy: [NotRequired, RestartContainer]
  CustomResourceColumnDefinition.type: [string, date]
  CustomResourceDefinitionSpec.scope: [Cluster, Namespaced]
  FlowDistinguisherMethod.type: [ByUser, ByNamespace]
  HPAScalingPolicy.type: [Pods, Percent]
  JobCondition.type: [Complete, Failed, Suspended, FailureTarget, SuccessCriteriaMet]
  JSONSchemaProps.type: [string, object, array, number]
  MutatingWebhook.name: [a.example.com]
  NFSVolumeSource.path: [/a]
  PodOS.name: [linux, windows]
  ResourceFieldSelector.resource: [limits.cpu, requests.memory]
  ServiceAccountTokenProjection.expirationSeconds: [3600]
  ServiceReference.path: [/a]
  ValidatingWebhook.name: [a.example.com]
  Validation.reason: [Forbidden, Invalid]
  ValidationRule.fieldPath: [.a]
  addresses: [10.0.0.1]
  admissionReviewVersions: [v1, v1beta1]
  apiVersion: [v1]
  cidr: &cidr [10.0.0.0/8, 10.0.0.0/8, 10.0.0.1/8, "2001:db8::/64"]
  clusterIP: [10.96.0.7, None]
  clusterIPs: [10.96.0.7]
  completedIndexes: &indexes ["0", 0-1]
  conversionReviewVersions: [v1]
  diskURI: ["https://example.com/a"]
  except: [10.1.0.0/16]
  expirationSeconds: [3600]
  expression: ["true"]
  externalIPs: &ip [10.0.0.1, 10.0.0.1, 10.0.0.1, 10.0.0.2, "2001:db8::1", "2001:DB8:0::1", 010.0.0.1, 127.0.0.1, 224.0.1.1]
  failedIndexes: *indexes
  fieldPath: [metadata.name, "metadata.labels['a']", status.podIP, metadata.labels]
  finalizers: [example.com/a]
  fsGroupPolicy: [File, None]
  hostIP: *ip
  image: [a, "a:1"]
  initiatorName: &iqn ["iqn.2020-01.com.example:a"]
  ip: *ip
  ips: *cidr
  iqn: *iqn
  jsonPath: [.a]
  labelSelectorPath: [.status.b]
  loadBalancerIP: *ip
  loadBalancerSourceRanges: *cidr
  managedBy: [example.com/a]
  matchLabelKeys: [b]
  maxExpirationSeconds: [3600]
  messageExpression: ["'a'"]
  mismatchLabelKeys: [c]
  nameservers: *ip
  nodeAllocatableUpdatePeriodSeconds: [10]
  nodePort: [30007]
  nonResourceURLs: [/a, /a/*]
  podCIDR: *cidr
  podCIDRs: *cidr
  podIP: *ip
  priorityClassName: [system-node-critical]
  recursiveReadOnly: [Disabled, IfPossible, Enabled]
  registry: ["a:1"]
  rule: ["true"]
  schedule: ["* * * * *", "@daily"]
  seLinuxChangePolicy: [Recursive, MountOption]
  selectPolicy: [Max, Disabled]
  serviceAccount: [default]
  serviceAccountName: [default]
  signerName: [example.com/a]
  status: ["True", "False"]
  succeededIndexes: *indexes
  timeZone: [UTC]
  trafficDistribution: [PreferClose, PreferSameNode]
  valueExpression: ["'a'"]
  verbs: [get]
  volumeLifecycleModes: [Persistent, Ephemeral]
  whenDeleted: [Retain, Delete]
  whenScaled: [Retain, Delete]
  x-kubernetes-list-type: [atomic, set, map]
  x-kubernetes-map-type: [atomic, granular]
  MutatingWebhook.sideEffects: [None, NoneOnDryRun]
  ValidatingWebhook.sideEffects: [None, NoneOnDryRun]

# Keys of maps that have a meaning.
keys:
  ObjectMeta.annotations:
    - container.apparmor.security.beta.kubernetes.io/a
    - controller.kubernetes.io/pod-deletion-cost
    - kubectl.kubernetes.io/last-applied-configuration
    - kubernetes.io/ingress.class
    - seccomp.security.alpha.kubernetes.io/pod
  PodSpec.nodeSelector: [beta.kubernetes.io/os]
