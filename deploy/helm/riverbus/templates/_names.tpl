{{/* The name of the nodes' objects. Selectors have it too, which keeps the releases of a namespace apart. */}}
{{- define "riverbus.name" -}}
{{- $suffix := ternary "" "-riverbus" (contains "riverbus" .Release.Name) }}
{{- .Values.fullnameOverride | default (print .Release.Name $suffix) }}
{{- end }}

{{/* The name of the pods that take the clients, and of their Service. */}}
{{- define "riverbus.frontName" -}}
{{ include "riverbus.name" . }}{{ if .Values.edges.enabled }}-edge{{ end }}
{{- end }}

{{- define "riverbus.backupSecret" -}}
{{ (.Values.backup).secretName | default (print (include "riverbus.name" .) "-backup") }}
{{- end }}

{{- define "riverbus.backupPlace" -}}
{{ (.Values.backup).to | default "/backups" | trimSuffix "/" }}
{{- end }}

{{- define "riverbus.backupClaim" -}}
{{ (.Values.backup).claimName | default (print (include "riverbus.name" .) "-backups") }}
{{- end }}

{{- define "riverbus.nodesSecret" -}}
{{ .Values.nodes.secretName | default (include "riverbus.name" .) }}
{{- end }}

{{- define "riverbus.edgesSecret" -}}
{{ .Values.edges.secretName | default (print (include "riverbus.name" .) "-edge") }}
{{- end }}

{{- define "riverbus.nodesTlsSecret" -}}
{{ .Values.tls.nodesSecretName | default (print (include "riverbus.name" .) "-tls") }}
{{- end }}

{{- define "riverbus.edgesTlsSecret" -}}
{{ .Values.tls.edgesSecretName | default (print (include "riverbus.name" .) "-edge-tls") }}
{{- end }}

{{/* HOST:PORT,... of the first nodes. Takes name, count and port. With `numbered`, each begins with its id and "=". */}}
{{- define "riverbus.addresses" -}}
{{- range $index := until (int .count) }}
  {{- $id := add1 $index }}
  {{- if $index }},{{ end }}
  {{- if $.numbered }}{{ $id }}={{ end }}
  {{- $.name }}-{{ $id }}.{{ $.name }}-nodes:{{ $.port }}
{{- end }}
{{- end }}
