{{/*
The operator's permissions in the namespaces that it manages. It has neither `escalate` nor `bind`, so it can grant only
permissions that it holds. These rules therefore include those of the pods' Role: get and patch on one Service and two
EndpointSlices.
Server-side apply needs `create` and `patch`. Objects without `delete` here are garbage-collected with their cluster.
*/}}
{{- define "kingbus.rules" -}}
- apiGroups: [kingbus.io]
  resources: [binlogclusters]
  verbs: [get, list, watch]
- apiGroups: [kingbus.io]
  resources: [binlogclusters/status]
  verbs: [get, patch]
# An ownerReference with blockOwnerDeletion needs this if OwnerReferencesPermissionEnforcement is enabled.
- apiGroups: [kingbus.io]
  resources: [binlogclusters/finalizers]
  verbs: [update]
- apiGroups: [apps]
  resources: [statefulsets]
  verbs: [get, list, watch, create, patch]
- apiGroups: [""]
  resources: [services]
  verbs: [get, list, watch, create, patch]
# Secrets: the operator creates each cluster's certificates and token, and checks the Secrets that a spec names.
- apiGroups: [""]
  resources: [configmaps, serviceaccounts, secrets]
  verbs: [get, create, patch]
- apiGroups: [discovery.k8s.io]
  resources: [endpointslices]
  verbs: [get, create, patch]
# OpenShift requires this right to put a pod's address into an EndpointSlice. The operator passes it on to the nodes.
- apiGroups: [discovery.k8s.io]
  resources: [endpointslices/restricted]
  verbs: [create]
# Also for the nodes: with failover, they release the source when their namespace is deleted.
- apiGroups: [""]
  resources: [namespaces]
  verbs: [get]
- apiGroups: [policy]
  resources: [poddisruptionbudgets]
  verbs: [get, create, patch]
# list: only for spec.networkPolicy.mode: Auto. delete: only for Disabled.
- apiGroups: [networking.k8s.io]
  resources: [networkpolicies]
  verbs: [get, list, create, patch, delete]
- apiGroups: [rbac.authorization.k8s.io]
  resources: [roles, rolebindings]
  verbs: [get, create, patch]
# Created and deleted according to spec.archive.backups.
- apiGroups: [batch]
  resources: [cronjobs]
  verbs: [get, create, patch, delete]
# create: for source.failover.autoFill. delete: a backup job that cannot start would block all later ones.
- apiGroups: [batch]
  resources: [jobs]
  verbs: [get, create, delete]
# Created and deleted according to the spec, if the Prometheus operator or cert-manager is installed.
- apiGroups: [monitoring.coreos.com]
  resources: [podmonitors, prometheusrules]
  verbs: [get, create, patch, delete]
- apiGroups: [cert-manager.io]
  resources: [certificates]
  verbs: [get, create, patch, delete]
# patch: role labels. delete: pods that do not work. Others are restarted by eviction, which respects the disruption budget.
- apiGroups: [""]
  resources: [pods]
  verbs: [get, list, patch, delete]
- apiGroups: [""]
  resources: [pods/eviction]
  verbs: [create]
# patch: the cluster id, and volume expansion. delete: replacing a lost volume with an empty one.
- apiGroups: [""]
  resources: [persistentvolumeclaims]
  verbs: [list, patch, delete]
# list: only a StatefulSet's Events say why its pods are refused.
- apiGroups: [""]
  resources: [events]
  verbs: [create, list]
{{- end -}}
