{{- with .Values.exampleCluster }}
{{- if .create }}
{{- /* `helm upgrade` would drop these nulls before the CRD could refuse them. */}}
{{- if regexMatch `"(tables|include|exclude|viewsAndTriggers)":null` (toJson .spec.access) }}
{{- fail "exampleCluster.spec.access.users: tables, or a field of it, is empty. Fill it in, or remove the key" }}
{{- end }}
apiVersion: kingbus.io/v1alpha1
kind: BinlogCluster
metadata:
  name: {{ .name }}
  namespace: {{ $.Release.Namespace | quote }}
  labels:
    app.kubernetes.io/part-of: kingbus
    app.kubernetes.io/managed-by: {{ $.Release.Service }}
spec: {{- toYaml .spec | nindent 2 }}
{{- end }}
{{- end }}
