apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ include "fulmar.name" . }}
  namespace: {{ .Release.Namespace }}
  labels: {{- include "fulmar.labels" . | nindent 4 }}
data:
  nodes: {{ .Values.nodes | int | quote }}
