{{/* Short enough for the suffixes of pods, their revisions and the headless service. */}}
{{- define "fulmar.name" -}}
{{- $name := contains .Chart.Name .Release.Name | ternary .Release.Name (printf "%s-%s" .Release.Name .Chart.Name) -}}
{{- $name | trunc 52 | trimSuffix "-" -}}
{{- end }}

{{- define "fulmar.domain" -}}
{{ .Release.Namespace }}.svc.{{ .Values.clusterDomain }}
{{- end }}

{{/* Resolves to all pods, ready or not. */}}
{{- define "fulmar.nodesHost" -}}
{{ include "fulmar.name" . }}-nodes.{{ include "fulmar.domain" . }}
{{- end }}

{{- define "fulmar.selector" -}}
app.kubernetes.io/name: {{ .Chart.Name }}
app.kubernetes.io/instance: {{ .Release.Name }}
{{- end }}

{{- define "fulmar.labels" -}}
{{ include "fulmar.selector" . }}
app.kubernetes.io/version: {{ .Chart.AppVersion | quote }}
app.kubernetes.io/managed-by: {{ .Release.Service }}
helm.sh/chart: {{ .Chart.Name }}-{{ .Chart.Version }}
{{- end }}

{{/* YAML reads an unquoted yes or no as a boolean. */}}
{{- define "fulmar.authClients" -}}
{{- $value := .Values.tls.authClients -}}
{{- if kindIs "bool" $value }}{{ ternary "yes" "no" $value }}{{ else }}{{ $value }}{{ end -}}
{{- end }}

{{/* The optional ports that are enabled, as YAML. Each has a Service of its name. */}}
{{- define "fulmar.optionalPorts" -}}
{{- range $name, $port := dict "sentinel" 26379 "memcached" 11211 }}
{{- if dig $name "enabled" false $.Values.AsMap }}
{{ $name }}: {{ $port }}
{{- end }}
{{- end }}
{{- end }}
