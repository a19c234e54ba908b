{{- if .Values.disruptionBudget.enabled }}
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: {{ include "fulmar.name" . }}
  namespace: {{ .Release.Namespace }}
  labels: {{- include "fulmar.labels" . | nindent 4 }}
spec:
  maxUnavailable: {{ .Values.disruptionBudget.maxUnavailable }}
  selector:
    matchLabels: {{- include "fulmar.selector" . | nindent 6 }}
{{- end }}
