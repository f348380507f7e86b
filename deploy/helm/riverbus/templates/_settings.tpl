{{/* The settings of nodes and edges, as lists of environment variables. */}}

{{/* [::] accepts IPv4 too, but needs a host with IPv6. */}}
{{- define "riverbus.listenHost" -}}
{{- $hasIPv6 := has "IPv6" (.Values.ipFamilies | default list) }}
{{- $isDualStack := hasSuffix "DualStack" (.Values.ipFamilyPolicy | default "") }}
{{- ternary "[::]" "0.0.0.0" (or $hasIPv6 $isDualStack) }}
{{- end }}

{{/* Takes .Values.nodes. Without a memory limit, 0 would follow the whole machine, which other pods share. */}}
{{- define "riverbus.retained" -}}
{{- if ne (toString .retained) "auto" }}{{ .retained }}
{{- else if ((.resources).limits).memory }}0
{{- else }}1GiB
{{- end }}
{{- end }}

{{/* Takes .Values.nodes. */}}
{{- define "riverbus.leaveSeconds" -}}
{{ .leaveSeconds | default 280 | int }}
{{- end }}

{{- define "riverbus.nodeSettings" -}}
{{- $name := include "riverbus.name" . -}}
{{- $founders := dict "name" $name "count" .Values.nodes.founders "port" 7380 -}}
- name: RIVERBUS_NODE_ID
  valueFrom: {fieldRef: {fieldPath: "metadata.labels['apps.kubernetes.io/pod-index']"}}
- name: RIVERBUS_NODE_CLUSTER
  value: {{ include "riverbus.addresses" (merge (dict "numbered" true) $founders) }}
# Further pods join by themselves.
- name: RIVERBUS_NODE_JOIN
  value: {{ include "riverbus.addresses" $founders }}
- {name: RIVERBUS_NODE_ADMIT, value: secret}
- {name: RIVERBUS_PEER_ADVERTISE, value: "{{ $name }}-$(RIVERBUS_NODE_ID).{{ $name }}-nodes:7380"}
- {name: RIVERBUS_NODE_SECRET_FILE, value: /settings/secret}
- {name: RIVERBUS_CONFIG, value: /settings/riverbus.toml}
- {name: RIVERBUS_PEER_LISTEN, value: "{{ include "riverbus.listenHost" . }}:7380"}
- {name: RIVERBUS_RESP_LISTEN, value: "{{ include "riverbus.listenHost" . }}:6380"}
# Sentinel and Cluster clients are given this name, and may be in another namespace.
- name: NAMESPACE
  valueFrom: {fieldRef: {fieldPath: metadata.namespace}}
- {name: RIVERBUS_RESP_ADVERTISE, value: "{{ $name }}-$(RIVERBUS_NODE_ID).{{ $name }}-nodes.$(NAMESPACE).svc:6380"}
{{ include "riverbus.commonSettings" . }}
- {name: RIVERBUS_NODE_WORKERS, value: "{{ .Values.nodes.workers }}"} # auto follows the machine's cores, or a limit for cpu
- {name: RIVERBUS_NODE_LEAVE, value: {{ include "riverbus.leaveSeconds" .Values.nodes }}s} # within the grace period above
- {name: RIVERBUS_LIMITS_RETAINED, value: "{{ include "riverbus.retained" .Values.nodes }}"} # 0 follows the memory limit below
{{- if kindIs "bool" .Values.nodes.leaseReads }}
- {name: RIVERBUS_NODE_LEASE_READS, value: "{{ .Values.nodes.leaseReads }}"}
{{- end }}
{{- $hasOwnToken := false }}
{{- range .Values.nodes.env }}
  {{- $hasOwnToken = or $hasOwnToken (hasPrefix "RIVERBUS_ADMIN_OPERATOR_TOKEN" .name) }}
{{- end }}
{{- if not $hasOwnToken }}
- name: RIVERBUS_ADMIN_OPERATOR_TOKEN # for the console and for backups
  valueFrom: {secretKeyRef: {name: "{{ include "riverbus.nodesSecret" . }}", key: operator-token, optional: true}}
{{- end }}
{{- if .Values.tls.enabled }}
{{ include "riverbus.certificateSettings" "PEER_TLS" }}
- {name: RIVERBUS_PEER_TLS_CA, value: /tls/ca.crt}
{{- end }}
{{- if .Values.edges.enabled }}
{{- $folder := ternary "/tls" "/gateway-tls" .Values.tls.enabled }}
- {name: RIVERBUS_GATEWAY_LISTEN, value: "{{ include "riverbus.listenHost" . }}:7480"}
- {name: RIVERBUS_GATEWAY_SECRET_FILE, value: /edges/secret}
- {name: RIVERBUS_GATEWAY_TLS_CERT, value: {{ $folder }}/tls.crt}
- {name: RIVERBUS_GATEWAY_TLS_KEY, value: {{ $folder }}/tls.key}
{{- end }}
{{- end }}

{{- define "riverbus.edgeSettings" -}}
{{- $homes := dict "name" (include "riverbus.name" .) "count" .Values.nodes.replicas "port" 7480 -}}
- name: RIVERBUS_GATEWAY_HOMES
  value: {{ include "riverbus.addresses" $homes }}
- {name: RIVERBUS_GATEWAY_SECRET_FILE, value: /edges/secret}
- {name: RIVERBUS_GATEWAY_TLS_CA, value: {{ ternary "/tls/ca.crt" "/edges/ca.pem" .Values.tls.enabled }}}
- {name: RIVERBUS_RESP_LISTEN, value: "{{ include "riverbus.listenHost" . }}:6380"}
{{ include "riverbus.commonSettings" . }}
{{- end }}

{{- define "riverbus.commonSettings" -}}
- {name: RIVERBUS_HTTP_LISTEN, value: "{{ include "riverbus.listenHost" . }}:6001"} # browsers need an app
- {name: RIVERBUS_ADMIN_LISTEN, value: "{{ include "riverbus.listenHost" . }}:9601"}
- name: RIVERBUS_ADMIN_TOKEN
  valueFrom: {secretKeyRef: {name: "{{ include "riverbus.nodesSecret" . }}", key: admin-token}}
{{- with concat (.Values.ingress.proxies | default list) ((.Values.httpRoute).proxies | default list) }}
- {name: RIVERBUS_HTTP_PROXIES, value: {{ join "," . | quote }}}
{{- end }}
{{- if .Values.tls.enabled }}
{{ include "riverbus.certificateSettings" "TLS" }}
{{ include "riverbus.certificateSettings" "ADMIN_TLS" }}
{{- if .Values.tls.http }}
{{ include "riverbus.certificateSettings" "HTTP_TLS" }}
{{- end }}
{{- end }}
{{- end }}

{{/* The keys that the backups' Secret must have, with blanks between them. */}}
{{- define "riverbus.backupKeys" -}}
{{- $backup := .Values.backup | default dict -}}
{{- $keys := dict "key" "access-key secret-key" "temporary" "access-key secret-key session-token" -}}
{{- if $backup.to }}{{ get $keys ($backup.credentials | default "key") }}{{ end }}{{ if $backup.encrypted }} passphrase{{ end }}
{{- end }}

{{/* For the backup job and the restore. No key is optional, so a misspelt one can't turn encryption off. */}}
{{- define "riverbus.backupSettings" -}}
{{- $backup := .Values.backup | default dict -}}
- {name: RIVERBUS_BACKUP_TO, value: {{ include "riverbus.backupDestination" . | quote }}}
{{- with $backup.endpoint }}
- {name: RIVERBUS_BACKUP_ENDPOINT, value: {{ quote . }}}
{{- end }}
{{- with $backup.region }}
- {name: RIVERBUS_BACKUP_REGION, value: {{ quote . }}}
{{- end }}
{{- with $backup.addressing }}
- {name: RIVERBUS_BACKUP_ADDRESSING, value: {{ quote . }}}
{{- end }}
{{- if eq ($backup.credentials | default "key") "role" }}
- {name: RIVERBUS_BACKUP_ROLE, value: "true"}
{{- end }}
{{- range $key := include "riverbus.backupKeys" . | splitList " " | compact }}
- name: RIVERBUS_BACKUP_{{ $key | upper | replace "-" "_" }}
  valueFrom: {secretKeyRef: {name: "{{ include "riverbus.backupSecret" $ }}", key: {{ $key }}}}
{{- end }}
{{- end }}

{{/* Gives the pod's certificate to one section of the settings. */}}
{{- define "riverbus.certificateSettings" -}}
- {name: RIVERBUS_{{ . }}_CERT, value: /tls/tls.crt}
- {name: RIVERBUS_{{ . }}_KEY, value: /tls/tls.key}
{{- end }}

{{/* The chart's variables (`own`, as text), and then the user's (`more`), which may not repeat one. */}}
{{- define "riverbus.env" -}}
{{- range $own := fromYamlArray .own }}
  {{- range $.more }}
    {{- if eq .name $own.name }}
      {{- fail (printf "env: the chart sets %s itself. Remove it; values.yaml lists what you can change" .name) }}
    {{- end }}
  {{- end }}
{{- end }}
{{- .own }}
{{- with .more }}
{{ toYaml . }}
{{- end }}
{{- end }}
