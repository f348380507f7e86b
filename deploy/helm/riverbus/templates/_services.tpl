{{/*
The Services for clients. Each template takes name, role and root.

The Service NAME always has both ports. A Service publishes all its ports or none, so if only one is to be public, it
gets a second Service, NAME-public.
*/}}

{{/* The names of the public ports, with spaces between them. */}}
{{- define "riverbus.publicPorts" -}}
{{- if eq .role.service.type "ClusterIP" }}
{{- else if .role.service.publicPorts }}
  {{- join " " .role.service.publicPorts }}
{{- else }}
  {{- /* A Service that is public already stays so, or an upgrade would give up its address. */}}
  {{- $installed := lookup "v1" "Service" .root.Release.Namespace .name | dig "spec" "type" "ClusterIP" }}
  {{- ternary "http" "resp http" (eq $installed "ClusterIP") }}
{{- end }}
{{- end }}

{{- define "riverbus.services" -}}
{{- $public := include "riverbus.publicPorts" . | splitList " " | compact }}
{{- $pods := dict "app" .name "root" .root }}
{{- $isSplit := eq (len $public) 1 }}
{{- $inside := pick .role.service "labels" "internalTrafficPolicy" "trafficDistribution" "sessionAffinity" }}
{{- $options := ternary (set $inside "type" "ClusterIP") .role.service $isSplit -}}
# For Redis clients, and for browsers through an Ingress: any pod that is ready.
# Behind a balancer that sends the PROXY protocol, set RIVERBUS_RESP_PROXY_PROTOCOL and RIVERBUS_HTTP_PROXY_PROTOCOL in
# the pods to the networks that it connects from (docs/operate/proxies.md). The probes need no change.
{{ include "riverbus.service" (merge (dict "name" .name "ports" (list "resp" "http") "options" $options) $pods) }}
{{- if $isSplit }}
---
{{- $name := print .name "-public" | trunc 63 }}
{{ include "riverbus.service" (merge (dict "name" $name "ports" $public "number" $.role.service.port "options" .role.service) $pods) }}
{{- else if .role.service.port }}
  {{- fail "service.port must come with a single public port: set service.type, and one of service.publicPorts" }}
{{- end }}
{{- end }}

{{/* One Service. Takes name, app, root, ports, options, and perhaps the `number` of its only port. */}}
{{- define "riverbus.service" -}}
{{- $values := .root.Values }}
{{- $isPublic := ne .options.type "ClusterIP" }}
{{- $fields := pick .options "internalTrafficPolicy" "trafficDistribution" "sessionAffinity" }}
{{- if $isPublic }}
  {{- $fields = merge $fields (pick .options "type" "externalTrafficPolicy") }}
{{- end }}
{{- if eq .options.type "LoadBalancer" }}
  {{- $fields = merge $fields (pick .options "loadBalancerClass" "loadBalancerIP" "loadBalancerSourceRanges") }}
{{- end -}}
apiVersion: v1
kind: Service
{{ include "riverbus.metadata" (merge (pick .options "labels" "annotations") .) }}
spec:
  {{- range $field, $value := merge $fields (pick $values "ipFamilies" "ipFamilyPolicy") }}
  {{- if $value }}
  {{ $field }}: {{ toJson $value }}
  {{- end }}
  {{- end }}
  selector: {app.kubernetes.io/name: {{ .app }}}
  ports:
    {{- range $port := .ports }}
    - name: {{ $port }}
      port: {{ $.number | default (get (dict "resp" 6380 "http" 6001) $port) }}
      targetPort: {{ $port }}
      {{- with and $isPublic (dig "nodePorts" $port 0 $.options) }}
      nodePort: {{ . }}
      {{- end }}
      {{- if and (eq $port "http") ($values.httpRoute).enabled }}
      appProtocol: kubernetes.io/{{ ternary "wss" "ws" (and $values.tls.enabled $values.tls.http) }}
      {{- end }}
    {{- end }}
{{- end }}
