{{- /*
The Job that prepares the installed objects for an upgrade: see kingbus_operator.shell.chart_upgrade. Helm gets it only
if `lookup` shows that it has work. Argo CD, which cannot look, always gets it.
*/}}
{{- $namespace := .Release.Namespace }}
{{- $json := include "mysql.clusterSpec" . }}
{{- $spec := fromJson $json }}
{{- $live := dict }}
{{- $servers := dict }}
{{- if .Release.IsUpgrade }}
{{- $live = lookup "kingbus.io/v1alpha1" "BinlogCluster" $namespace .Release.Name }}
{{- $servers = lookup "apps/v1" "StatefulSet" $namespace (include "mysql.name" .) }}
{{- end }}
{{- $failover := dig "spec" "source" "failover" dict $live }}
{{- $isOnDelete := include "mysql.operatorUpdates" . }}
{{- if and $isOnDelete $failover.revision (eq (toString $failover.mode) "Off") }}
{{- fail "`kubectl kingbus failover off` has turned failover off, so the operator would not update the servers. Add --set kingbus.spec.source.failover.mode=Off" }}
{{- end }}
{{- if and $isOnDelete (dig "spec" "updateStrategy" "rollingUpdate" dict $servers) }}
{{- $patch := `{"spec":{"updateStrategy":{"rollingUpdate":null}}}` }}
{{- fail (printf "the servers' StatefulSet has options for a rolling update, which OnDelete forbids. Finish any update, and run `kubectl patch statefulset %s -n %s --type=merge -p '%s'`" $servers.metadata.name $namespace $patch) }}
{{- end }}

{{- /* Whoever brings all Secrets may never have set kingbus.image. */}}
{{- $image := "" }}
{{- $own := .Values.secrets }}
{{- if or (ne .Values.kingbus.image.repository "kingbus") (not (and $own.root $own.source $own.sourceAdmin $own.replicas $own.tls)) }}
{{- $image = printf "%s:%s" .Values.kingbus.image.repository (.Values.kingbus.image.tag | default .Chart.AppVersion) }}
{{- else if $live }}
{{- $image = lookup "apps/v1" "StatefulSet" $namespace .Release.Name | dig "spec" "template" "metadata" "annotations" "kingbus.io/release" "" }}
{{- $image = $image | default (printf "kingbus:%s" (.Values.kingbus.image.tag | default .Chart.AppVersion)) }}
{{- end }}

{{- $dropsRevision := and (not $spec.source.failover.revision) (or $failover.revision (not $live)) }}
{{- $setsSpec := false }}
{{- if $live }}
{{- $applied := dig "metadata" "annotations" "kingbus.io/chart-spec" "" $live }}
{{- $previous := lookup "v1" "Secret" $namespace (printf "sh.helm.release.v1.%s.v%d" .Release.Name (sub .Release.Revision 1)) }}
{{- $hasFailed := ne (dig "metadata" "labels" "status" "" $previous) "deployed" }}
{{- $setsSpec = or $dropsRevision (and $hasFailed (ne $applied $json)) }}
{{- end }}

{{- define "mysql.upgradeHookMetadata" -}}
{{- $root := first . -}}
name: {{ include "mysql.name" $root }}-upgrade
namespace: {{ $root.Release.Namespace | quote }}
labels: {{- include "mysql.labels" $root | nindent 2 }}
annotations:
  helm.sh/hook: pre-upgrade
  helm.sh/hook-weight: {{ last . | quote }}
  helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded
{{- end -}}

{{- if and $image (or $setsSpec (not $live)) }}
{{- $name := printf "%s-upgrade" (include "mysql.name" .) }}
apiVersion: v1
kind: ServiceAccount
metadata: {{- include "mysql.upgradeHookMetadata" (list . 3) | nindent 2 }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata: {{- include "mysql.upgradeHookMetadata" (list . 3) | nindent 2 }}
rules:
  - {apiGroups: [kingbus.io], resources: [binlogclusters], resourceNames: [{{ quote .Release.Name }}], verbs: [get, patch]}
  {{- if or $setsSpec $dropsRevision }}
  # The operator's admission policy asks these rights of whoever changes the spec.
  {{- $specs := toJson (list $spec $live.spec) }}
  {{- $secrets := list (printf "%s-certificate" .Release.Name) }}
  {{- if $setsSpec }}
  {{- $secrets = concat $secrets (list (printf "%s-admin" .Release.Name) (printf "%s-tls" .Release.Name)) }}
  {{- end }}
  {{- range regexFindAll `[sS]ecretRef":\{[^}]*"name":"[^"]+` $specs -1 }}
  {{- $secrets = append $secrets (splitList `"` . | last) }}
  {{- end }}
  - {apiGroups: [""], resources: [secrets], resourceNames: {{ uniq $secrets | toJson }}, verbs: [get]}
  {{- if $setsSpec }}
  - {apiGroups: [""], resources: [pods], verbs: [create]}
  {{- end }}
  {{- if contains `"issuerRef":` $specs }}
  - {apiGroups: [cert-manager.io], resources: [certificates], verbs: [create]}
  {{- end }}
  {{- end }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata: {{- include "mysql.upgradeHookMetadata" (list . 4) | nindent 2 }}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: Role, name: {{ $name }}}
subjects: [{kind: ServiceAccount, name: {{ $name }}, namespace: {{ quote $namespace }}}]
---
# It runs after the Job for the Secrets, because the new spec may name one of those.
apiVersion: batch/v1
kind: Job
metadata: {{- include "mysql.upgradeHookMetadata" (list . 5) | nindent 2 }}
spec:
  backoffLimit: 3
  template:
    spec:
      {{- include "mysql.pod" . | nindent 6 }}
      restartPolicy: Never
      serviceAccountName: {{ $name }}
      containers:
        - name: upgrade
          image: {{ quote $image }}
          imagePullPolicy: {{ .Values.kingbus.image.pullPolicy }}
          command: [python, -m, kingbus_operator.shell.chart_upgrade]
          args:
            - --namespace={{ $namespace }}
            - --cluster={{ .Release.Name }}
            - --statefulset={{ include "mysql.name" . }}
            {{- if $dropsRevision }}
            - --drop-revision
            {{- end }}
            {{- if $setsSpec }}
            - {{ printf "--spec=%s" $json | replace "$" "$$" | quote }}  # Kubernetes expands $(NAME)
            {{- end }}
          resources: {requests: {cpu: 50m, memory: 128Mi}}
          securityContext: {{ include "mysql.containerSecurity" . }}
{{- end }}
