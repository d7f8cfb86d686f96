{{/* The name of the StatefulSet and of its headless Service. The BinlogCluster has the name of the release. */}}
{{- define "mysql.name" -}}
{{- if or (gt (len .Release.Name) 40) (not (regexMatch "^[a-z][-a-z0-9]*$" .Release.Name)) -}}
{{- fail "the release's name must be at most 40 lower-case letters, digits and '-', and start with a letter" -}}
{{- end -}}
{{ .Release.Name }}-mysql
{{- end -}}

{{/* The host name of a server. The argument is a list of the root context and the pod's ordinal. */}}
{{- define "mysql.host" -}}
{{- $name := include "mysql.name" (first .) -}}
{{ $name }}-{{ last . }}.{{ $name }}
{{- end -}}

{{/* The entry of a server in the BinlogCluster, in JSON. The argument is that of mysql.host. */}}
{{- define "mysql.server" -}}
{{- $promotion := get ((first .).Values.promotion | default dict) (toString (last .)) | default dict -}}
{{ merge (dict "host" (include "mysql.host" .) "port" 3306) $promotion | toJson }}
{{- end -}}

{{- define "mysql.selector" -}}
app.kubernetes.io/name: kingbus-mysql
app.kubernetes.io/instance: {{ .Release.Name | quote }}
app.kubernetes.io/component: database
{{- end -}}

{{- define "mysql.labels" -}}
app.kubernetes.io/name: kingbus-mysql
app.kubernetes.io/instance: {{ .Release.Name | quote }}
app.kubernetes.io/part-of: kingbus
app.kubernetes.io/managed-by: {{ .Release.Service }}
helm.sh/chart: {{ printf "%s-%s" .Chart.Name .Chart.Version | replace "+" "_" }}
{{- end -}}

{{- define "mysql.image" -}}
{{ .Values.image.repository }}:{{ .Values.image.tag }}
{{- end -}}

{{/* The names of all Secrets in YAML, by their keys in .Values.secrets. */}}
{{- define "mysql.secrets" -}}
{{- $suffixes := dict "root" "mysql-root" "application" "app" "source" "source" "sourceAdmin" "source-admin" "replicas" "replicas" "tls" "mysql-tls" -}}
{{- range $key, $suffix := $suffixes }}
{{ $key }}: {{ get $.Values.secrets $key | default (printf "%s-%s" $.Release.Name $suffix) | quote }}
{{- end }}
{{- end -}}

{{/* Not empty if the operator restarts outdated servers. That needs failover. YAML reads an unquoted Off as false. */}}
{{- define "mysql.operatorUpdates" -}}
{{- $mode := dig "source" "failover" "mode" "Automatic" (.Values.kingbus.spec | default dict) | toString -}}
{{- if not (has $mode (list "Off" "false")) }}true{{ end -}}
{{- end -}}

{{/* The settings that all pods of this chart share. They meet the restricted Pod Security Standard. */}}
{{- define "mysql.pod" -}}
enableServiceLinks: false
securityContext:
  runAsNonRoot: true
  runAsUser: 999
  runAsGroup: 999
  fsGroup: 999
  fsGroupChangePolicy: OnRootMismatch
  seccompProfile: {type: RuntimeDefault}
{{- with .Values.image.pullSecrets }}
imagePullSecrets:
  {{- range . }}
  - name: {{ . | quote }}
  {{- end }}
{{- end }}
{{- with .Values.nodeSelector }}
nodeSelector: {{- toYaml . | nindent 2 }}
{{- end }}
{{- with .Values.tolerations }}
tolerations: {{- toYaml . | nindent 2 }}
{{- end }}
{{- end -}}

{{- define "mysql.containerSecurity" -}}
{allowPrivilegeEscalation: false, capabilities: {drop: [ALL]}}
{{- end -}}

{{/* The option file. The StatefulSet's arguments have the settings that myCnf must not override. */}}
{{- define "mysql.myCnf" -}}
[mysqld]
# A replica with the default of 4 falls behind a busy source, and a failover has to wait for it.
replica_parallel_workers = 32
# Without this, a restarted replica can skip cascades: docs/reference/prepare.md#cascades-after-a-restart
init_replica = "DO IF(EXISTS (SELECT 1 FROM information_schema.REFERENTIAL_CONSTRAINTS WHERE DELETE_RULE IN ('CASCADE', 'SET NULL') OR UPDATE_RULE IN ('CASCADE', 'SET NULL')) AND EXISTS (SELECT 1 FROM information_schema.USER_PRIVILEGES WHERE PRIVILEGE_TYPE = 'PROCESS'), (SELECT COUNT(*) FROM information_schema.INNODB_TABLES), 0)"
mysqlx = OFF

{{ .Values.myCnf | default "" | trimPrefix "\ufeff" | replace "\r\n" "\n" | trim }}
{{- end -}}
