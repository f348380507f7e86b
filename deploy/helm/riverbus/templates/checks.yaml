{{- /* Refuses what values.schema.json can't: the release's name, and values that contradict each other. */}}
{{- $name := include "riverbus.name" . }}
{{- $replicas := int .Values.nodes.replicas }}

{{- /* A label has 63 characters, and a StatefulSet adds 11 to its name for that of its revision. */}}
{{- if not (regexMatch "^[a-z][-a-z0-9]{0,51}$" $name) }}
  {{- fail (printf "rename the release: %s must begin with a letter, and have no dot and at most 52 characters" $name) }}
{{- end }}
{{- if regexMatch "-(edge|nodes)$" $name }}
  {{- fail "rename the release: a name that ends in -edge or -nodes belongs to the objects of another release" }}
{{- end }}
{{- if lt $replicas (int .Values.nodes.founders) }}
  {{- fail "nodes.replicas is below nodes.founders, but a cluster starts only with all its founders. For a single node, set both to 1" }}
{{- end }}
{{- $spare := max 1 (div (sub $replicas 1) 2) }}
{{- if gt (int .Values.nodes.disruptionBudget.maxUnavailable) $spare }}
  {{- fail (printf "nodes.disruptionBudget.maxUnavailable would leave %d nodes without a majority: set at most %d" $replicas $spare) }}
{{- end }}
{{- $hasCertificate := or .Values.tls.issuerRef .Values.tls.nodesSecretName .Values.tls.edgesSecretName }}
{{- if and $hasCertificate (not .Values.tls.enabled) }}
  {{- fail "tls names an issuer or a Secret, but is off: set tls.enabled" }}
{{- end }}
{{- if eq (include "riverbus.nodesSecret" .) (include "riverbus.edgesSecret" .) }}
  {{- fail "edges.secretName names the nodes' Secret: give the edges their own" }}
{{- end }}
{{- if eq (include "riverbus.nodesTlsSecret" .) (include "riverbus.edgesTlsSecret" .) }}
  {{- fail "tls.edgesSecretName names the nodes' Secret: give the edges their own" }}
{{- end }}
{{- if and .Values.ingress.enabled (not .Values.ingress.host) }}
  {{- fail "ingress.host is empty: set the name that browsers connect to, such as bus.example.com" }}
{{- end }}
{{- if and (.Values.httpRoute).enabled (not .Values.httpRoute.parentRefs) }}
  {{- fail "httpRoute.parentRefs is empty: name your Gateway, such as [{name: public, namespace: gateways}]" }}
{{- end }}
{{- $isSingleStack := eq (.Values.ipFamilyPolicy | default "SingleStack") "SingleStack" }}
{{- if and $isSingleStack (gt (len (.Values.ipFamilies | default list)) 1) }}
  {{- fail "ipFamilies has two families: set ipFamilyPolicy to PreferDualStack or RequireDualStack" }}
{{- end }}
{{- /* A CronJob's name has at most 52 characters. */}}
{{- if and (.Values.backup).enabled (gt (len $name) 45) }}
  {{- fail (printf "backup.enabled needs a name of at most 45 characters, and %s has more" $name) }}
{{- end }}
{{- if and (.Values.restore).file .Release.IsUpgrade }}
  {{- fail "restore.file is only for a new installation (docs/operate/helm.md). To go on after a restore, add --set restore.file=" }}
{{- end }}
{{- if and (.Values.restore).cluster (ne (.Values.restore.file | default "latest") "latest") }}
  {{- fail (printf "restore.cluster must come with restore.file=latest, got %s" .Values.restore.file) }}
{{- end }}
{{- if and (hasPrefix "s3://" ((.Values.restore).file | default "")) (not (hasPrefix (include "riverbus.backupPlace" .) .Values.restore.file)) }}
  {{- fail (printf "restore.file must be in backup.to, got %s" .Values.restore.file) }}
{{- end }}
