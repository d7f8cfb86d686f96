{{- /*
Helm 3's --wait skips a StatefulSet with OnDelete, and does not read the BinlogCluster's conditions as Helm 4 does. It
does wait for this Deployment, whose pod has started once all servers are updated and ready, and after a takeover
that the values ask for.
*/}}
{{- if and (include "mysql.operatorUpdates" .) (hasPrefix "v3." .Capabilities.HelmVersion.Version) }}
{{- $digest := include "mysql.templateDigest" . }}
{{- /* With a name that stays, a cached answer could list the outdated pods. */}}
{{- $service := printf "%s-%s" (include "mysql.name" .) $digest }}
{{- $labels := set (include "mysql.selector" . | fromYaml) "app.kubernetes.io/component" "wait" }}
apiVersion: v1
kind: Service
metadata:
  name: {{ $service }}
  namespace: {{ .Release.Namespace | quote }}
  labels: {{- include "mysql.labels" . | nindent 4 }}
spec:
  clusterIP: None
  selector:
    {{- include "mysql.selector" . | nindent 4 }}
    kingbus.io/template: {{ quote $digest }}
  ports: [{name: mysql, port: 3306}]
---
apiVersion: apps/v1
kind: Deployment
metadata:
  name: {{ .Release.Name }}-helm-wait
  namespace: {{ .Release.Namespace | quote }}
  labels: {{- include "mysql.labels" . | nindent 4 }}
spec:
  replicas: 1
  strategy: {type: Recreate}
  revisionHistoryLimit: 0
  progressDeadlineSeconds: 2147483647  # none: a fill can take hours
  selector:
    matchLabels: {{ toJson $labels }}
  template:
    metadata:
      labels: {{ toJson $labels }}
    spec:
      {{- include "mysql.pod" . | nindent 6 }}
      automountServiceAccountToken: false
      terminationGracePeriodSeconds: 1  # as process 1, sleep ignores SIGTERM
      containers:
        - name: wait
          image: {{ include "mysql.image" . | quote }}
          imagePullPolicy: {{ .Values.image.pullPolicy }}
          command: [sleep, infinity]
          startupProbe:
            exec:
              command:
                - sh
                - -c
                - test "$(getent hosts {{ $service }}.{{ .Release.Namespace }}.svc | sort -u | wc -l)" -eq {{ .Values.replicas }}
                  {{- if (.Values.standby | default dict).takeOver }}
                  && mysqladmin --host={{ .Release.Name }}-source --port={{ dig "source" "port" 3306 (.Values.services | default dict) | int }} --connect-timeout=2 ping
                  {{- end }}
            periodSeconds: 2
            timeoutSeconds: 10
            failureThreshold: 1000000
          resources: {requests: {cpu: 1m, memory: 8Mi}}
          securityContext: {{ include "mysql.containerSecurity" . }}
{{- end }}
