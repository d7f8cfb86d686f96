{{- $name := include "kingbus.name" . }}
{{- $everywhere := include "kingbus.everywhere" . }}
{{- if .Values.rbac.create }}
{{- if .Values.watchNamespaces }}
{{- range .Values.watchNamespaces }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  name: {{ $name }}
  namespace: {{ . | quote }}
  labels: {{- include "kingbus.labels" $ | nindent 4 }}
rules: {{- include "kingbus.rules" $ | nindent 2 }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  name: {{ $name }}
  namespace: {{ . | quote }}
  labels: {{- include "kingbus.labels" $ | nindent 4 }}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: Role, name: {{ $name }}}
subjects:
  - {kind: ServiceAccount, name: {{ include "kingbus.serviceAccount" $ }}, namespace: {{ $.Release.Namespace | quote }}}
{{- end }}
{{- else }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  name: {{ $everywhere }}
  labels: {{- include "kingbus.labels" . | nindent 4 }}
rules: {{- include "kingbus.rules" . | nindent 2 }}
  # For the zone of each pod's host. With watchNamespaces, the operator knows only the zones that pods have as labels.
  - apiGroups: [""]
    resources: [nodes]
    verbs: [get]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata:
  name: {{ $everywhere }}
  labels: {{- include "kingbus.labels" . | nindent 4 }}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: ClusterRole, name: {{ $everywhere }}}
subjects:
  - {kind: ServiceAccount, name: {{ include "kingbus.serviceAccount" . }}, namespace: {{ .Release.Namespace | quote }}}
{{- end }}
---
# The Lease that elects the active operator pod. RBAC cannot restrict `create` to a name.
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  name: {{ $name }}-lease
  namespace: {{ .Release.Namespace | quote }}
  labels: {{- include "kingbus.labels" . | nindent 4 }}
rules:
  - apiGroups: [coordination.k8s.io]
    resources: [leases]
    verbs: [create]
  - apiGroups: [coordination.k8s.io]
    resources: [leases]
    resourceNames: [kingbus-operator]
    verbs: [get, update]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  name: {{ $name }}-lease
  namespace: {{ .Release.Namespace | quote }}
  labels: {{- include "kingbus.labels" . | nindent 4 }}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: Role, name: {{ $name }}-lease}
subjects:
  - {kind: ServiceAccount, name: {{ include "kingbus.serviceAccount" . }}, namespace: {{ .Release.Namespace | quote }}}
---
# Storage classes are cluster-scoped. The operator reads them to see whether volumes can be expanded.
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  name: {{ $everywhere }}-storage
  labels: {{- include "kingbus.labels" . | nindent 4 }}
rules:
  - apiGroups: [storage.k8s.io]
    resources: [storageclasses]
    verbs: [get]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata:
  name: {{ $everywhere }}-storage
  labels: {{- include "kingbus.labels" . | nindent 4 }}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: ClusterRole, name: {{ $everywhere }}-storage}
subjects:
  - {kind: ServiceAccount, name: {{ include "kingbus.serviceAccount" . }}, namespace: {{ .Release.Namespace | quote }}}
{{- end }}
{{- if .Values.rbac.aggregate }}
---
# Users who may view or edit a namespace get the same access to its BinlogClusters.
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  name: {{ $everywhere }}-edit
  labels:
    {{- include "kingbus.labels" . | nindent 4 }}
    rbac.authorization.k8s.io/aggregate-to-edit: "true"
    rbac.authorization.k8s.io/aggregate-to-admin: "true"
rules:
  - apiGroups: [kingbus.io]
    resources: [binlogclusters, binlogclusters/scale]
    verbs: [create, delete, deletecollection, get, list, patch, update, watch]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  name: {{ $everywhere }}-view
  labels:
    {{- include "kingbus.labels" . | nindent 4 }}
    rbac.authorization.k8s.io/aggregate-to-view: "true"
rules:
  - apiGroups: [kingbus.io]
    resources: [binlogclusters, binlogclusters/status]
    verbs: [get, list, watch]
{{- end }}
