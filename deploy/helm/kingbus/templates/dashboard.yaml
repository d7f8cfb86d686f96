{{- /* The defaults are here, because `helm upgrade --reuse-values` leaves out those that are new in values.yaml. */}}
{{- if (.Values.dashboard).create }}
{{- $labels := .Values.dashboard.labels | default (dict "grafana_dashboard" "1") }}
apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ include "kingbus.everywhere" . }}-dashboard
  namespace: {{ .Values.dashboard.namespace | default .Release.Namespace | quote }}
  labels: {{- merge (dict) $labels (include "kingbus.labels" . | fromYaml) | toYaml | nindent 4 }}
  {{- with .Values.dashboard.annotations }}
  annotations: {{- toYaml . | nindent 4 }}
  {{- end }}
data:
  kingbus.json: | {{- .Files.Get "files/dashboard.json" | nindent 4 }}
{{- end }}
