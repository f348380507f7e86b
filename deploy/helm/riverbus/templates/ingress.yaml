{{- /* The annotations follow "What an HTTP proxy must do" in docs/reference/network.md. */}}
{{- define "riverbus.annotations.haproxy" -}}
haproxy.org/server-ssl: "{{ .hasTls }}"
haproxy.org/load-balance: leastconn
haproxy.org/check-http: /ready?allow=full-disks
haproxy.org/check-interval: 500ms
haproxy.org/timeout-server: 60s
haproxy.org/backend-config-snippet: |
  option redispatch 1
  retry-on conn-failure empty-response
  http-request disable-l7-retry if METH_POST
  http-request set-var(txn.origin) req.hdr(origin)
  acl has_failed status ge 502
  http-after-response set-header Access-Control-Allow-Origin %[var(txn.origin)] if has_failed
  http-after-response set-header Access-Control-Allow-Credentials true if has_failed
  http-request set-var(txn.sse) bool(true) if METH_GET { hdr(accept) text/event-stream } { hdr(cache-control) no-cache }
  http-request set-var(txn.sse) bool(true) if METH_GET { path_beg /sse/ }
  http-after-response set-header Content-Type text/event-stream if has_failed { var(txn.sse) -m bool }
  http-after-response set-status 200 if has_failed { var(txn.sse) -m bool }
{{- end }}

{{- define "riverbus.annotations.nginx" -}}
nginx.ingress.kubernetes.io/backend-protocol: {{ ternary "HTTPS" "HTTP" .hasTls }}
nginx.ingress.kubernetes.io/proxy-connect-timeout: "1"
nginx.ingress.kubernetes.io/proxy-read-timeout: "60"
nginx.ingress.kubernetes.io/proxy-send-timeout: "60"
nginx.ingress.kubernetes.io/proxy-next-upstream: error timeout
nginx.ingress.kubernetes.io/proxy-body-size: 8m
nginx.ingress.kubernetes.io/proxy-buffering: "off"
nginx.ingress.kubernetes.io/enable-access-log: "false" # its lines have the query, which may hold a token
{{- end }}

{{- define "riverbus.annotations.other" }}{}{{ end }}

{{- if .Values.ingress.enabled }}
{{- $name := include "riverbus.name" . }}
{{- $ingress := .Values.ingress }}
{{- $backend := dict "hasTls" (and .Values.tls.enabled .Values.tls.http) }}
{{- $annotations := include (print "riverbus.annotations." $ingress.controller) $backend | fromYaml -}}
apiVersion: networking.k8s.io/v1
kind: Ingress
{{ include "riverbus.metadata" (dict "name" $name "root" .) }}
  annotations: {{- mergeOverwrite $annotations ($ingress.annotations | default dict) | toYaml | nindent 4 }}
spec:
  {{- with $ingress.className }}
  ingressClassName: {{ quote . }}
  {{- end }}
  {{- with $ingress.tlsSecretName }}
  tls:
    - {hosts: [{{ quote $ingress.host }}], secretName: {{ quote . }}}
  {{- end }}
  rules:
    - host: {{ quote $ingress.host }}
      http:
        paths:
          - path: /
            pathType: Prefix
            backend:
              service:
                name: {{ include "riverbus.frontName" . }}
                port: {name: http}
{{- end }}
