apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ include "mysql.name" . }}-scripts
  namespace: {{ .Release.Namespace | quote }}
  labels: {{- include "mysql.labels" . | nindent 4 }}
data: {{- (.Files.Glob "files/*.sh").AsConfig | nindent 2 }}
