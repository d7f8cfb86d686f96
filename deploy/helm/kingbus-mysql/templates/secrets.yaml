{{- /* The arguments of the Job that generates each Secret that the values do not name. */}}
{{- $secrets := include "mysql.secrets" . | fromYaml }}
{{- $users := dict "root" "root" "source" "kingbus" "sourceAdmin" "kingbus_admin" }}
{{- $arguments := list }}
{{- range $key, $user := $users }}
{{- if not (get $.Values.secrets $key) }}
{{- $arguments = concat $arguments (list "--account" (get $secrets $key) $user) }}
{{- end }}
{{- end }}
{{- range (include "mysql.accounts" . | fromJson).accounts }}
{{- if .generated }}
{{- $arguments = concat $arguments (list "--account" .secret .name) }}
{{- end }}
{{- end }}
{{- if and (.Values.metrics | default dict).enabled (not .Values.secrets.metrics) }}
{{- $arguments = concat $arguments (list "--account" (include "mysql.exporterSecret" .) "mysqld_exporter") }}
{{- end }}
{{- if not .Values.secrets.replicas }}
{{- $arguments = concat $arguments (list "--users" $secrets.replicas "repl") }}
{{- end }}
{{- if not .Values.secrets.tls }}
{{- $arguments = concat $arguments (list "--certificate" $secrets.tls) }}
{{- /* The certificate covers as many servers as the schema allows, so that it need not change with their number. */}}
{{- $hosts := list (printf "%s-source" .Release.Name) (printf "%s-read" .Release.Name) }}
{{- range until 9 }}
{{- $hosts = append $hosts (include "mysql.host" (list $ .)) }}
{{- end }}
{{- range $host := $hosts }}
{{- range list "" ".%s" ".%s.svc" ".%s.svc.cluster.local" }}
{{- $arguments = append $arguments (printf "--dns-name=%s%s" $host (replace "%s" $.Release.Namespace .)) }}
{{- end }}
{{- end }}
{{- range .Values.dnsNames }}
{{- $arguments = append $arguments (printf "--dns-name=%s" .) }}
{{- end }}
{{- end }}

{{- define "mysql.hookMetadata" -}}
name: {{ include "mysql.name" (first .) }}-secrets
namespace: {{ (first .).Release.Namespace | quote }}
labels: {{- include "mysql.labels" (first .) | nindent 2 }}
annotations:
  helm.sh/hook: pre-install,pre-upgrade
  helm.sh/hook-weight: {{ last . | quote }}
  helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded
{{- end -}}

{{- if $arguments }}
{{- $name := printf "%s-secrets" (include "mysql.name" .) }}
apiVersion: v1
kind: ServiceAccount
metadata: {{- include "mysql.hookMetadata" (list . 0) | nindent 2 }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata: {{- include "mysql.hookMetadata" (list . 0) | nindent 2 }}
rules: [{apiGroups: [""], resources: [secrets], verbs: [create]}]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata: {{- include "mysql.hookMetadata" (list . 1) | nindent 2 }}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: Role, name: {{ $name }}}
subjects: [{kind: ServiceAccount, name: {{ $name }}, namespace: {{ .Release.Namespace | quote }}}]
---
# The Secrets are not part of the release. So rendering the chart again changes none, and uninstalling keeps them.
apiVersion: batch/v1
kind: Job
metadata: {{- include "mysql.hookMetadata" (list . 2) | nindent 2 }}
spec:
  backoffLimit: 3
  template:
    spec:
      {{- include "mysql.pod" . | nindent 6 }}
      restartPolicy: Never
      serviceAccountName: {{ $name }}
      containers:
        - name: secrets
          {{- with .Values.kingbus.image }}
          image: {{ printf "%s:%s" .repository (.tag | default $.Chart.AppVersion) | quote }}
          imagePullPolicy: {{ .pullPolicy }}
          {{- end }}
          command: [python, -m, kingbus_operator.shell.database_secrets]
          args: {{- toYaml (prepend $arguments (printf "--namespace=%s" .Release.Namespace)) | nindent 12 }}
          resources: {requests: {cpu: 50m, memory: 128Mi}}
          securityContext: {{ include "mysql.containerSecurity" . }}
{{- end }}
