# Made by scripts/manifests from deploy/helm/kingbus; do not edit.
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: kingbus-operator
  namespace: "kingbus-system"
  labels:
    app.kubernetes.io/name: kingbus
    app.kubernetes.io/instance: kingbus
    app.kubernetes.io/component: operator
    app.kubernetes.io/part-of: kingbus
    app.kubernetes.io/version: "0.7.0"
    app.kubernetes.io/managed-by: kustomize
spec:
  minAvailable: 1
  selector:
    matchLabels:
      app.kubernetes.io/name: kingbus
      app.kubernetes.io/instance: kingbus
      app.kubernetes.io/component: operator
---
apiVersion: v1
kind: ServiceAccount
metadata:
  name: kingbus-operator
  namespace: "kingbus-system"
  labels:
    app.kubernetes.io/name: kingbus
    app.kubernetes.io/instance: kingbus
    app.kubernetes.io/component: operator
    app.kubernetes.io/part-of: kingbus
    app.kubernetes.io/version: "0.7.0"
    app.kubernetes.io/managed-by: kustomize
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  name: kingbus-operator
  labels:
    app.kubernetes.io/name: kingbus
    app.kubernetes.io/instance: kingbus
    app.kubernetes.io/component: operator
    app.kubernetes.io/part-of: kingbus
    app.kubernetes.io/version: "0.7.0"
    app.kubernetes.io/managed-by: kustomize
rules:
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
  # For the zone of each pod's host. With watchNamespaces, the operator knows only the zones that pods have as labels.
  - apiGroups: [""]
    resources: [nodes]
    verbs: [get]
---
# Storage classes are cluster-scoped. The operator reads them to see whether volumes can be expanded.
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  name: kingbus-operator-storage
  labels:
    app.kubernetes.io/name: kingbus
    app.kubernetes.io/instance: kingbus
    app.kubernetes.io/component: operator
    app.kubernetes.io/part-of: kingbus
    app.kubernetes.io/version: "0.7.0"
    app.kubernetes.io/managed-by: kustomize
rules:
  - apiGroups: [storage.k8s.io]
    resources: [storageclasses]
    verbs: [get]
---
# Users who may view or edit a namespace get the same access to its BinlogClusters.
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  name: kingbus-operator-edit
  labels:
    app.kubernetes.io/name: kingbus
    app.kubernetes.io/instance: kingbus
    app.kubernetes.io/component: operator
    app.kubernetes.io/part-of: kingbus
    app.kubernetes.io/version: "0.7.0"
    app.kubernetes.io/managed-by: kustomize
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
  name: kingbus-operator-view
  labels:
    app.kubernetes.io/name: kingbus
    app.kubernetes.io/instance: kingbus
    app.kubernetes.io/component: operator
    app.kubernetes.io/part-of: kingbus
    app.kubernetes.io/version: "0.7.0"
    app.kubernetes.io/managed-by: kustomize
    rbac.authorization.k8s.io/aggregate-to-view: "true"
rules:
  - apiGroups: [kingbus.io]
    resources: [binlogclusters, binlogclusters/status]
    verbs: [get, list, watch]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata:
  name: kingbus-operator
  labels:
    app.kubernetes.io/name: kingbus
    app.kubernetes.io/instance: kingbus
    app.kubernetes.io/component: operator
    app.kubernetes.io/part-of: kingbus
    app.kubernetes.io/version: "0.7.0"
    app.kubernetes.io/managed-by: kustomize
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: ClusterRole, name: kingbus-operator}
subjects:
  - {kind: ServiceAccount, name: kingbus-operator, namespace: "kingbus-system"}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata:
  name: kingbus-operator-storage
  labels:
    app.kubernetes.io/name: kingbus
    app.kubernetes.io/instance: kingbus
    app.kubernetes.io/component: operator
    app.kubernetes.io/part-of: kingbus
    app.kubernetes.io/version: "0.7.0"
    app.kubernetes.io/managed-by: kustomize
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: ClusterRole, name: kingbus-operator-storage}
subjects:
  - {kind: ServiceAccount, name: kingbus-operator, namespace: "kingbus-system"}
---
# The Lease that elects the active operator pod. RBAC cannot restrict `create` to a name.
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  name: kingbus-operator-lease
  namespace: "kingbus-system"
  labels:
    app.kubernetes.io/name: kingbus
    app.kubernetes.io/instance: kingbus
    app.kubernetes.io/component: operator
    app.kubernetes.io/part-of: kingbus
    app.kubernetes.io/version: "0.7.0"
    app.kubernetes.io/managed-by: kustomize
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
  name: kingbus-operator-lease
  namespace: "kingbus-system"
  labels:
    app.kubernetes.io/name: kingbus
    app.kubernetes.io/instance: kingbus
    app.kubernetes.io/component: operator
    app.kubernetes.io/part-of: kingbus
    app.kubernetes.io/version: "0.7.0"
    app.kubernetes.io/managed-by: kustomize
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: Role, name: kingbus-operator-lease}
subjects:
  - {kind: ServiceAccount, name: kingbus-operator, namespace: "kingbus-system"}
---
apiVersion: v1
kind: Service
metadata:
  name: kingbus-operator
  namespace: "kingbus-system"
  labels:
    app.kubernetes.io/name: kingbus
    app.kubernetes.io/instance: kingbus
    app.kubernetes.io/component: operator
    app.kubernetes.io/part-of: kingbus
    app.kubernetes.io/version: "0.7.0"
    app.kubernetes.io/managed-by: kustomize
spec:
  selector:
    app.kubernetes.io/name: kingbus
    app.kubernetes.io/instance: kingbus
    app.kubernetes.io/component: operator
  ports:
    - {name: http, port: 8081, targetPort: http, protocol: TCP}
---
apiVersion: apps/v1
kind: Deployment
metadata:
  name: kingbus-operator
  namespace: "kingbus-system"
  labels:
    app.kubernetes.io/name: kingbus
    app.kubernetes.io/instance: kingbus
    app.kubernetes.io/component: operator
    app.kubernetes.io/part-of: kingbus
    app.kubernetes.io/version: "0.7.0"
    app.kubernetes.io/managed-by: kustomize
spec:
  replicas: 2
  selector:
    matchLabels:
      app.kubernetes.io/name: kingbus
      app.kubernetes.io/instance: kingbus
      app.kubernetes.io/component: operator
  template:
    metadata:
      labels:
        app.kubernetes.io/name: kingbus
        app.kubernetes.io/instance: kingbus
        app.kubernetes.io/component: operator
        app.kubernetes.io/part-of: kingbus
        app.kubernetes.io/version: "0.7.0"
        app.kubernetes.io/managed-by: kustomize
    spec:
      serviceAccountName: kingbus-operator
      enableServiceLinks: false
      securityContext:
        runAsNonRoot: true
        runAsUser: 10001
        runAsGroup: 10001
        fsGroup: 10001
        seccompProfile: {type: RuntimeDefault}
      containers:
        - name: operator
          image: kingbus:0.7.0
          imagePullPolicy: IfNotPresent
          command: [kingbus-operator]
          args:
            - run
          env:
            - name: POD_NAME
              valueFrom: {fieldRef: {fieldPath: metadata.name}}
            - name: POD_NAMESPACE
              valueFrom: {fieldRef: {fieldPath: metadata.namespace}}
            # The default for spec.image.
            - name: KINGBUS_OPERATOR_IMAGE
              value: kingbus:0.7.0
            - name: KINGBUS_OPERATOR_PORT
              value: "8081"
            - name: KINGBUS_OPERATOR_CLUSTER_DOMAIN
              value: cluster.local
            - name: KINGBUS_OPERATOR_NAMESPACES
              value: ""
            - name: KINGBUS_OPERATOR_CLASS
              value: ""
            - name: KINGBUS_OPERATOR_UPDATES_AT_ONCE
              value: "1"
            - name: KINGBUS_OPERATOR_LOG_LEVEL
              value: info
            - name: KINGBUS_OPERATOR_LOG_FORMAT
              value: json
          ports:
            - {name: http, containerPort: 8081, protocol: TCP}
          securityContext:
            allowPrivilegeEscalation: false
            capabilities: {drop: [ALL]}
            privileged: false
            readOnlyRootFilesystem: true
            runAsNonRoot: true
          startupProbe:
            httpGet: {path: /healthz, port: http}
            periodSeconds: 2
            failureThreshold: 60
          livenessProbe:
            httpGet: {path: /healthz, port: http}
            periodSeconds: 10
            timeoutSeconds: 5
            failureThreshold: 6
          readinessProbe:
            httpGet: {path: /readyz, port: http}
            periodSeconds: 5
            timeoutSeconds: 5
          resources:
            limits:
              memory: 256Mi
            requests:
              cpu: 20m
              memory: 96Mi
          volumeMounts:
            - {name: tmp, mountPath: /tmp}
      volumes:
        - name: tmp
          emptyDir: {sizeLimit: 64Mi}
      affinity:
        podAntiAffinity:
          preferredDuringSchedulingIgnoredDuringExecution:
            - weight: 100
              podAffinityTerm:
                topologyKey: kubernetes.io/hostname
                labelSelector:
                  matchLabels:
                    app.kubernetes.io/name: kingbus
                    app.kubernetes.io/instance: kingbus
                    app.kubernetes.io/component: operator
---
# The pods patch their leader Service, and RBAC cannot restrict that to some fields. The author of a BinlogCluster chooses the
# pods' image, and could otherwise intercept other traffic, for example with externalIPs.
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicy
metadata:
  name: kingbus-operator-leader-services
  labels:
    app.kubernetes.io/name: kingbus
    app.kubernetes.io/instance: kingbus
    app.kubernetes.io/component: operator
    app.kubernetes.io/part-of: kingbus
    app.kubernetes.io/version: "0.7.0"
    app.kubernetes.io/managed-by: kustomize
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
# A cluster sends a Secret's password to any server that its spec names, from pods of any image. So naming a Secret requires
# permission to read it.
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicy
metadata:
  name: kingbus-operator-secrets
  labels:
    app.kubernetes.io/name: kingbus
    app.kubernetes.io/instance: kingbus
    app.kubernetes.io/component: operator
    app.kubernetes.io/part-of: kingbus
    app.kubernetes.io/version: "0.7.0"
    app.kubernetes.io/managed-by: kustomize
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
        || ['image', 'archive', 'podTemplate', 'podSecurityContext', 'securityContext', 'imagePullSecrets', 'podLabels', 'podAnnotations', 'tolerations', 'priorityClassName', 'serviceAccountAnnotations'].exists(key, object.spec[?key] != oldObject.spec[?key]))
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
        ['podTemplate', 'podSecurityContext', 'securityContext', 'imagePullSecrets', 'podLabels', 'podAnnotations', 'tolerations', 'priorityClassName', 'serviceAccountAnnotations'].filter(key,
        oldObject == null ? key in object.spec
        : object.spec[?key] != oldObject.spec[?key] || ((variables.another || variables.otherFill) && key in object.spec))
  # One validation per Secret: the cost limit of an expression allows only two permission checks.
  validations:
    - expression: >-
        variables.credentials == '' || authorizer.group('').resource('secrets').namespace(request.namespace)
        .name(variables.credentials).check('get').allowed()
      messageExpression: >-
        'this change requires permission to get Secret ' + variables.credentials + ', whose data it could expose: ask an administrator'
    - expression: >-
        variables.sourceTls == '' || authorizer.group('').resource('secrets').namespace(request.namespace)
        .name(variables.sourceTls).check('get').allowed()
      messageExpression: >-
        'this change requires permission to get Secret ' + variables.sourceTls + ', whose data it could expose: ask an administrator'
    - expression: >-
        variables.sourceAdmin == '' || authorizer.group('').resource('secrets').namespace(request.namespace)
        .name(variables.sourceAdmin).check('get').allowed()
      messageExpression: >-
        'this change requires permission to get Secret ' + variables.sourceAdmin + ', whose data it could expose: ask an administrator'
    - expression: >-
        variables.standby == '' || authorizer.group('').resource('secrets').namespace(request.namespace)
        .name(variables.standby).check('get').allowed()
      messageExpression: >-
        'this change requires permission to get Secret ' + variables.standby + ', whose data it could expose: ask an administrator'
    - expression: >-
        variables.standbyTls == '' || authorizer.group('').resource('secrets').namespace(request.namespace)
        .name(variables.standbyTls).check('get').allowed()
      messageExpression: >-
        'this change requires permission to get Secret ' + variables.standbyTls + ', whose data it could expose: ask an administrator'
    - expression: >-
        variables.donor == '' || authorizer.group('').resource('secrets').namespace(request.namespace)
        .name(variables.donor).check('get').allowed()
      messageExpression: >-
        'this change requires permission to get Secret ' + variables.donor + ', whose data it could expose: ask an administrator'
    - expression: >-
        variables.users == '' || authorizer.group('').resource('secrets').namespace(request.namespace)
        .name(variables.users).check('get').allowed()
      messageExpression: >-
        'this change requires permission to get Secret ' + variables.users + ', whose data it could expose: ask an administrator'
    - expression: >-
        variables.accessTls == '' || authorizer.group('').resource('secrets').namespace(request.namespace)
        .name(variables.accessTls).check('get').allowed()
      messageExpression: >-
        'this change requires permission to get Secret ' + variables.accessTls + ', whose data it could expose: ask an administrator'
    - expression: >-
        variables.archive == '' || authorizer.group('').resource('secrets').namespace(request.namespace)
        .name(variables.archive).check('get').allowed()
      messageExpression: >-
        'this change requires permission to get Secret ' + variables.archive + ', whose data it could expose: ask an administrator'
    - expression: >-
        variables.archiveKeys == '' || authorizer.group('').resource('secrets').namespace(request.namespace)
        .name(variables.archiveKeys).check('get').allowed()
      messageExpression: >-
        'this change requires permission to get Secret ' + variables.archiveKeys + ', whose data it could expose: ask an administrator'
    - expression: >-
        variables.archiveTls == '' || authorizer.group('').resource('secrets').namespace(request.namespace)
        .name(variables.archiveTls).check('get').allowed()
      messageExpression: >-
        'this change requires permission to get Secret ' + variables.archiveTls + ', whose data it could expose: ask an administrator'
    - expression: >-
        variables.backups == '' || authorizer.group('').resource('secrets').namespace(request.namespace)
        .name(variables.backups).check('get').allowed()
      messageExpression: >-
        'this change requires permission to get Secret ' + variables.backups + ', whose data it could expose: ask an administrator'
    - expression: >-
        variables.fill == '' || authorizer.group('').resource('secrets').namespace(request.namespace)
        .name(variables.fill).check('get').allowed()
      messageExpression: >-
        'this change requires permission to get Secret ' + variables.fill + ', whose data it could expose: ask an administrator'
    - expression: >-
        variables.issued == '' || authorizer.group('').resource('secrets').namespace(request.namespace)
        .name(variables.issued).check('get').allowed()
      messageExpression: >-
        'this change requires permission to get Secret ' + variables.issued + ', whose data it could expose: ask an administrator'
    - expression: >-
        variables.nodeKey == '' || authorizer.group('').resource('secrets').namespace(request.namespace)
        .name(variables.nodeKey).check('get').allowed()
      messageExpression: >-
        'this change requires permission to get Secret ' + variables.nodeKey + ', whose data it could expose: ask an administrator'
    - expression: >-
        variables.adminToken == '' || authorizer.group('').resource('secrets').namespace(request.namespace)
        .name(variables.adminToken).check('get').allowed()
      messageExpression: >-
        'this change requires permission to get Secret ' + variables.adminToken + ', whose data it could expose: ask an administrator'
    - expression: >-
        size(variables.queryAs) <= 0 || authorizer.group('').resource('secrets').namespace(request.namespace)
        .name(variables.queryAs[0]).check('get').allowed()
      messageExpression: >-
        'this change requires permission to get Secret ' + variables.queryAs[0] + ', whose data it could expose: ask an administrator'
    - expression: >-
        size(variables.queryAs) <= 1 || authorizer.group('').resource('secrets').namespace(request.namespace)
        .name(variables.queryAs[1]).check('get').allowed()
      messageExpression: >-
        'this change requires permission to get Secret ' + variables.queryAs[1] + ', whose data it could expose: ask an administrator'
    - expression: >-
        size(variables.queryAs) <= 2 || authorizer.group('').resource('secrets').namespace(request.namespace)
        .name(variables.queryAs[2]).check('get').allowed()
      messageExpression: >-
        'this change requires permission to get Secret ' + variables.queryAs[2] + ', whose data it could expose: ask an administrator'
    - expression: >-
        size(variables.queryAs) <= 3 || authorizer.group('').resource('secrets').namespace(request.namespace)
        .name(variables.queryAs[3]).check('get').allowed()
      messageExpression: >-
        'this change requires permission to get Secret ' + variables.queryAs[3] + ', whose data it could expose: ask an administrator'
    - expression: >-
        size(variables.queryAs) <= 4 || authorizer.group('').resource('secrets').namespace(request.namespace)
        .name(variables.queryAs[4]).check('get').allowed()
      messageExpression: >-
        'this change requires permission to get Secret ' + variables.queryAs[4] + ', whose data it could expose: ask an administrator'
    - expression: >-
        size(variables.queryAs) <= 5 || authorizer.group('').resource('secrets').namespace(request.namespace)
        .name(variables.queryAs[5]).check('get').allowed()
      messageExpression: >-
        'this change requires permission to get Secret ' + variables.queryAs[5] + ', whose data it could expose: ask an administrator'
    - expression: >-
        size(variables.queryAs) <= 6 || authorizer.group('').resource('secrets').namespace(request.namespace)
        .name(variables.queryAs[6]).check('get').allowed()
      messageExpression: >-
        'this change requires permission to get Secret ' + variables.queryAs[6] + ', whose data it could expose: ask an administrator'
    - expression: >-
        size(variables.queryAs) <= 7 || authorizer.group('').resource('secrets').namespace(request.namespace)
        .name(variables.queryAs[7]).check('get').allowed()
      messageExpression: >-
        'this change requires permission to get Secret ' + variables.queryAs[7] + ', whose data it could expose: ask an administrator'
    - expression: >-
        size(variables.queryAs) <= 8 || authorizer.group('').resource('secrets').namespace(request.namespace)
        .name(variables.queryAs[8]).check('get').allowed()
      messageExpression: >-
        'this change requires permission to get Secret ' + variables.queryAs[8] + ', whose data it could expose: ask an administrator'
    - expression: >-
        size(variables.queryAs) <= 9 || authorizer.group('').resource('secrets').namespace(request.namespace)
        .name(variables.queryAs[9]).check('get').allowed()
      messageExpression: >-
        'this change requires permission to get Secret ' + variables.queryAs[9] + ', whose data it could expose: ask an administrator'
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
# The operator holds all BinlogClusters in memory, so a very large one would affect the others.
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicy
metadata:
  name: kingbus-operator-sizes
  labels:
    app.kubernetes.io/name: kingbus
    app.kubernetes.io/instance: kingbus
    app.kubernetes.io/component: operator
    app.kubernetes.io/part-of: kingbus
    app.kubernetes.io/version: "0.7.0"
    app.kubernetes.io/managed-by: kustomize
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
# An empty `tables:` must not mean all tables. kubectl apply drops the null that the CRD would refuse, but keeps it in its
# copy of the manifest, which the CRD's rules cannot read.
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicy
metadata:
  name: kingbus-operator-filters
  labels:
    app.kubernetes.io/name: kingbus
    app.kubernetes.io/instance: kingbus
    app.kubernetes.io/component: operator
    app.kubernetes.io/part-of: kingbus
    app.kubernetes.io/version: "0.7.0"
    app.kubernetes.io/managed-by: kustomize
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
# An outdated manifest must not put back a password that `kubectl kingbus` has replaced, or a user that it has removed.
# Only Secrets that such a command has changed have the label.
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicy
metadata:
  name: kingbus-operator-passwords
  labels:
    app.kubernetes.io/name: kingbus
    app.kubernetes.io/instance: kingbus
    app.kubernetes.io/component: operator
    app.kubernetes.io/part-of: kingbus
    app.kubernetes.io/version: "0.7.0"
    app.kubernetes.io/managed-by: kustomize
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
  name: kingbus-operator-leader-services
  labels:
    app.kubernetes.io/name: kingbus
    app.kubernetes.io/instance: kingbus
    app.kubernetes.io/component: operator
    app.kubernetes.io/part-of: kingbus
    app.kubernetes.io/version: "0.7.0"
    app.kubernetes.io/managed-by: kustomize
spec:
  policyName: kingbus-operator-leader-services
  validationActions: [Deny]
---
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicyBinding
metadata:
  name: kingbus-operator-secrets
  labels:
    app.kubernetes.io/name: kingbus
    app.kubernetes.io/instance: kingbus
    app.kubernetes.io/component: operator
    app.kubernetes.io/part-of: kingbus
    app.kubernetes.io/version: "0.7.0"
    app.kubernetes.io/managed-by: kustomize
spec:
  policyName: kingbus-operator-secrets
  validationActions: [Deny]
---
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicyBinding
metadata:
  name: kingbus-operator-sizes
  labels:
    app.kubernetes.io/name: kingbus
    app.kubernetes.io/instance: kingbus
    app.kubernetes.io/component: operator
    app.kubernetes.io/part-of: kingbus
    app.kubernetes.io/version: "0.7.0"
    app.kubernetes.io/managed-by: kustomize
spec:
  policyName: kingbus-operator-sizes
  validationActions: [Deny]
---
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicyBinding
metadata:
  name: kingbus-operator-filters
  labels:
    app.kubernetes.io/name: kingbus
    app.kubernetes.io/instance: kingbus
    app.kubernetes.io/component: operator
    app.kubernetes.io/part-of: kingbus
    app.kubernetes.io/version: "0.7.0"
    app.kubernetes.io/managed-by: kustomize
spec:
  policyName: kingbus-operator-filters
  validationActions: [Deny]
---
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicyBinding
metadata:
  name: kingbus-operator-passwords
  labels:
    app.kubernetes.io/name: kingbus
    app.kubernetes.io/instance: kingbus
    app.kubernetes.io/component: operator
    app.kubernetes.io/part-of: kingbus
    app.kubernetes.io/version: "0.7.0"
    app.kubernetes.io/managed-by: kustomize
spec:
  policyName: kingbus-operator-passwords
  validationActions: [Deny]
