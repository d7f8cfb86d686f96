{{/* Not empty if the values name a source to read from. They may still do so after the takeover. */}}
{{- define "mysql.hasStandby" -}}
{{- $standby := .Values.standby | default dict -}}
{{- if $standby.host -}}
true
{{- else if or $standby.username $standby.existingSecret $standby.takeOver (dig "source" "standby" "endpoints" list (.Values.kingbus.spec | default dict)) -}}
{{- fail "standby.host is empty. Set it to the address of the source, or remove all settings of the standby" -}}
{{- end -}}
{{- end -}}

{{/* spec.source.standby of the BinlogCluster, in YAML. */}}
{{- define "mysql.standby" -}}
{{- if or .Values.initdbScripts .Values.initdbScriptsConfigMap .Values.initdbScriptsSecret }}
{{- fail "standby: init scripts would run on the data of the old source. Remove the values that name them" }}
{{- end }}
{{- $hasKeys := dig "source" "standby" "publicKeys" list (.Values.kingbus.spec | default dict) }}
{{- with .Values.standby }}
{{- $mode := .tlsMode | default "VerifyIdentity" }}
endpoints: [{host: {{ quote .host }}, port: {{ .port | default 3306 | int }}}]
credentialsSecretRef: {{ include "mysql.standbyAccount" (list "standby" .) }}
tls:
  mode: {{ $mode }}
  {{- if hasPrefix "Verify" $mode }}
  {{- $advice := "standby.caSecret is empty. Name a Secret with the source's CA in ca.crt. On a trusted network, set standby.tlsMode=Required instead, which sends the password to any server at that address" }}
  secretRef: {name: {{ required $advice .caSecret | quote }}, caKey: ca.crt}
  {{- else if .caSecret }}
  {{- fail (printf "standby.tlsMode %s does not use standby.caSecret. Remove one of the two" $mode) }}
  {{- end }}
getPublicKey: {{ and (ne $mode "VerifyIdentity") (not $hasKeys) }}
takeOver: {{ .takeOver | default false }}
{{- with .copyFrom }}
{{- if or .host .username .existingSecret }}
copyFrom:
  host: {{ required "standby.copyFrom.host is empty. Set it, or remove standby.copyFrom" .host | quote }}
  port: {{ .port | default 3306 | int }}
  credentialsSecretRef: {{ include "mysql.standbyAccount" (list "standby.copyFrom" .) }}
{{- end }}
{{- end }}
{{- end }}
{{- end -}}

{{/* The reference to an account, in JSON. The argument is a list of the path of its values, and those values. */}}
{{- define "mysql.standbyAccount" -}}
{{- $user := required (printf "%s.username is empty. Name the account at that server" (first .)) (last .).username -}}
{{- $secret := required (printf "%s.existingSecret is empty. Name a Secret with the key password" (first .)) (last .).existingSecret -}}
{{ dict "name" $secret "username" $user "passwordKey" "password" | toJson }}
{{- end -}}
