# The database of docs/tutorial/README.md: one PostgreSQL server and its volume.
# The tutorial creates the Secret `db` and the ConfigMap `scripts`.
apiVersion: v1
kind: PersistentVolumeClaim
metadata: {name: data}
spec:
  accessModes: [ReadWriteOnce]
  resources: {requests: {storage: 1Gi}}
---
apiVersion: apps/v1
kind: StatefulSet
metadata: {name: db}
spec:
  serviceName: db
  selector:
    matchLabels: {app: db}
  template:
    metadata:
      labels: {app: db}
    spec:
      # The server starts on node-2 only so that the tutorial can name the node to switch off.
      affinity:
        nodeAffinity:
          preferredDuringSchedulingIgnoredDuringExecution:
            - weight: 100
              preference:
                matchExpressions: [{key: kubernetes.io/hostname, operator: In, values: [node-2]}]
      securityContext: {fsGroup: 999}
      containers:
        - name: postgres
          image: localhost/postgres:v1
          command: [sh, /scripts/start.sh]
          env:
            - {name: PGDATA, value: /data/postgres}
            - {name: PGDATABASE, value: guestbook}
            - {name: PGUSER, value: postgres}
          envFrom:
            - secretRef: {name: db}
          readinessProbe:
            exec: {command: [pg_isready, --host, 127.0.0.1]}
            periodSeconds: 2
            timeoutSeconds: 5
          volumeMounts:
            - {name: scripts, mountPath: /scripts}
            - {name: data, mountPath: /data}
      volumes:
        - name: scripts
          configMap: {name: scripts}
        - name: data
          persistentVolumeClaim: {claimName: data}
---
apiVersion: v1
kind: Service
metadata: {name: db}
spec:
  selector: {app: db}
  ports:
    - {name: postgres, port: 5432}
