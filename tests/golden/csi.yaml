# The driver of tests/ci/csi and a pod with one of its volumes, for tests/golden/record-clusters.
apiVersion: storage.k8s.io/v1
kind: CSIDriver
metadata: {name: golden.test}
spec: {attachRequired: false}
---
apiVersion: v1
kind: Pod
metadata: {name: driver}
spec:
  terminationGracePeriodSeconds: 1
  containers:
    - name: node
      image: IMAGE
      command: [/usr/bin/python3, /code/node.py]
      env: [{name: PATH, value: "/usr/sbin:/usr/bin:/bin"}]
      securityContext: {privileged: true}
      volumeMounts: &mounts
        - {name: code, mountPath: /code}
        - {name: csi, mountPath: /csi}
        - {name: registration, mountPath: /registration}
        - {name: data, mountPath: /csi-data-dir}
        - {name: pods, mountPath: /var/lib/kubelet/pods, mountPropagation: Bidirectional}
        - {name: plugins, mountPath: /var/lib/kubelet/plugins, mountPropagation: Bidirectional}
        - {name: usr, mountPath: /usr, readOnly: true}
        - {name: lib, mountPath: /lib, readOnly: true}
        - {name: lib64, mountPath: /lib64, readOnly: true}
    - name: registrar
      image: IMAGE
      command: [/usr/bin/python3, /code/registrar.py]
      securityContext: {privileged: true}
      volumeMounts: *mounts
  volumes:
    - {name: code, configMap: {name: driver}}
    - {name: csi, hostPath: {path: /var/lib/kubelet/plugins/golden, type: DirectoryOrCreate}}
    - {name: registration, hostPath: {path: /var/lib/kubelet/plugins_registry}}
    - {name: data, hostPath: {path: /var/lib/kubelet/driver}}
    - {name: pods, hostPath: {path: /var/lib/kubelet/pods}}
    - {name: plugins, hostPath: {path: /var/lib/kubelet/plugins}}
    - {name: usr, hostPath: {path: /usr}}
    - {name: lib, hostPath: {path: /lib}}
    - {name: lib64, hostPath: {path: /lib64}}
---
apiVersion: v1
kind: PersistentVolume
metadata: {name: csi}
spec:
  accessModes: [ReadWriteOnce]
  capacity: {storage: 1Gi}
  csi: {driver: golden.test, volumeHandle: handle}
---
apiVersion: v1
kind: PersistentVolumeClaim
metadata: {name: csi}
spec:
  accessModes: [ReadWriteOnce]
  resources: {requests: {storage: 1Gi}}
  storageClassName: ""
  volumeName: csi
---
apiVersion: v1
kind: Pod
metadata: {name: csi-user}
spec:
  terminationGracePeriodSeconds: 0
  containers: [{name: main, image: IMAGE, volumeMounts: [{name: csi, mountPath: /data}]}]
  volumes: [{name: csi, persistentVolumeClaim: {claimName: csi}}]
