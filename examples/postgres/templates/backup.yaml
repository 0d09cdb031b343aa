apiVersion: v1
kind: PersistentVolumeClaim
metadata:
  name: {{ .Release.Name }}-backups
  annotations:
    helm.sh/resource-policy: keep
spec: {{- include "postgres.claim" .Values.backup.storage | nindent 2 }}
---
apiVersion: batch/v1
kind: CronJob
metadata:
  name: {{ .Release.Name }}-backup
spec:
  schedule: {{ .Values.backup.schedule | quote }}
  concurrencyPolicy: Forbid
  jobTemplate:
    spec: {{- include "postgres.backup" . | nindent 6 }}
{{- if .Release.IsInstall }}
---
# A WaitForFirstConsumer claim stays Pending until a pod uses it, and `helm install --wait` would wait with it.
apiVersion: batch/v1
kind: Job
metadata:
  name: {{ .Release.Name }}-first-backup
spec:
  ttlSecondsAfterFinished: 600
  {{- include "postgres.backup" . | nindent 2 }}
{{- end }}
