{{- with (.Values.networkPolicy).from }}
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: {{ include "kingbus.name" $ }}
  namespace: {{ $.Release.Namespace | quote }}
  labels: {{- include "kingbus.labels" $ | nindent 4 }}
spec:
  podSelector:
    matchLabels: {{- include "kingbus.selector" $ | nindent 6 }}
  policyTypes: [Ingress]
  ingress:
    - ports:
        - {protocol: TCP, port: http}
        {{- if $.Values.networkPolicy.ambient }}
        - {protocol: TCP, port: 15008}
        {{- end }}
      from:
        {{- toYaml . | nindent 8 }}
        # `helm test`
        - podSelector:
            matchLabels:
              app.kubernetes.io/instance: {{ $.Release.Name }}
              app.kubernetes.io/component: test
        {{- if $.Values.networkPolicy.ambient }}
        # The addresses that Istio's ambient mode gives the kubelet's probes.
        - ipBlock: {cidr: 169.254.7.127/32}
        - ipBlock: {cidr: "fd16:9254:7127:1337:ffff:ffff:ffff:ffff/128"}
        {{- end }}
{{- end }}
