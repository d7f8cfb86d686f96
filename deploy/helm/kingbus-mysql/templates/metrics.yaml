{{/* The name of the Secret with the exporter's password. */}}
{{- define "mysql.exporterSecret" -}}
{{ .Values.secrets.metrics | default (printf "%s-metrics" (include "mysql.name" .)) }}
{{- end -}}

{{/* The exporter, as a list of containers. It has no probes, so that it never makes the server's pod unready. */}}
{{- define "mysql.exporterContainer" -}}
{{- /* `helm upgrade --reuse-values` leaves out the defaults that the installed chart did not have. */ -}}
{{- $image := .Values.metrics.image | default dict -}}
- name: metrics
  image: {{ printf "%s:%s" ($image.repository | default "prom/mysqld-exporter") ($image.tag | default "v0.17.2") | quote }}
  imagePullPolicy: {{ $image.pullPolicy | default "IfNotPresent" }}
  command: [sh, /etc/kingbus/scripts/exporter.sh]
  args:
    - --mysqld.address=127.0.0.1:3306
    - --mysqld.username=mysqld_exporter
    - --tls.insecure-skip-verify  # the connection stays in the pod, but myCnf may require TLS
    {{- range .Values.metrics.extraArgs }}
    - {{ quote . }}
    {{- end }}
  env: [{name: PASSWORD_FILE, value: /etc/kingbus/metrics/password}]
  ports: [{name: metrics, containerPort: 9104}]
  resources: {{ .Values.metrics.resources | default (dict "requests" (dict "cpu" "10m" "memory" "32Mi")) | toJson }}
  securityContext: {{ include "mysql.containerSecurity" . }}
  volumeMounts:
    - {name: scripts, mountPath: /etc/kingbus/scripts, readOnly: true}
    - {name: metrics, mountPath: /etc/kingbus/metrics, readOnly: true}
{{- end -}}

{{/* The volumes that only the exporter needs. A missing Secret must not keep the server from starting. */}}
{{- define "mysql.exporterVolumes" -}}
- name: metrics
  secret: {secretName: {{ include "mysql.exporterSecret" . | quote }}, defaultMode: 0440, optional: true}
{{- end -}}

{{- $metrics := .Values.metrics | default dict }}
{{- if dig "podMonitor" "enabled" false $metrics }}
{{- if not $metrics.enabled }}
{{- fail "metrics.podMonitor.enabled needs the exporter. Set metrics.enabled too" }}
{{- end }}
apiVersion: monitoring.coreos.com/v1
kind: PodMonitor
metadata:
  name: {{ include "mysql.name" . }}
  namespace: {{ .Release.Namespace | quote }}
  labels: {{- merge (include "mysql.labels" . | fromYaml) ($metrics.podMonitor.labels | default dict) | toYaml | nindent 4 }}
spec:
  selector:
    matchLabels: {{- include "mysql.selector" . | nindent 6 }}
  podMetricsEndpoints:
    - port: metrics
      {{- with $metrics.podMonitor.interval }}
      interval: {{ quote . }}
      {{- end }}
{{- end }}
