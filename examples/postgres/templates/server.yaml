{{- $labels := include "postgres.labels" (list . "server") }}
apiVersion: v1
kind: Service
metadata:
  name: {{ .Release.Name }}
spec:
  selector: {{- $labels | nindent 4 }}
  ports:
    - {name: postgres, port: 5432}
---
apiVersion: v1
kind: Service
metadata:
  name: {{ .Release.Name }}-headless
spec:
  clusterIP: None
  selector: {{- $labels | nindent 4 }}
  ports:
    - {name: postgres, port: 5432}
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: {{ .Release.Name }}
spec:
  serviceName: {{ .Release.Name }}-headless
  replicas: 1
  selector:
    matchLabels: {{- $labels | nindent 6 }}
  template:
    metadata:
      labels: {{- $labels | nindent 8 }}
    spec:
      {{- include "postgres.pod" . | nindent 6 }}
      {{- with .Values.nodeSelector }}
      nodeSelector: {{- toYaml . | nindent 8 }}
      {{- end }}
      containers:
        - name: postgres
          command: [sh, /chart/start.sh]
          args:
            {{- range $name, $value := .Values.settings }}
            - {{ printf "--%s=%v" $name $value | quote }}
            {{- end }}
          {{- include "postgres.container" . | nindent 10 }}
            - {name: PGDATA, value: /data/postgres}
          ports:
            - {name: postgres, containerPort: 5432}
          readinessProbe:
            exec: {command: [pg_isready, --host, 127.0.0.1]}
            periodSeconds: 1
            timeoutSeconds: 5
          resources: {{- toYaml .Values.resources | nindent 12 }}
          volumeMounts:
            - {name: chart, mountPath: /chart}
            - {name: data, mountPath: /data}
      volumes:
        - name: chart
          configMap: {name: {{ .Release.Name }}}
  volumeClaimTemplates:
    - metadata: {name: data}
      spec: {{- include "postgres.claim" .Values.storage | nindent 8 }}
