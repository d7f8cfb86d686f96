{{- define "mysql.defaultClusterSpec" -}}
{{- $secrets := include "mysql.secrets" . | fromYaml }}
{{- $root := dict "name" $secrets.root "username" "root" "passwordKey" "password" }}
source:
  # This is only the first source. After a failover, the cluster decides which of the listed servers it is.
  endpoints: [{{ include "mysql.server" (list . 0) }}]
  credentialsSecretRef: {name: {{ quote $secrets.source }}, username: kingbus, passwordKey: password}
  tls:
    mode: VerifyIdentity
    secretRef: {name: {{ quote $secrets.tls }}, caKey: ca.crt}
  failover:
    mode: Automatic
    # The short waits replace even a source that is back at once, which may then need a rewind.
    {{- if eq (dig "source" "failover" "rejoin" "Rewind" (.Values.kingbus.spec | default dict)) "Rewind" }}
    crashedAfter: 1s
    hostDownAfter: 2.5s
    {{- end }}
    rejoin: Rewind
    purgeBinlogs: {{ div (include "mysql.mebibytes" .Values.storage.size) 10 | max 1 }}Mi  # a tenth of the volume
    {{- with .Values.compareEvery }}
    compareEvery: {{ quote . }}
    {{- end }}
    {{- with .Values.acceptDifferences }}
    acceptDifferences: {{ toJson . }}
    {{- end }}
    rollingUpdate:
      statefulSet: {{ include "mysql.name" . | quote }}
      templateDigest: {{ include "mysql.templateDigest" . | quote }}
    candidates:
      {{- range untilStep 1 (int .Values.replicas) 1 }}
      - {{ include "mysql.server" (list $ .) }}
      {{- end }}
    adminSecretRef: {name: {{ quote $secrets.sourceAdmin }}, username: kingbus_admin, passwordKey: password}
    autoFill:
      credentialsSecretRef: {{ toJson $root }}
      toolImage: {{ include "mysql.image" . | quote }}
  {{- if include "mysql.hasStandby" . }}
  standby: {{- include "mysql.standby" . | nindent 4 }}
  {{- end }}
access:
  usersSecretRef: {name: {{ quote $secrets.replicas }}}
  users: [{name: repl}]
bootstrap: {continueArchive: true}  # after the loss of the namespace, do not open an empty database beside the archive
spread: {{ .Values.spread | default "Required" }}  # the operator applies it only where that leaves no existing pod pending
services: {{ toJson (.Values.services | default dict) }}
{{- with .Values.storage.storageClassName }}
storage: {initialStorageClassName: {{ quote . }}}
{{- end }}
{{- with .Values.nodeSelector }}
initialNodeSelector: {{ toJson . }}
{{- end }}
{{- with .Values.tolerations }}
tolerations: {{ toJson . }}
{{- end }}
{{- with .Values.priorityClassName }}
priorityClassName: {{ quote . }}
{{- end }}
{{- if include "mysql.adaptsToOpenShift" . }}
podSecurityContext: {runAsNonRoot: true, fsGroupChangePolicy: OnRootMismatch, seccompProfile: {type: RuntimeDefault}}
{{- end }}
{{- with .Values.archive }}
{{- $archive := deepCopy . }}
{{- if and $archive.backups (not $archive.backups.credentialsSecretRef) }}
{{- $_ := set $archive.backups "credentialsSecretRef" $root }}
{{- end }}
archive: {{ toJson $archive }}
{{- end }}
{{- with .Values.image.pullSecrets }}
imagePullSecrets:
  {{- range . }}
  - name: {{ . | quote }}
  {{- end }}
{{- end }}
{{- end -}}

{{/* The spec of the BinlogCluster, in JSON. */}}
{{- define "mysql.clusterSpec" -}}
{{- $spec := include "mysql.defaultClusterSpec" . | fromYaml }}
{{- $spec = mergeOverwrite $spec (deepCopy (.Values.kingbus.spec | default dict)) }}
{{- if not (include "mysql.operatorUpdates" .) }}
{{- $_ := set $spec.source.failover "mode" "Off" }}{{/* without its quotes, YAML has read it as false */}}
{{- end }}
{{- with ($spec.archive).backups }}
{{- $_ := unset . "toolImage" }}{{/* the values of an installed release may have it, but the CRD does not */}}
{{- end }}
{{- toJson $spec }}
{{- end -}}

{{- /* `helm upgrade` would drop these nulls before the CRD could refuse them, and the user would get all tables. */}}
{{- if regexMatch `"(tables|include|exclude|viewsAndTriggers)":null` (toJson .Values.kingbus.spec) }}
{{- fail "kingbus.spec.access.users: tables, or a field of it, is empty. Fill it in, or remove the key" }}
{{- end }}
apiVersion: kingbus.io/v1alpha1
kind: BinlogCluster
metadata:
  name: {{ .Release.Name | quote }}
  namespace: {{ .Release.Namespace | quote }}
  labels: {{- include "mysql.labels" . | nindent 4 }}
  annotations:
    kingbus.io/chart-spec: {{ include "mysql.clusterSpec" . | quote }}  # for the hook that undoes a failed upgrade
spec: {{- include "mysql.clusterSpec" . | fromYaml | toYaml | nindent 2 }}
