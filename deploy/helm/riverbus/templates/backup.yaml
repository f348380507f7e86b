{{- if and (.Values.backup).enabled (not (.Values.restore).file) }}
{{- $nodes := include "riverbus.name" . }}
{{- /* The nodes' user must own the files, to restore them. */}}
{{- $backup := merge (pick .Values.nodes "podSecurityContext" "securityContext") .Values.backup }}
{{- $job := dict "name" (print $nodes "-backup") "role" $backup "root" . -}}
apiVersion: batch/v1
kind: CronJob
{{ include "riverbus.metadata" $job }}
spec:
  schedule: {{ $backup.schedule | default "10 3 * * *" | quote }}
  timeZone: {{ $backup.timeZone | default "Etc/UTC" | quote }}
  concurrencyPolicy: Forbid
  jobTemplate:
    spec:
      backoffLimit: 3
      activeDeadlineSeconds: {{ $backup.deadlineSeconds | default 21600 | int }} # a job that hangs would block all later ones
      template:
        {{- include "riverbus.pod" $job | nindent 8 }}
          restartPolicy: Never
          containers:
            - name: backup
              command: [riverbus, backup, run]
              args:
                - --keep-last={{ $backup.keep | default 14 | int }}
                - --admin={{ include "riverbus.addresses" (dict "name" $nodes "count" .Values.nodes.replicas "port" 9601) }}
                {{- if .Values.tls.enabled }}
                - --tls-ca=/tls/ca.crt
                {{- end }}
              env:
                - name: RIVERBUS_ADMIN_OPERATOR_TOKEN
                  valueFrom: {secretKeyRef: {name: "{{ include "riverbus.nodesSecret" . }}", key: operator-token}}
                {{- include "riverbus.backupSettings" . | nindent 16 }}
              {{- include "riverbus.container" $job | nindent 14 }}
          {{- if or .Values.tls.enabled (not $backup.to) }}
              volumeMounts:
                {{- if not $backup.to }}
                - {name: backups, mountPath: /backups}
                {{- end }}
                {{- if .Values.tls.enabled }}
                - {name: tls, mountPath: /tls, readOnly: true}
                {{- end }}
          volumes:
            {{- if not $backup.to }}
            - name: backups
              persistentVolumeClaim: {claimName: "{{ include "riverbus.backupClaim" . }}"}
            {{- end }}
            {{- if .Values.tls.enabled }}
            - name: tls
              secret:
                secretName: "{{ include "riverbus.nodesTlsSecret" . }}"
                defaultMode: 0440
                items: [{key: ca.crt, path: ca.crt}]
            {{- end }}
          {{- end }}
{{- end }}
