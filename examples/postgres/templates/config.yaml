apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ .Release.Name }}
data:
  {{- (.Files.Glob "{scripts,migrations}/*").AsConfig | nindent 2 }}
---
{{- $stored := dig "data" "password" "" (lookup "v1" "Secret" .Release.Namespace .Release.Name) }}
apiVersion: v1
kind: Secret
metadata:
  name: {{ .Release.Name }}
  annotations:
    # The data outlives the release, and needs its password.
    helm.sh/resource-policy: keep
data:
  password: {{ $stored | default (.Values.password | default (randAlphaNum 24) | toString | b64enc) | quote }}
