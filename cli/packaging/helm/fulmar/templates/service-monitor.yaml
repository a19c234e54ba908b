{{- if .Values.serviceMonitor.enabled }}
apiVersion: monitoring.coreos.com/v1
kind: ServiceMonitor
metadata:
  name: {{ include "fulmar.name" . }}
  namespace: {{ .Release.Namespace }}
  labels: {{- include "fulmar.labels" . | nindent 4 }}
    {{- with .Values.serviceMonitor.labels }}{{ toYaml . | nindent 4 }}{{ end }}
spec:
  # The headless service, since pods that are not ready are the interesting ones.
  selector:
    matchLabels: {{- include "fulmar.selector" . | nindent 6 }}
      app.kubernetes.io/component: nodes
  endpoints:
    - port: http
      path: /-/metrics
      interval: {{ .Values.serviceMonitor.interval }}
      {{- with .Values.auth.existingSecret }}
      authorization:
        credentials: {name: {{ . }}, key: password}
      {{- end }}
      {{- with .Values.tls.existingSecret }}
      scheme: https
      tlsConfig:
        serverName: {{ include "fulmar.name" $ }}.{{ include "fulmar.domain" $ }}
        ca:
          secret: {name: {{ . }}, key: ca.crt}
        {{- if eq (include "fulmar.authClients" $) "yes" }}
        cert:
          secret: {name: {{ . }}, key: tls.crt}
        keySecret: {name: {{ . }}, key: tls.key}
        {{- end }}
      {{- end }}
{{- end }}
