{{- if .Values.admissionPolicy.create }}
# The pods patch their leader Service, and RBAC cannot restrict that to some fields. The author of a BinlogCluster chooses the
# pods' image, and could otherwise intercept other traffic, for example with externalIPs.
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicy
metadata:
  name: {{ include "kingbus.everywhere" . }}-leader-services
  labels: {{- include "kingbus.labels" . | nindent 4 }}
spec:
  matchConstraints:
    resourceRules:
      - apiGroups: [""]
        apiVersions: ["*"]
        resources: [services]
        operations: [UPDATE]
    objectSelector:
      matchLabels: {app.kubernetes.io/managed-by: kingbus-operator}
  matchConditions:
    - name: by-the-pods-of-the-cluster
      expression: request.userInfo.username == 'system:serviceaccount:' + request.namespace + ':' + request.name
  validations:
    - message: pods of a BinlogCluster may change only the Service of their own cluster
      expression: >-
        oldObject.metadata.?ownerReferences.orValue([]).exists(one, one.kind == 'BinlogCluster' && one.name == request.name)
    - message: pods of a BinlogCluster may change only the selector of their Service
      expression: >-
        object.spec.all(key, key == 'selector' || (key in oldObject.spec && object.spec[key] == oldObject.spec[key]))
        && oldObject.spec.all(key, key == 'selector' || key in object.spec)
    - message: the selector of a leader Service may name one pod of its BinlogCluster
      expression: >-
        object.spec.?selector.orValue({}).all(key, key == 'statefulset.kubernetes.io/pod-name'
        && object.spec.selector[key].matches('^' + request.name + '-[0-9]+$'))
    - message: pods of a BinlogCluster may change only the annotation kingbus.io/term of their Service
      expression: >-
        ['labels', 'ownerReferences', 'finalizers'].all(key, object.metadata[?key] == oldObject.metadata[?key])
        && object.metadata.?annotations.orValue({}).all(key, key == 'kingbus.io/term'
        || object.metadata.annotations[key] == oldObject.metadata.?annotations[?key].orValue(''))
        && oldObject.metadata.?annotations.orValue({}).all(key, key in object.metadata.?annotations.orValue({}))
---
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicyBinding
metadata:
  name: {{ include "kingbus.everywhere" . }}-leader-services
  labels: {{- include "kingbus.labels" . | nindent 4 }}
spec:
  policyName: {{ include "kingbus.everywhere" . }}-leader-services
  validationActions: [Deny]
---
{{- /* The spec fields that configure pods. */}}
{{- $pods := "'podTemplate', 'podSecurityContext', 'securityContext', 'imagePullSecrets', 'podLabels', 'podAnnotations', 'tolerations', 'priorityClassName', 'serviceAccountAnnotations'" }}
# A cluster sends a Secret's password to any server that its spec names, from pods of any image. So naming a Secret requires
# permission to read it.
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicy
metadata:
  name: {{ include "kingbus.everywhere" . }}-secrets
  labels: {{- include "kingbus.labels" . | nindent 4 }}
spec:
  matchConstraints:
    resourceRules:
      - apiGroups: [kingbus.io]
        apiVersions: ["*"]
        resources: [binlogclusters]
        operations: [CREATE, UPDATE]
  matchConditions:
    - name: what-sees-secrets-is-new
      expression: >-
        oldObject == null || object.spec != oldObject.spec && (
        ['endpoints', 'credentialsSecretRef', 'publicKeys', 'getPublicKey', 'tls', 'failover', 'standby'].exists(key, object.spec.source[?key] != oldObject.spec.source[?key])
        || ['usersSecretRef', 'users'].exists(key, object.spec.?access[?key] != oldObject.spec.?access[?key])
        || ['secretRef', 'issuerRef', 'dnsNames'].exists(key, object.spec.?access.?tls[?key] != oldObject.spec.?access.?tls[?key])
        || ['image', 'archive', {{ $pods }}].exists(key, object.spec[?key] != oldObject.spec[?key]))
  # The Secrets that the pods would mount. Changing an existing cluster's image also exposes the cluster's own Secrets.
  variables:
    - name: another
      expression: "oldObject != null && object.spec.?image != oldObject.spec.?image"
    # Changing the users, the source account (which may be able to log in) or the archive gives access to the existing log,
    # so it requires access to the admin Secret.
    - name: others
      expression: >-
        oldObject != null && (object.spec.source.credentialsSecretRef != oldObject.spec.source.credentialsSecretRef
        || ['usersSecretRef', 'users'].exists(key, object.spec.?access[?key] != oldObject.spec.?access[?key])
        || object.spec.?archive != oldObject.spec.?archive)
    - name: credentials
      expression: object.spec.source.credentialsSecretRef.name
    - name: sourceTls
      expression: object.spec.source.?tls.?secretRef.?name.orValue('')
    - name: sourceAdmin
      expression: object.spec.source.?failover.?adminSecretRef.?name.orValue('')
    - name: standby
      expression: object.spec.source.?standby.?credentialsSecretRef.?name.orValue('')
    - name: standbyTls
      expression: object.spec.source.?standby.?tls.?secretRef.?name.orValue('')
    - name: donor
      expression: object.spec.source.?standby.?copyFrom.?credentialsSecretRef.?name.orValue('')
    - name: users
      expression: object.spec.?access.?usersSecretRef.?name.orValue('')
    - name: queryAs
      expression: object.spec.?access.?users.orValue([]).filter(user, has(user.queryAs)).map(user, user.queryAs.passwordSecretRef.name)
    - name: accessTls
      expression: object.spec.?access.?tls.?secretRef.?name.orValue('')
    - name: archive
      expression: object.spec.?archive.?credentialsSecretRef.?name.orValue('')
    - name: archiveKeys
      expression: object.spec.?archive.?encryption.?keySecretRef.?name.orValue('')
    - name: archiveTls
      expression: object.spec.?archive.?tls.?secretRef.?name.orValue('')
    - name: backups
      expression: object.spec.?archive.?backups.?credentialsSecretRef.?name.orValue('')
    - name: fill
      expression: object.spec.source.?failover.?autoFill.?credentialsSecretRef.?name.orValue('')
    # The programs of its tool image run beside the admin token.
    - name: otherFill
      expression: >-
        oldObject != null && variables.fill != ''
        && object.spec.source.?failover.?autoFill != oldObject.spec.source.?failover.?autoFill
    - name: issued
      expression: "object.spec.?access.?tls.?issuerRef.hasValue() ? object.metadata.name + '-certificate' : ''"
    - name: nodeKey
      expression: "variables.another ? object.metadata.name + '-tls' : ''"
    - name: adminToken
      expression: "variables.another || variables.others || variables.otherFill ? object.metadata.name + '-admin' : ''"
    - name: pods
      expression: >-
        [{{ $pods }}].filter(key,
        oldObject == null ? key in object.spec
        : object.spec[?key] != oldObject.spec[?key] || ((variables.another || variables.otherFill) && key in object.spec))
  # One validation per Secret: the cost limit of an expression allows only two permission checks.
  validations:
    {{- range list "credentials" "sourceTls" "sourceAdmin" "standby" "standbyTls" "donor" "users" "accessTls" "archive" "archiveKeys" "archiveTls" "backups" "fill" "issued" "nodeKey" "adminToken" }}
    - expression: >-
        variables.{{ . }} == '' || authorizer.group('').resource('secrets').namespace(request.namespace)
        .name(variables.{{ . }}).check('get').allowed()
      messageExpression: >-
        'this change requires permission to get Secret ' + variables.{{ . }} + ', whose data it could expose: ask an administrator'
    {{- end }}
    {{- /* The CRD allows queryAs on this many users. */}}
    {{- range until 10 }}
    - expression: >-
        size(variables.queryAs) <= {{ . }} || authorizer.group('').resource('secrets').namespace(request.namespace)
        .name(variables.queryAs[{{ . }}]).check('get').allowed()
      messageExpression: >-
        'this change requires permission to get Secret ' + variables.queryAs[{{ . }}] + ', whose data it could expose: ask an administrator'
    {{- end }}
    - message: "spec.access.tls.dnsNames with an issuer requires permission to create Certificates in this namespace: ask an administrator"
      expression: >-
        variables.issued == '' || size(object.spec.access.tls.?dnsNames.orValue([])) == 0
        || authorizer.group('cert-manager.io').resource('certificates').namespace(request.namespace).check('create').allowed()
    - message: "source.failover.rollingUpdate requires permission to delete pods in this namespace: ask an administrator"
      expression: >-
        !object.spec.source.?failover.?rollingUpdate.hasValue()
        || (oldObject != null && object.spec.source.failover.rollingUpdate.statefulSet
        == oldObject.spec.source.?failover.?rollingUpdate.?statefulSet.orValue(''))
        || authorizer.group('').resource('pods').namespace(request.namespace).check('delete').allowed()
    # A user who configures pods can mount any Secret, or reach the host.
    - expression: >-
        size(variables.pods) == 0
        || authorizer.group('').resource('pods').namespace(request.namespace).check('create').allowed()
      messageExpression: >-
        'spec.' + variables.pods[0] + ' requires permission to create pods in this namespace: ask an administrator'
---
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicyBinding
metadata:
  name: {{ include "kingbus.everywhere" . }}-secrets
  labels: {{- include "kingbus.labels" . | nindent 4 }}
spec:
  policyName: {{ include "kingbus.everywhere" . }}-secrets
  validationActions: [Deny]
---
# The operator holds all BinlogClusters in memory, so a very large one would affect the others.
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicy
metadata:
  name: {{ include "kingbus.everywhere" . }}-sizes
  labels: {{- include "kingbus.labels" . | nindent 4 }}
spec:
  matchConstraints:
    resourceRules:
      - apiGroups: [kingbus.io]
        apiVersions: ["*"]
        resources: [binlogclusters]
        operations: [CREATE, UPDATE]
  validations:
    - message: "each pod setting of a BinlogCluster is limited to 32,000 characters: put long texts into ConfigMaps"
      expression: >-
        ['affinity', 'podTemplate', 'podSecurityContext', 'resources', 'securityContext', 'tolerations',
        'topologySpreadConstraints'].all(key, !(key in object.spec) || size('%s'.format([object.spec[key]])) <= 32000)
---
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicyBinding
metadata:
  name: {{ include "kingbus.everywhere" . }}-sizes
  labels: {{- include "kingbus.labels" . | nindent 4 }}
spec:
  policyName: {{ include "kingbus.everywhere" . }}-sizes
  validationActions: [Deny]
---
# An empty `tables:` must not mean all tables. kubectl apply drops the null that the CRD would refuse, but keeps it in its
# copy of the manifest, which the CRD's rules cannot read.
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicy
metadata:
  name: {{ include "kingbus.everywhere" . }}-filters
  labels: {{- include "kingbus.labels" . | nindent 4 }}
spec:
  matchConstraints:
    resourceRules:
      - apiGroups: [kingbus.io]
        apiVersions: ["*"]
        resources: [binlogclusters]
        operations: [CREATE, UPDATE]
  variables:
    - name: applied
      expression: object.metadata.?annotations[?'kubectl.kubernetes.io/last-applied-configuration'].orValue('')
    - name: before
      expression: >-
        oldObject == null ? ''
        : oldObject.metadata.?annotations[?'kubectl.kubernetes.io/last-applied-configuration'].orValue('')
  validations:
    - message: "a user has an empty or unknown field: fill in its tables, or remove that key if it is to read all tables"
      expression: variables.applied == variables.before || !variables.applied.contains('"tables":null')
    - message: "tables has an empty or unknown field: fill in include, exclude and viewsAndTriggers, or remove the empty key"
      expression: >-
        variables.applied == variables.before || !variables.applied.matches('"(include|exclude|viewsAndTriggers)":null')
---
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicyBinding
metadata:
  name: {{ include "kingbus.everywhere" . }}-filters
  labels: {{- include "kingbus.labels" . | nindent 4 }}
spec:
  policyName: {{ include "kingbus.everywhere" . }}-filters
  validationActions: [Deny]
---
# An outdated manifest must not put back a password that `kubectl kingbus` has replaced, or a user that it has removed.
# Only Secrets that such a command has changed have the label.
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicy
metadata:
  name: {{ include "kingbus.everywhere" . }}-passwords
  labels: {{- include "kingbus.labels" . | nindent 4 }}
spec:
  matchConstraints:
    resourceRules:
      - apiGroups: [""]
        apiVersions: ["*"]
        resources: [secrets]
        operations: [UPDATE]
    objectSelector:
      matchExpressions: [{key: kingbus.io/revision, operator: Exists}]
  variables:
    - name: revisions
      expression: >-
        [oldObject, object].map(one, one.metadata.?labels[?'kingbus.io/revision'].orValue(''))
        .map(text, text.matches('^[0-9]{1,18}$') ? int(text) : 0)
  validations:
    - expression: variables.revisions[0] == 0 || variables.revisions[1] > variables.revisions[0] || object.?data == oldObject.?data
      messageExpression: >-
        'this would undo `kubectl kingbus`, which has changed the passwords in this Secret: take it out of your manifests.
        To change it yourself, first run `kubectl label secret ' + request.name + ' kingbus.io/revision-`'
---
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicyBinding
metadata:
  name: {{ include "kingbus.everywhere" . }}-passwords
  labels: {{- include "kingbus.labels" . | nindent 4 }}
spec:
  policyName: {{ include "kingbus.everywhere" . }}-passwords
  validationActions: [Deny]
{{- end }}
