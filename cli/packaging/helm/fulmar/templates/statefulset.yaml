{{- $name := include "fulmar.name" . }}
{{- $service := printf "%s.%s" $name .Release.Namespace }}
{{- $settings := dict
  "cluster" true
  "bind" "0.0.0.0"
  "port" 6379
  "http_port" 8379
  "http_hosts" (list $name $service (printf "%s.svc" $service) (printf "%s.%s" $name (include "fulmar.domain" .)))
  "announce" (printf "$(POD_NAME).%s" (include "fulmar.nodesHost" .))
  "join" (printf "%s:16379" (include "fulmar.nodesHost" .))
  "bootstrap_expect" "$(BOOTSTRAP_NODES)"
  "replicas" .Values.replicas
  "layout" (.Values.layout | default "spread")
  "zone" "$(POD_ZONE)"
  "node_dir" "/var/lib/fulmar/node"
  "cluster_secret_file" "/etc/fulmar/cluster/secret"
}}
{{- if eq $settings.layout "whole" }}
{{- $_ := set $settings "minority" "refuse" }}
{{- end }}
{{- $ports := include "fulmar.optionalPorts" . | fromYaml }}
{{- with $ports.sentinel }}
{{- $_ := mergeOverwrite $settings (dict "sentinel_port" . "sentinel_names" ($.Values.sentinel.names | default "mymaster")) }}
{{- end }}
{{- with $ports.memcached }}
{{- $_ := set $settings ($.Values.tls.existingSecret | empty | ternary "memcached_port" "tls_memcached_port") . }}
{{- end }}
{{- $grace := 21600 }}
{{- if not (kindIs "invalid" .Values.drainTimeout) }}
{{- $_ := set $settings "drain_timeout" .Values.drainTimeout }}
{{- $grace = add .Values.drainTimeout 10 }}
{{- end }}
{{- if .Values.snapshots.enabled }}
{{- $_ := set $settings "snapshot_dir" "/var/lib/fulmar/snapshots" }}
{{- $grace = add $grace .Values.snapshots.timeout }}
{{- end }}
{{- $volumes := list (list "state" .Values.storage) }}
{{- if (.Values.flash).enabled }}
{{- $_ := mergeOverwrite $settings (dict "flash_dir" "/var/cache/fulmar" "flash_size" .Values.flash.fileSize) }}
{{- $volumes = append $volumes (list "flash" .Values.flash) }}
{{- end }}
{{- $secrets := dict "cluster" (.Values.clusterSecret.existingSecret | default (printf "%s-cluster" $name)) }}
{{- with .Values.auth.existingSecret }}
{{- $_ := set $secrets "auth" . }}
{{- $_ := set $settings "requirepass_file" "/etc/fulmar/auth/password" }}
{{- end }}
{{- with .Values.tls.existingSecret }}
{{- $_ := set $secrets "tls" . }}
{{- $_ := mergeOverwrite $settings (dict
  "tls_port" 6379
  "tls_http_port" 8379
  "tls_cluster" "only"
  "tls_auth_clients" (include "fulmar.authClients" $)
  "tls_cert_file" "/etc/fulmar/tls/tls.crt"
  "tls_key_file" "/etc/fulmar/tls/tls.key"
  "tls_ca_cert_file" "/etc/fulmar/tls/ca.crt"
) }}
{{- end }}
{{- range $key, $value := .Values.settings }}
{{- $key = replace "-" "_" $key }}
{{- /* YAML reads an unquoted on, off, yes or no as a boolean. */}}
{{- if kindIs "bool" $value }}
{{- if has $key (list "compression" "log_level" "tls_auth_clients_user") }}
{{- $value = ternary "on" "off" $value }}
{{- else if has $key (list "protected_mode" "sampling" "tls_auth_clients" "tls_cluster" "tls_replication") }}
{{- $value = ternary "yes" "no" $value }}
{{- end }}
{{- end }}
{{- if hasSuffix "port" $key }}
{{- fail (printf "settings.%s: the chart's ports are fixed; see also sentinel.enabled and memcached.enabled" $key) }}
{{- else if eq $key "http_hosts" }}
{{- $_ := set $settings $key (concat $settings.http_hosts (splitList "," (join "," $value))) }}
{{- else if not (kindIs "invalid" $value) }}
{{- $_ := set $settings $key $value }}
{{- end }}
{{- end }}
{{- $tag := .Values.image.tag | default .Chart.AppVersion }}
{{- if and (kindIs "float64" $tag) (eq (floor $tag) $tag) }}
{{- $tag = int64 $tag }}
{{- end }}
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: {{ $name }}
  namespace: {{ .Release.Namespace }}
  labels: {{- include "fulmar.labels" . | nindent 4 }}
spec:
  serviceName: {{ $name }}-nodes
  replicas: {{ .Values.nodes }}
  # No pod is ready before a quorum runs. Updates still replace one pod at a time.
  podManagementPolicy: Parallel
  # Only a margin, which some versions of Kubernetes ignore under this policy. A ready pod has all its copies.
  minReadySeconds: 5
  selector:
    matchLabels: {{- include "fulmar.selector" . | nindent 6 }}
  template:
    metadata:
      labels: {{- include "fulmar.labels" . | nindent 8 }}
        {{- with .Values.podLabels }}{{ toYaml . | nindent 8 }}{{ end }}
      {{- with .Values.podAnnotations }}
      annotations: {{- toYaml . | nindent 8 }}
      {{- end }}
    spec:
      automountServiceAccountToken: false
      enableServiceLinks: false
      terminationGracePeriodSeconds: {{ $grace }}
      securityContext:
        runAsNonRoot: true
        runAsUser: 10001
        runAsGroup: 10001
        fsGroup: 10001
        seccompProfile: {{- toYaml .Values.seccompProfile | nindent 10 }}
      topologySpreadConstraints:
        - topologyKey: {{ .Values.zones.label }}
          whenUnsatisfiable: {{ .Values.zones.whenUnsatisfiable }}
          maxSkew: 1
          labelSelector:
            matchLabels: {{- include "fulmar.selector" . | nindent 14 }}
        - topologyKey: kubernetes.io/hostname
          whenUnsatisfiable: ScheduleAnyway
          maxSkew: 1
          labelSelector:
            matchLabels: {{- include "fulmar.selector" . | nindent 14 }}
      {{- with .Values.image.pullSecrets }}
      imagePullSecrets: {{- toYaml . | nindent 8 }}
      {{- end }}
      {{- with .Values.nodeSelector }}
      nodeSelector: {{- toYaml . | nindent 8 }}
      {{- end }}
      {{- with .Values.tolerations }}
      tolerations: {{- toYaml . | nindent 8 }}
      {{- end }}
      {{- with .Values.priorityClassName }}
      priorityClassName: {{ . }}
      {{- end }}
      containers:
        - name: fulmar
          image: {{ .Values.image.repository }}:{{ $tag }}
          imagePullPolicy: {{ .Values.image.pullPolicy }}
          args: [serve]
          # Variables and not flags, so that the probes see the same settings.
          env:
            - name: POD_NAME
              valueFrom:
                fieldRef: {fieldPath: metadata.name}
            - name: POD_ZONE
              valueFrom:
                fieldRef: {fieldPath: "metadata.labels['{{ .Values.zones.label }}']"}
            # Not in the pod's template, or scaling would restart all pods.
            - name: BOOTSTRAP_NODES
              valueFrom:
                configMapKeyRef: {name: {{ $name }}, key: nodes}
            {{- range $key, $value := $settings }}
            - name: FULMAR_{{ upper $key }}
              {{- if kindIs "float64" $value }}
              value: {{ int64 $value | quote }}
              {{- else }}
              value: {{ join (ternary ";" "," (eq $key "shares")) $value | quote }}
              {{- end }}
            {{- end }}
          ports:
            - {name: resp, containerPort: 6379}
            - {name: replica-reads, containerPort: 6380}
            - {name: http, containerPort: 8379}
            - {name: nodes, containerPort: 16379}
            - {name: nodes-udp, containerPort: 16379, protocol: UDP}
            - {name: cluster-clients, containerPort: 16380}
            {{- range $name, $port := $ports }}
            - {name: {{ $name }}, containerPort: {{ $port }}}
            {{- end }}
          # The kubelet's own HTTP probes can't present a client certificate.
          {{- $byPing := and .Values.tls.existingSecret (eq (include "fulmar.authClients" .) "yes") }}
          {{- $scheme := .Values.tls.existingSecret | empty | ternary "HTTP" "HTTPS" }}
          livenessProbe:
            {{- if $byPing }}
            exec: {command: [fulmar, ping]}
            {{- else }}
            httpGet: {path: /-/healthz, port: http, scheme: {{ $scheme }}}
            {{- end }}
            timeoutSeconds: 5
            # A pod that hangs would otherwise get the hours that a drain may take.
            terminationGracePeriodSeconds: {{ min $grace 600 }}
          readinessProbe:
            {{- if $byPing }}
            exec: {command: [fulmar, ping, --ready]}
            {{- else }}
            httpGet: {path: /-/readyz, port: http, scheme: {{ $scheme }}}
            {{- end }}
            periodSeconds: 2
            timeoutSeconds: 5
          resources: {{- toYaml .Values.resources | nindent 12 }}
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: {drop: [ALL]}
          volumeMounts:
            - {name: state, mountPath: /var/lib/fulmar}
            {{- if (.Values.flash).enabled }}
            - {name: flash, mountPath: /var/cache/fulmar}
            {{- end }}
            {{- range $volume, $_ := $secrets }}
            - {name: {{ $volume }}, mountPath: /etc/fulmar/{{ $volume }}, readOnly: true}
            {{- end }}
      volumes:
        {{- range $volume, $secret := $secrets }}
        - name: {{ $volume }}
          secret: {secretName: {{ $secret }}, defaultMode: 0440}
        {{- end }}
  volumeClaimTemplates:
    {{- range $volumes }}
    - metadata:
        name: {{ first . }}
      spec:
        accessModes: [ReadWriteOnce]
        {{- with (last .).className }}
        storageClassName: {{ . }}
        {{- end }}
        resources:
          requests: {storage: {{ (last .).size }}}
    {{- end }}
