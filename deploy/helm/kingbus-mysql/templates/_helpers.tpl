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

{{/* Not empty if OpenShift chooses the pods' user and groups. It refuses a pod that names them. */}}
{{- define "mysql.adaptsToOpenShift" -}}
{{- $mode := dig "compatibility" "openshift" "adaptSecurityContext" "auto" (.Values.global | default dict) -}}
{{- if or (eq $mode "force") (and (eq $mode "auto") (.Capabilities.APIVersions.Has "security.openshift.io/v1")) }}true{{ end -}}
{{- end -}}

{{/*
A security context in JSON. The argument is a list of the root context, the defaults and the user's fields. A null removes
a default. The key `enabled` of other charts is no field of Kubernetes.
*/}}
{{- define "mysql.securityContext" -}}
{{- $own := last . | default dict -}}
{{- $context := omit (mergeOverwrite (index . 1) (deepCopy $own)) "enabled" -}}
{{- range $key, $value := $own }}{{ if kindIs "invalid" $value }}{{ $context = omit $context $key }}{{ end }}{{ end -}}
{{- if include "mysql.adaptsToOpenShift" (first .) }}{{ $context = omit $context "runAsUser" "runAsGroup" "fsGroup" }}{{ end -}}
{{ toJson $context }}
{{- end -}}

{{- define "mysql.containerSecurity" -}}
{{- $defaults := dict "allowPrivilegeEscalation" false "capabilities" (dict "drop" (list "ALL")) -}}
{{ include "mysql.securityContext" (list . $defaults .Values.containerSecurityContext) }}
{{- end -}}

{{/* The settings that all pods of this chart share. They meet the restricted Pod Security Standard. */}}
{{- define "mysql.pod" -}}
{{- $defaults := dict "runAsNonRoot" true "runAsUser" 999 "runAsGroup" 999 "fsGroup" 999 "fsGroupChangePolicy" "OnRootMismatch" "seccompProfile" (dict "type" "RuntimeDefault") -}}
enableServiceLinks: false
securityContext: {{ include "mysql.securityContext" (list . $defaults .Values.podSecurityContext) }}
{{- with .Values.priorityClassName }}
priorityClassName: {{ . | quote }}
{{- end }}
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
