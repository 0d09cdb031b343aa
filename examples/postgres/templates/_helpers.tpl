{{/* Labels of one component. Takes (list $ "component"). */}}
{{- define "postgres.labels" -}}
app.kubernetes.io/name: postgres
app.kubernetes.io/instance: {{ (first .).Release.Name | quote }}
app.kubernetes.io/component: {{ last . }}
{{- end }}

{{/* Pod fields that all components share. */}}
{{- define "postgres.pod" -}}
automountServiceAccountToken: false
securityContext:
  runAsNonRoot: true
  runAsUser: 999
  runAsGroup: 999
  fsGroup: 999
  fsGroupChangePolicy: OnRootMismatch
  seccompProfile: {type: RuntimeDefault}
{{- end }}

{{/* Container fields that all components share. It ends inside `env`, so a caller can append variables. */}}
{{- define "postgres.container" -}}
image: {{ .Values.image | quote }}
securityContext:
  allowPrivilegeEscalation: false
  capabilities: {drop: [ALL]}
env:
  - {name: PGUSER, value: postgres}
  - {name: PGDATABASE, value: {{ .Values.database | quote }}}
  - name: PGPASSWORD
    valueFrom:
      secretKeyRef: {name: {{ .Release.Name }}, key: password}
{{- end }}

{{/* Spec of a claim. Takes a `storage` value. */}}
{{- define "postgres.claim" -}}
accessModes: [ReadWriteOnce]
resources:
  requests: {storage: {{ .size }}}
{{- with .class }}
storageClassName: {{ . }}
{{- end }}
{{- end }}

{{/* Spec of a backup Job. */}}
{{- define "postgres.backup" -}}
activeDeadlineSeconds: 3600
template:
  metadata:
    labels: {{- include "postgres.labels" (list . "backup") | nindent 6 }}
  spec:
    {{- include "postgres.pod" . | nindent 4 }}
    restartPolicy: Never
    # The first backup decides which node holds the backups. Prefer one without the database.
    affinity:
      podAntiAffinity:
        preferredDuringSchedulingIgnoredDuringExecution:
          - weight: 100
            podAffinityTerm:
              topologyKey: kubernetes.io/hostname
              labelSelector:
                matchLabels: {{- include "postgres.labels" (list . "server") | nindent 18 }}
    containers:
      - name: backup
        command: [sh, /chart/backup.sh]
        {{- include "postgres.container" . | nindent 8 }}
          - {name: PGHOST, value: {{ .Release.Name }}}
          - {name: KEEP, value: {{ max 1 .Values.backup.keep | quote }}}
        volumeMounts:
          - {name: chart, mountPath: /chart}
          - {name: backups, mountPath: /backups}
    volumes:
      - name: chart
        configMap: {name: {{ .Release.Name }}}
      - name: backups
        persistentVolumeClaim: {claimName: {{ .Release.Name }}-backups}
{{- end }}
