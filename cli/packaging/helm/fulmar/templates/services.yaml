# For clients: any ready pod serves any key.
apiVersion: v1
kind: Service
metadata:
  name: {{ include "fulmar.name" . }}
  namespace: {{ .Release.Namespace }}
  labels: {{- include "fulmar.labels" . | nindent 4 }}
spec:
  selector: {{- include "fulmar.selector" . | nindent 4 }}
  ports:
    - {name: resp, port: 6379, targetPort: resp}
    - {name: http, port: 8379, targetPort: http}
---
# For the nodes, which must find each other before they are ready.
apiVersion: v1
kind: Service
metadata:
  name: {{ include "fulmar.name" . }}-nodes
  namespace: {{ .Release.Namespace }}
  labels: {{- include "fulmar.labels" . | nindent 4 }}
    app.kubernetes.io/component: nodes
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector: {{- include "fulmar.selector" . | nindent 4 }}
  ports:
    - {name: http, port: 8379, targetPort: http}
    - {name: nodes, port: 16379, targetPort: nodes}
{{- range $name, $port := include "fulmar.optionalPorts" . | fromYaml }}
---
apiVersion: v1
kind: Service
metadata:
  name: {{ include "fulmar.name" $ }}-{{ $name }}
  namespace: {{ $.Release.Namespace }}
  labels: {{- include "fulmar.labels" $ | nindent 4 }}
spec:
  selector: {{- include "fulmar.selector" $ | nindent 4 }}
  ports:
    - {name: {{ $name }}, port: {{ $port }}, targetPort: {{ $name }}}
{{- end }}
