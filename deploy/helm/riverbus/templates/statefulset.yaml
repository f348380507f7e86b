{{- $name := include "riverbus.name" . -}}
{{- $nodes := dict "name" $name "role" .Values.nodes "root" . -}}
{{- $restored := (.Values.restore).file -}}
{{- $mountsBackups := and $restored (not (.Values.backup).to) -}}
apiVersion: apps/v1
kind: StatefulSet
{{ include "riverbus.metadata" (dict "name" $name "root" . "annotations" .Values.nodes.annotations) }}
spec:
  replicas: {{ if $restored }}1{{ else }}{{ .Values.nodes.replicas }}{{ end }}
  serviceName: {{ $name }}-nodes
  ordinals: {start: 1} # so that the pod {{ $name }}-1 is node 1
  podManagementPolicy: Parallel # a node that waited for the one before it to be ready would wait for ever
  minReadySeconds: {{ dig "minReadySeconds" 5 .Values.nodes }}
  {{- with .Values.nodes.updateStrategy }}
  updateStrategy: {{ toJson . }}
  {{- end }}
  selector:
    matchLabels: {app.kubernetes.io/name: {{ $name }}}
  template:
    {{- include "riverbus.pod" $nodes | nindent 4 }}
      {{- $stopSeconds := add (include "riverbus.stopDelay" .Values.nodes) (include "riverbus.leaveSeconds" .Values.nodes) }}
      terminationGracePeriodSeconds: {{ add $stopSeconds 20 }} # a stopping node waits until the others form a majority
      {{- if not .Values.nodes.topologySpreadConstraints }}
      topologySpreadConstraints:
        - topologyKey: topology.kubernetes.io/zone
          maxSkew: 1
          whenUnsatisfiable: ScheduleAnyway
          labelSelector:
            matchLabels: {app.kubernetes.io/name: {{ $name }}}
        # A majority on one machine would be lost together. Without minDomains, too few machines would count as
        # an even spread. On a test cluster of one machine, set it to 1.
        - topologyKey: kubernetes.io/hostname
          maxSkew: 1
          minDomains: {{ .Values.nodes.machines }}
          whenUnsatisfiable: DoNotSchedule
          labelSelector:
            matchLabels: {app.kubernetes.io/name: {{ $name }}}
      {{- end }}
      {{- if or .Values.nodes.initContainers $restored }}
      initContainers:
        {{- with .Values.nodes.initContainers }}
        {{- toYaml . | nindent 8 }}
        {{- end }}
        {{- if $restored }}
        - name: restore
          command: [riverbus, restore, --once, --json]
          args:
            - --data=/data
            {{- if eq $restored "latest" }}
            - --newest
            {{- else }}
            {{- $place := print (include "riverbus.backupPlace" .) "/" }}
            - {{ print $place (trimPrefix $place $restored) | quote }}
            {{- end }}
            {{- with .Values.restore.cluster }}
            - --cluster={{ . }}
            {{- end }}
          env: {{- include "riverbus.backupSettings" . | nindent 12 }}
          {{- include "riverbus.container" $nodes | nindent 10 }}
          volumeMounts:
            - {name: data, mountPath: /data}
            {{- if $mountsBackups }}
            - {name: backups, mountPath: /backups} # a restore notes there which cluster succeeds which
            {{- end }}
        {{- end }}
      {{- end }}
      containers:
        - name: riverbus
          env:
            {{- include "riverbus.env" (dict "own" (include "riverbus.nodeSettings" .) "more" .Values.nodes.env) | nindent 12 }}
          ports:
            - {name: resp, containerPort: 6380}
            - {name: http, containerPort: 6001}
            - {name: peer, containerPort: 7380}
            - {name: admin, containerPort: 9601}
            {{- if .Values.edges.enabled }}
            - {name: gateway, containerPort: 7480}
            {{- end }}
          # A node answers nothing while it reads its data from disk. Clients' port opens after that. The probes that
          # follow must not kill a node that catches up with the others, so /livez doesn't check for that.
          {{- $startup := dict "tcpSocket" (dict "port" "resp") "periodSeconds" 2 "failureThreshold" 1800 }}
          startupProbe: {{- include "riverbus.overridden" (list $startup .Values.nodes.startupProbe) | nindent 12 }}
          {{- include "riverbus.server" $nodes | nindent 10 }}
          {{- $secrets := list (dict "volume" "settings" "name" (include "riverbus.nodesSecret" .)) }}
          {{- if .Values.edges.enabled }}
            {{- $secrets = append $secrets (dict "volume" "edges" "name" (include "riverbus.edgesSecret" .)) }}
          {{- end }}
          {{- if .Values.tls.enabled }}
            {{- $secrets = append $secrets (dict "volume" "tls" "name" (include "riverbus.nodesTlsSecret" .)) }}
          {{- else if .Values.edges.enabled }}
            {{- $secrets = append $secrets (dict "volume" "gateway-tls" "name" (print $name "-gateway-tls")) }}
          {{- end }}
          volumeMounts:
            - {name: data, mountPath: /data}
            {{- range $secrets }}
            - {name: {{ .volume }}, mountPath: /{{ .volume }}, readOnly: true}
            {{- end }}
            {{- with .Values.nodes.extraVolumeMounts }}
            {{- toYaml . | nindent 12 }}
            {{- end }}
        {{- with .Values.nodes.sidecars }}
        {{- toYaml . | nindent 8 }}
        {{- end }}
      volumes:
        {{- range $secrets }}
        - name: {{ .volume }}
          secret: {secretName: {{ quote .name }}, defaultMode: 0440}
        {{- end }}
        {{- if $mountsBackups }}
        - name: backups
          persistentVolumeClaim: {claimName: "{{ include "riverbus.backupClaim" . }}"}
        {{- end }}
        {{- with .Values.nodes.extraVolumes }}
        {{- toYaml . | nindent 8 }}
        {{- end }}
  volumeClaimTemplates:
    - metadata:
        name: data
        {{- with .Values.nodes.storage.annotations }}
        annotations: {{ toJson . }}
        {{- end }}
      spec:
        accessModes: [ReadWriteOnce]
        resources:
          requests: {storage: {{ .Values.nodes.storage.size }}}
        {{- with .Values.nodes.storage.className }}
        storageClassName: {{ quote . }}
        {{- end }}
