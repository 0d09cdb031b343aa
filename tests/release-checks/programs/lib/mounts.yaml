# Gives every pod the host's /usr, the program and the suite, so that no large image has to be built and unpacked.
apiVersion: admissionregistration.k8s.io/v1
kind: MutatingAdmissionPolicy
metadata: {name: mounts}
spec:
  reinvocationPolicy: Never
  matchConstraints:
    resourceRules: [{apiGroups: [""], apiVersions: [v1], resources: [pods], operations: [CREATE]}]
  variables:
  - {name: paths, expression: "['/usr', '/mnt/program', '/mnt/suite']"}
  mutations:
  - patchType: ApplyConfiguration
    applyConfiguration:
      expression: |
        Object{spec: Object.spec{
          volumes: variables.paths.map(path, Object.spec.volumes{
            name: 'host' + path.replace('/', '-'), hostPath: Object.spec.volumes.hostPath{path: path}}),
          containers: object.spec.containers.map(container, Object.spec.containers{
            name: container.name,
            volumeMounts: variables.paths.map(path, Object.spec.containers.volumeMounts{
              name: 'host' + path.replace('/', '-'), mountPath: path, readOnly: true})})}}
---
apiVersion: admissionregistration.k8s.io/v1
kind: MutatingAdmissionPolicyBinding
metadata: {name: mounts}
spec: {policyName: mounts}
