{{/* The servers' affinity in JSON: the user's rules, and the one that keeps the servers apart. */}}
{{- define "mysql.affinity" -}}
{{- $term := dict "topologyKey" "kubernetes.io/hostname" "labelSelector" (dict "matchLabels" (include "mysql.selector" . | fromYaml)) -}}
{{- $kind := "requiredDuringSchedulingIgnoredDuringExecution" -}}
{{- if eq .Values.spread "Preferred" -}}
{{- $kind = "preferredDuringSchedulingIgnoredDuringExecution" -}}
{{- $term = dict "weight" 100 "podAffinityTerm" $term -}}
{{- end -}}
{{- $affinity := deepCopy (.Values.affinity | default dict) -}}
{{- $apart := $affinity.podAntiAffinity | default dict -}}
{{- $_ := set $apart $kind (prepend (get $apart $kind | default list) $term) -}}
{{ set $affinity "podAntiAffinity" $apart | toJson }}
{{- end -}}

{{/* The template of the servers' pods, without the label that holds its digest. Any change restarts the servers. */}}
{{- define "mysql.podTemplate" -}}
{{- $name := include "mysql.name" . }}
{{- $secrets := include "mysql.secrets" . | fromYaml }}
{{- $hasExporter := (.Values.metrics | default dict).enabled -}}
metadata:
  labels:
    {{- $selector := include "mysql.selector" . | fromYaml }}
    {{- range $key, $value := merge (dict) $selector (.Values.podLabels | default dict) }}
    {{ quote $key }}: {{ toString $value | quote }}
    {{- end }}
  annotations:
    {{- /* A ConfigMap would hand a wrong option also to the pods that the update has not reached. */}}
    {{- $options := dict "kingbus.io/my.cnf" (include "mysql.myCnf" . | trim) "kubectl.kubernetes.io/default-container" "mysql" }}
    {{- toYaml (merge $options (.Values.podAnnotations | default dict)) | nindent 4 }}
spec:
  {{- include "mysql.pod" . | nindent 2 }}
  automountServiceAccountToken: false
  terminationGracePeriodSeconds: 300  # for the hook and the server's shutdown
  affinity: {{ include "mysql.affinity" . }}
  topologySpreadConstraints:
    {{- with .Values.topologySpreadConstraints }}
    {{- toYaml . | nindent 4 }}
    {{- else }}
    - maxSkew: 1
      topologyKey: topology.kubernetes.io/zone
      whenUnsatisfiable: ScheduleAnyway
      labelSelector: {matchLabels: {{ toJson $selector }}}
    {{- end }}
  {{- with .Values.initContainers }}
  initContainers: {{- toYaml . | nindent 4 }}
  {{- end }}
  containers:
    - name: mysql
      image: {{ include "mysql.image" . | quote }}
      imagePullPolicy: {{ .Values.image.pullPolicy }}
      command: [bash, /etc/kingbus/scripts/start.sh]
      args:
        - --gtid-mode=ON
        - --enforce-gtid-consistency=ON
        - --plugin-load-add=mysql_clone.so
        - --pid-file=/var/run/mysqld/mysqld.pid
        - --ssl-ca=/etc/kingbus/tls/ca.crt
        - --ssl-cert=/etc/kingbus/tls/tls.crt
        - --ssl-key=/etc/kingbus/tls/tls.key
        - --loose-clone-ssl-ca=/etc/kingbus/tls/ca.crt
      ports: [{name: mysql, containerPort: 3306}]
      env:
        # This is a file, so that the probe and the hook get a changed password without a restart.
        - {name: MYSQL_ROOT_PASSWORD_FILE, value: /etc/kingbus/root/password}
        - {name: MYSQL_CERTIFICATE_FILE, value: /etc/kingbus/tls/tls.crt}
        - name: SOURCE_PASSWORD
          valueFrom: {secretKeyRef: {name: {{ quote $secrets.source }}, key: password}}
        - name: ADMIN_PASSWORD
          valueFrom: {secretKeyRef: {name: {{ quote $secrets.sourceAdmin }}, key: password}}
        {{- if include "mysql.hasStandby" . }}
        - {name: ACCOUNT_HOST, value: _%}
        {{- if $hasExporter }}
        - name: EXPORTER_PASSWORD
          valueFrom: {secretKeyRef: {name: {{ include "mysql.exporterSecret" . | quote }}, key: password, optional: true}}
        {{- end }}
        {{- end }}
        {{- $variables := list }}
        {{- range .Values.extraEnvVars }}
        {{- if regexMatch "^(MYSQL_(ROOT_.*|RANDOM_ROOT_PASSWORD|ONETIME_PASSWORD|DATABASE|USER|PASSWORD|HOST|CERTIFICATE)(_FILE)?|(SOURCE|ADMIN)_PASSWORD)$" .name }}
        {{- fail (printf "extraEnvVars: %s would change how the servers are set up. Use the values secrets, databases and users" .name) }}
        {{- end }}
        {{- $variables = append $variables .name }}
        - {{ toJson . }}
        {{- end }}
        {{- if not (has "KINGBUS_DRAIN_TIMEOUT" $variables) }}
        # The hook waits this many seconds for a switchover, and the source takes writes meanwhile.
        - {name: KINGBUS_DRAIN_TIMEOUT, value: "60"}
        {{- end }}
      resources: {{- toYaml .Values.resources | nindent 8 }}
      securityContext: {{ include "mysql.containerSecurity" . }}
      # A ping passes on a fenced server. By TCP, it fails while the image sets up a new one.
      startupProbe:
        exec: {command: [mysqladmin, --host=127.0.0.1, ping]}
        timeoutSeconds: 5
        periodSeconds: 2
        failureThreshold: 10800  # six hours, because a crash recovery that is killed starts again
      livenessProbe:
        exec: {command: [mysqladmin, --host=127.0.0.1, ping]}
        timeoutSeconds: 5
        failureThreshold: 12
      readinessProbe:
        exec: {command: [sh, /etc/kingbus/scripts/ready.sh]}
        timeoutSeconds: 5
        periodSeconds: 5
        failureThreshold: 2
      lifecycle:
        preStop:
          exec:
            command: [sh, -c, "cd /etc/kingbus/scripts; MYSQL_ROOT_PASSWORD=$(sh root-password.sh) sh drain.sh"]
      volumeMounts:
        - {name: data, mountPath: /var/lib/mysql, subPath: data}  # mysqld would refuse a volume's lost+found
        - {name: options, mountPath: /etc/mysql/conf.d, readOnly: true}
        - {name: init, mountPath: /docker-entrypoint-initdb.d, readOnly: true}
        - {name: scripts, mountPath: /etc/kingbus/scripts, readOnly: true}
        - {name: root, mountPath: /etc/kingbus/root, readOnly: true}
        - {name: tls, mountPath: /etc/kingbus/tls, readOnly: true}
        {{- range .Values.extraVolumeMounts }}
        - {{ toJson . }}
        {{- end }}
    {{- if $hasExporter }}
    {{- include "mysql.exporterContainer" . | nindent 4 }}
    {{- end }}
    {{- range .Values.sidecars }}
    - {{ toJson . }}
    {{- end }}
  volumes:
    - name: options
      downwardAPI:
        items: [{path: my.cnf, fieldRef: {apiVersion: v1, fieldPath: "metadata.annotations['kingbus.io/my.cnf']"}}]
    - name: init
      configMap: {name: {{ $name }}-scripts, items: [{key: set-up.sh, path: set-up.sh}]}
    - name: scripts
      configMap: {name: {{ $name }}-scripts}
    - name: root
      secret: {secretName: {{ quote $secrets.root }}, defaultMode: 0440, items: [{key: password, path: password}]}
    - name: tls
      secret: {secretName: {{ quote $secrets.tls }}, defaultMode: 0440}
    {{- if $hasExporter }}
    {{- include "mysql.exporterVolumes" . | nindent 4 }}
    {{- end }}
    {{- range .Values.extraVolumes }}
    - {{ toJson . }}
    {{- end }}
{{- end -}}

{{/* The value of the label kingbus.io/template, which tells the updated pods from the others. */}}
{{- define "mysql.templateDigest" -}}
{{ include "mysql.podTemplate" . | fromYaml | toJson | sha256sum | trunc 8 }}
{{- end -}}

{{- $name := include "mysql.name" . }}
# Every pod with a new volume starts as the same empty, read-only server. Its name gives it no role: only Kingbus makes
# a server writable, and only the one with the source's history.
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: {{ $name }}
  namespace: {{ .Release.Namespace | quote }}
  labels: {{- include "mysql.labels" . | nindent 4 }}
spec:
  serviceName: {{ $name }}
  replicas: {{ .Values.replicas }}
  podManagementPolicy: Parallel
  {{- if include "mysql.operatorUpdates" . }}
  # A rolling update would go by ordinals, and stop the source while no other server can replace it.
  updateStrategy: {type: OnDelete}
  {{- else }}
  updateStrategy: {type: RollingUpdate}
  minReadySeconds: 10  # lets the reads return to a restarted server before the next one stops
  {{- end }}
  persistentVolumeClaimRetentionPolicy: {whenDeleted: Retain, whenScaled: Retain}
  selector:
    matchLabels: {{- include "mysql.selector" . | nindent 6 }}
  {{- $template := include "mysql.podTemplate" . | fromYaml }}
  {{- with $template.Error }}{{ fail . }}{{ end }}
  {{- $_ := set $template.metadata.labels "kingbus.io/template" (include "mysql.templateDigest" .) }}
  template: {{- toYaml $template | nindent 4 }}
  volumeClaimTemplates:
    - apiVersion: v1
      kind: PersistentVolumeClaim
      metadata: {name: data}
      spec:
        accessModes: [ReadWriteOnce]
        {{- with .Values.storage.storageClassName }}
        storageClassName: {{ . | quote }}
        {{- end }}
        resources: {requests: {storage: {{ quote .Values.storage.size }}}}
