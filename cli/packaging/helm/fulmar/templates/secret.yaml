{{- if not .Values.clusterSecret.existingSecret }}
{{- $name := printf "%s-cluster" (include "fulmar.name" .) }}
{{- $kept := dig "data" "secret" "" (lookup "v1" "Secret" .Release.Namespace $name) }}
apiVersion: v1
kind: Secret
metadata:
  name: {{ $name }}
  namespace: {{ .Release.Namespace }}
  labels: {{- include "fulmar.labels" . | nindent 4 }}
data:
  secret: {{ $kept | default (randAlphaNum 48 | b64enc) }}
{{- end }}
