apiVersion: batch/v1
kind: Job
metadata:
  name: {{ .Release.Name }}-migrate
  annotations:
    helm.sh/hook: post-install,post-upgrade
    helm.sh/hook-delete-policy: before-hook-creation
spec:
  backoffLimit: 3
  template:
    metadata:
      labels: {{- include "postgres.labels" (list . "migrate") | nindent 8 }}
    spec:
      {{- include "postgres.pod" . | nindent 6 }}
      restartPolicy: Never
      containers:
        - name: migrate
          command: [sh, /chart/migrate.sh]
          {{- include "postgres.container" . | nindent 10 }}
            - {name: PGHOST, value: {{ .Release.Name }}}
          volumeMounts:
            - {name: chart, mountPath: /chart}
      volumes:
        - name: chart
          configMap: {name: {{ .Release.Name }}}
