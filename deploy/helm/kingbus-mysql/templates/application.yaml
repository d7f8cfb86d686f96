{{/* The application's account and those of .Values.users, as {accounts: [{name, secret, generated, grants}]}. */}}
{{- define "mysql.accounts" -}}
{{- $accounts := list }}
{{- with .Values.application }}
{{- if .database }}
{{- $secret := (include "mysql.secrets" $ | fromYaml).application }}
{{- $grants := list (dict "database" .database "privileges" (list "ALL")) }}
{{- $accounts = list (dict "name" .user "secret" $secret "generated" (not $.Values.secrets.application) "grants" $grants) }}
{{- end }}
{{- end }}
{{- range $user := .Values.users }}
{{- $secret := .existingSecret | default (printf "%s-user-%s" $.Release.Name (.name | lower | replace "_" "-")) }}
{{- range $accounts }}
{{- if eq .name $user.name }}
{{- fail (printf "users: the account %s is listed twice, or is application.user. Remove one entry" .name) }}
{{- else if and (eq .secret $secret) (not $user.existingSecret) }}
{{- fail (printf "users: %s and %s would share the Secret %s. Give one an existingSecret" .name $user.name $secret) }}
{{- end }}
{{- end }}
{{- $accounts = append $accounts (dict "name" .name "secret" $secret "generated" (not .existingSecret) "grants" .grants) }}
{{- end }}
{{- toJson (dict "accounts" $accounts) }}
{{- end -}}

{{/* The name of the Job, or nothing if it has no work. A Job cannot be changed, so its name has a digest of its input. */}}
{{- define "mysql.applicationJob" -}}
{{- with .Values }}
{{- if or .application.database .databases .users (.metrics | default dict).enabled .initdbScripts .initdbScriptsConfigMap .initdbScriptsSecret }}
{{- $input := print (include "mysql.applicationPod" $) (toJson (.initdbScripts | default dict)) }}
{{- printf "%s-application-%s" $.Release.Name (sha256sum $input | trunc 8) }}
{{- end }}
{{- end }}
{{- end -}}

{{- define "mysql.applicationPod" -}}
{{- $name := include "mysql.name" . }}
{{- $secrets := include "mysql.secrets" . | fromYaml }}
{{- $databases := compact (list .Values.application.database) }}
{{- range .Values.databases }}
{{- $line := list .name }}
{{- with .characterSet }}{{ $line = append $line (print "CHARACTER SET " .) }}{{ end }}
{{- with .collate }}{{ $line = append $line (print "COLLATE " .) }}{{ end }}
{{- /* An entry for the application's database chooses its character set. */}}
{{- $databases = append (without $databases .name) (join " " $line) }}
{{- end }}
{{- $users := list }}
{{- $grants := list }}
{{- $passwords := dict "root" $secrets.root }}
{{- range $account := (include "mysql.accounts" . | fromJson).accounts }}
{{- $users = append $users .name }}
{{- $_ := set $passwords .name .secret }}
{{- range .grants }}
{{- $grants = append $grants (printf "%s %s %s" $account.name .database (join ", " .privileges)) }}
{{- end }}
{{- end }}
{{- $exporter := "" }}
{{- if (.Values.metrics | default dict).enabled }}
{{- $exporter = "mysqld_exporter" }}
{{- $_ := set $passwords $exporter (include "mysql.exporterSecret" .) }}
{{- end }}
{{- $scripts := dict }}
{{- if .Values.initdbScripts }}
{{- $_ := set $scripts "values" (dict "configMap" (dict "name" (print $name "-initdb"))) }}
{{- end }}
{{- with .Values.initdbScriptsConfigMap }}
{{- $_ := set $scripts "configmap" (dict "configMap" (dict "name" .)) }}
{{- end }}
{{- with .Values.initdbScriptsSecret }}
{{- $_ := set $scripts "secret" (dict "secret" (dict "secretName" .)) }}
{{- end -}}
{{ include "mysql.pod" . }}
restartPolicy: Never  # keeps the log of a failure
automountServiceAccountToken: false
containers:
  - name: application
    image: {{ include "mysql.image" . | quote }}
    imagePullPolicy: {{ .Values.image.pullPolicy }}
    command: [sh, /etc/kingbus/scripts/application.sh]
    terminationMessagePolicy: FallbackToLogsOnError
    env:
      - {name: SOURCE_HOST, value: {{ .Release.Name }}-source}
      - {name: SOURCE_PORT, value: {{ dig "source" "port" 3306 (.Values.services | default dict) | int | quote }}}
      - {name: SOURCE_CA, value: /etc/kingbus/tls/ca.crt}
      - {name: ROOT_SECRET, value: {{ quote $secrets.root }}}
      - {name: APP_DATABASE, value: {{ .Values.application.database | default "" | quote }}}
      - {name: DATABASES, value: {{ join "\n" $databases | quote }}}
      - {name: ACCOUNTS, value: {{ join " " $users | quote }}}
      - {name: GRANTS, value: {{ join "\n" $grants | quote }}}
      - {name: EXPORTER, value: {{ quote $exporter }}}
      {{- if include "mysql.hasStandby" . }}
      - {name: MAY_BE_STANDBY, value: "yes"}
      {{- end }}
      - {name: PASSWORDS, value: /etc/kingbus/passwords}
      - {name: INITDB, value: /etc/kingbus/initdb}
    resources: {requests: {cpu: 10m, memory: 32Mi}}
    securityContext: {{ include "mysql.containerSecurity" . }}
    volumeMounts:
      - {name: scripts, mountPath: /etc/kingbus/scripts, readOnly: true}
      - {name: tls, mountPath: /etc/kingbus/tls, readOnly: true}
      - {name: passwords, mountPath: /etc/kingbus/passwords, readOnly: true}
      {{- range $origin, $_ := $scripts }}
      - {name: initdb-{{ $origin }}, mountPath: /etc/kingbus/initdb/{{ $origin }}, readOnly: true}
      {{- end }}
volumes:
  - name: scripts
    configMap: {name: {{ $name }}-scripts}
  - name: tls
    secret: {secretName: {{ quote $secrets.tls }}, items: [{key: ca.crt, path: ca.crt}]}
  - name: passwords
    projected:
      sources:
        {{- range $user, $secret := $passwords }}
        - secret: {name: {{ quote $secret }}, items: [{key: password, path: {{ quote $user }}}]}
        {{- end }}
  {{- range $origin, $volume := $scripts }}
  - {{ set $volume "name" (print "initdb-" $origin) | toJson }}
  {{- end }}
{{- end -}}

{{- with include "mysql.applicationJob" . }}
apiVersion: batch/v1
kind: Job
metadata:
  name: {{ . }}
  namespace: {{ $.Release.Namespace | quote }}
  labels:
    {{- include "mysql.labels" $ | nindent 4 }}
    app.kubernetes.io/component: application
spec:
  podFailurePolicy:
    rules:
      - {action: Ignore, onPodConditions: [{type: DisruptionTarget, status: "True"}]}
      - {action: FailJob, onExitCodes: {containerName: application, operator: In, values: [3]}}
  template:
    metadata:
      labels:
        app.kubernetes.io/name: kingbus-mysql
        app.kubernetes.io/instance: {{ $.Release.Name | quote }}
        app.kubernetes.io/component: application
    spec: {{- include "mysql.applicationPod" $ | nindent 6 }}
{{- end }}
{{- with .Values.initdbScripts }}
---
apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ include "mysql.name" $ }}-initdb
  namespace: {{ $.Release.Namespace | quote }}
  labels: {{- include "mysql.labels" $ | nindent 4 }}
data:
  {{- range $file, $text := . }}
  {{ quote $file }}: {{ quote $text }}
  {{- end }}
{{- end }}
