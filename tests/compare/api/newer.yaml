# What Kubernetes 1.35 to 1.37 changed. skiff follows 1.37, and the reference is 1.34. A source is a pull request in
# kubernetes/kubernetes, unless it names another repository.

# Feature gates that are on in 1.37. The reference runs with them.
gates:
  AllowUnsafeMalformedObjectDeletion: {release: "1.37", source: KEP-3926}
  ClusterTrustBundle: {release: "1.37", source: 139437}
  ClusterTrustBundleProjection: {release: "1.37", source: 139437}
  ContainerRestartRules: {release: "1.35", source: 134631}
  ContainerStopSignals: {release: alpha, source: KEP-4960}  # Off in 1.37, but skiff implements it.
  DRAConsumableCapacity: {release: "1.36", source: 136611}
  DRADeviceBindingConditions: {release: "1.36", source: 137795}
  DRADeviceTaints: {release: "1.36", source: 137170}
  DRAExtendedResource: {release: "1.36", source: 135048}
  DRAPartitionableDevices: {release: "1.36", source: 137350}
  DeploymentReplicaSetTerminatingReplicas: {release: "1.35", source: 133087}
  EnvFiles: {release: "1.35", source: 134414}
  HPAConfigurableTolerance: {release: "1.35", source: 133128}
  HPAScaleToZero: {release: "1.37", source: 139648}
  HostnameOverride: {release: "1.35", source: 134729}
  ImageVolume: {release: "1.35", source: 135195}
  MaxUnavailableStatefulSet: {release: "1.37", source: 139466}
  MutableCSINodeAllocatableCount: {release: "1.35", source: 134647}
  PodCertificateRequest: {release: "1.37", source: 139579}
  RelaxedServiceNameValidation: {release: "1.36", source: 136389}
  ResourceHealthStatus: {release: "1.36", source: kubernetes/website#54420}
  SELinuxMount: {release: "1.37", source: 139956}

# A pattern matches "KIND CHANGE: DIFFERENCE", as the report prints them. These differences are counted apart.
# With `in_all_versions`, skiff keeps the newer behaviour while it emulates 1.34.
differences:
  - {release: "1.37", source: 138228, pattern: '^HorizontalPodAutoscaler.*: \S+metadata\.generation: '}
  - {release: "1.35", source: 117160, in_all_versions: true, pattern: '^ServiceAccount: \.body\.(columnDefinitions|rows)'}
  - {release: "1.35", source: 134189, pattern: '^ResourceSlice.*must reference a counter(Set)? defined in the ResourceSlice'}
  - {release: "1.36", source: 137053, in_all_versions: true, pattern: '\| 422 .*"010\.0\.0\.1": must be a valid IP'}
  - {release: "1.36", source: 137352, pattern: '^Pod.*resources for non-sidecar init containers are immutable'}
  - {release: "1.35", source: 134189, pattern: '^ResourceSlice.*: \S+(spec\.devices: null|f:devices: \{\}) \| "<absent>"'}
  - {release: "1.36", source: 136681, pattern: 'restartPolicyRules are not allowed for init'}
  - {release: "1.36", source: 137684, pattern: 'pod-level resources cannot be resized'}
  - {release: "1.37", source: 140514, in_all_versions: true, pattern: '^Pod .*(\.spec\.resources|f:spec\.f:resources)\S*: '}
  - {release: "1.36", source: 135965, pattern: '^Job \S+\.resources\S*: 422 .*spec\.template: Invalid.*\| 200'}
  - {release: after 1.35, source: 135989, pattern: '\| 422 .*image\.reference: Required'}
  - {release: "1.36", source: 137715, in_all_versions: true, pattern: '^ServiceCIDR.*: (\S*(status\.conditions|f:status)|409 .*\.status\.conditions)'}
  # With this gate on, the reference shows no such difference.
  - {release: "1.35", source: 134647, in_all_versions: true, pattern: '^CSINode \S*allocatable\S*: 422 .*field is immutable \| 200'}
  # With its gate off, 1.37 accepts a stop signal without `os.name`.
  - {release: alpha, source: KEP-4960, pattern: 'stopSignal: Forbidden: may not be set for containers with empty'}
