{{- $policy := .Values.networkPolicy | default dict }}
{{- if $policy.enabled }}
{{- $name := include "mysql.name" . }}
# Egress is not restricted.
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: {{ $name }}
  namespace: {{ .Release.Namespace | quote }}
  labels: {{- include "mysql.labels" . | nindent 4 }}
spec:
  podSelector:
    matchLabels: {{- include "mysql.selector" . | nindent 6 }}
  policyTypes: [Ingress]
  ingress:
    # The Kingbus nodes, backups, and the Jobs of the operator and the plugin; the other servers, and this chart's Jobs.
    - from:
        - podSelector:
            matchLabels: {app.kubernetes.io/instance: {{ .Release.Name | quote }}}
            matchExpressions: [{key: app.kubernetes.io/name, operator: In, values: [kingbus, kingbus-mysql]}]
    - ports:
        - {protocol: TCP, port: 3306}
        {{- if dig "networkPolicy" "ambient" false (.Values.kingbus.spec | default dict) }}
        - {protocol: TCP, port: 15008}  # Istio's ambient mode sends the traffic for every port through this one
        {{- end }}
      {{- if not (dig "allowExternal" true $policy) }}
      from:
        - podSelector:
            matchLabels: { {{- $name }}-client: "true"}
      {{- end }}
    {{- if (.Values.metrics | default dict).enabled }}
    - ports: [{protocol: TCP, port: 9104}]
    {{- end }}
    {{- range $policy.extraIngress }}
    - {{ toJson . }}
    {{- end }}
{{- end }}
