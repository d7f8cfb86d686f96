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
    app.kubernetes.io/version: "0.2.0"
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
    app.kubernetes.io/version: "0.2.0"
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
    app.kubernetes.io/version: "0.2.0"
    app.kubernetes.io/managed-by: kustomize
rules:
  - apiGroups: [kingbus.io]
    resources: [binlogclusters]
    verbs: [get, list, watch]
  - apiGroups: [kingbus.io]
    resources: [binlogclusters/status]
    verbs: [get, patch]
  # An ownerReference with blockOwnerDeletion takes this right where OwnerReferencesPermissionEnforcement is on.
  - apiGroups: [kingbus.io]
    resources: [binlogclusters/finalizers]
    verbs: [update]
  - apiGroups: [apps]
    resources: [statefulsets]
    verbs: [get, list, watch, create, patch]
  - apiGroups: [""]
    resources: [services]
    verbs: [get, list, watch, create, patch]
  # Secrets: a cluster's certificates and token are made; whether credentials that a spec names are there is looked at.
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
  - apiGroups: [policy]
    resources: [poddisruptionbudgets]
    verbs: [get, create, patch]
  - apiGroups: [networking.k8s.io]
    resources: [networkpolicies]
    verbs: [get, create, patch]
  - apiGroups: [rbac.authorization.k8s.io]
    resources: [roles, rolebindings]
    verbs: [get, create, patch]
  # Made and taken away as the spec says, where the Prometheus operator and cert-manager are installed.
  - apiGroups: [monitoring.coreos.com]
    resources: [podmonitors, prometheusrules]
    verbs: [get, create, patch, delete]
  - apiGroups: [cert-manager.io]
    resources: [certificates]
    verbs: [get, create, patch, delete]
  # Patched: role labels. Deleted: those that are of no use. All others are restarted by eviction, which asks the PDB.
  - apiGroups: [""]
    resources: [pods]
    verbs: [get, list, patch, delete]
  - apiGroups: [""]
    resources: [pods/eviction]
    verbs: [create]
  # Patched: the id of the cluster, and storage.size when it grows. Deleted: when the volume is lost; the pod begins anew.
  - apiGroups: [""]
    resources: [persistentvolumeclaims]
    verbs: [list, patch, delete]
  - apiGroups: [""]
    resources: [events]
    verbs: [create]
---
# Storage classes belong to no namespace: whether volumes of one may grow.
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  name: kingbus-operator-storage
  labels:
    app.kubernetes.io/name: kingbus
    app.kubernetes.io/instance: kingbus
    app.kubernetes.io/component: operator
    app.kubernetes.io/part-of: kingbus
    app.kubernetes.io/version: "0.2.0"
    app.kubernetes.io/managed-by: kustomize
rules:
  - apiGroups: [storage.k8s.io]
    resources: [storageclasses]
    verbs: [get]
---
# For people: whoever may edit or view things in a namespace may do so with its BinlogClusters.
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  name: kingbus-operator-edit
  labels:
    app.kubernetes.io/name: kingbus
    app.kubernetes.io/instance: kingbus
    app.kubernetes.io/component: operator
    app.kubernetes.io/part-of: kingbus
    app.kubernetes.io/version: "0.2.0"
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
    app.kubernetes.io/version: "0.2.0"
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
    app.kubernetes.io/version: "0.2.0"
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
    app.kubernetes.io/version: "0.2.0"
    app.kubernetes.io/managed-by: kustomize
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: ClusterRole, name: kingbus-operator-storage}
subjects:
  - {kind: ServiceAccount, name: kingbus-operator, namespace: "kingbus-system"}
---
# The Lease that decides which operator pod works. Making one cannot be restricted to a name; the rest is.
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
    app.kubernetes.io/version: "0.2.0"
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
    app.kubernetes.io/version: "0.2.0"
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
    app.kubernetes.io/version: "0.2.0"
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
    app.kubernetes.io/version: "0.2.0"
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
        app.kubernetes.io/version: "0.2.0"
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
          image: kingbus:0.2.0
          imagePullPolicy: IfNotPresent
          command: [kingbus-operator]
          args:
            - run
          env:
            - name: POD_NAME
              valueFrom: {fieldRef: {fieldPath: metadata.name}}
            - name: POD_NAMESPACE
              valueFrom: {fieldRef: {fieldPath: metadata.namespace}}
            # The image of clusters that name none.
            - name: KINGBUS_OPERATOR_IMAGE
              value: kingbus:0.2.0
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
# The pods of a cluster say by its leader Service who leads, and RBAC knows no fields: they may patch all of it. With
# externalIPs, say, a Service takes traffic that is for others, and whoever makes a BinlogCluster chooses the image of its pods.
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicy
metadata:
  name: kingbus-operator-leader-services
  labels:
    app.kubernetes.io/name: kingbus
    app.kubernetes.io/instance: kingbus
    app.kubernetes.io/component: operator
    app.kubernetes.io/part-of: kingbus
    app.kubernetes.io/version: "0.2.0"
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
# A cluster shows the password in a Secret to whatever server its spec names, in pods of whatever image that names. So whoever
# names a Secret has to be one who may read it.
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicy
metadata:
  name: kingbus-operator-secrets
  labels:
    app.kubernetes.io/name: kingbus
    app.kubernetes.io/instance: kingbus
    app.kubernetes.io/component: operator
    app.kubernetes.io/part-of: kingbus
    app.kubernetes.io/version: "0.2.0"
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
        ['endpoints', 'credentialsSecretRef', 'tls', 'failover'].exists(key, object.spec.source[?key] != oldObject.spec.source[?key])
        || ['usersSecretRef', 'users'].exists(key, object.spec.?access[?key] != oldObject.spec.?access[?key])
        || ['secretRef', 'issuerRef', 'dnsNames'].exists(key, object.spec.?access.?tls[?key] != oldObject.spec.?access.?tls[?key])
        || ['image', 'archive', 'podTemplate', 'podSecurityContext', 'securityContext', 'imagePullSecrets', 'podLabels', 'podAnnotations', 'tolerations', 'priorityClassName', 'serviceAccountAnnotations'].exists(key, object.spec[?key] != oldObject.spec[?key]))
  # What the pods would see, with the names of a cluster's own Secrets for who brings another image to one that is there.
  variables:
    - name: another
      expression: "oldObject != null && object.spec.?image != oldObject.spec.?image"
    # Who may log in reads the log that is there, and who chooses the source's account may be one who logs in. Who chooses
    # the archive has all of it there.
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
    - name: users
      expression: object.spec.?access.?usersSecretRef.?name.orValue('')
    - name: accessTls
      expression: object.spec.?access.?tls.?secretRef.?name.orValue('')
    - name: archive
      expression: object.spec.?archive.?credentialsSecretRef.?name.orValue('')
    - name: archiveKeys
      expression: object.spec.?archive.?encryption.?keySecretRef.?name.orValue('')
    - name: archiveTls
      expression: object.spec.?archive.?tls.?secretRef.?name.orValue('')
    - name: issued
      expression: "object.spec.?access.?tls.?issuerRef.hasValue() ? object.metadata.name + '-certificate' : ''"
    - name: nodeKey
      expression: "variables.another ? object.metadata.name + '-tls' : ''"
    - name: adminToken
      expression: "variables.another || variables.others ? object.metadata.name + '-admin' : ''"
    - name: pods
      expression: >-
        ['podTemplate', 'podSecurityContext', 'securityContext', 'imagePullSecrets', 'podLabels', 'podAnnotations', 'tolerations', 'priorityClassName', 'serviceAccountAnnotations'].filter(key,
        oldObject == null ? key in object.spec
        : object.spec[?key] != oldObject.spec[?key] || (variables.another && key in object.spec))
  # One by one: a single expression may ask for two permissions, not for more.
  validations:
    - expression: >-
        variables.credentials == '' || authorizer.group('').resource('secrets').namespace(request.namespace)
        .name(variables.credentials).check('get').allowed()
      messageExpression: >-
        'you may not get Secret ' + variables.credentials + ', and this would show it to you: let somebody do it who may'
    - expression: >-
        variables.sourceTls == '' || authorizer.group('').resource('secrets').namespace(request.namespace)
        .name(variables.sourceTls).check('get').allowed()
      messageExpression: >-
        'you may not get Secret ' + variables.sourceTls + ', and this would show it to you: let somebody do it who may'
    - expression: >-
        variables.sourceAdmin == '' || authorizer.group('').resource('secrets').namespace(request.namespace)
        .name(variables.sourceAdmin).check('get').allowed()
      messageExpression: >-
        'you may not get Secret ' + variables.sourceAdmin + ', and this would show it to you: let somebody do it who may'
    - expression: >-
        variables.users == '' || authorizer.group('').resource('secrets').namespace(request.namespace)
        .name(variables.users).check('get').allowed()
      messageExpression: >-
        'you may not get Secret ' + variables.users + ', and this would show it to you: let somebody do it who may'
    - expression: >-
        variables.accessTls == '' || authorizer.group('').resource('secrets').namespace(request.namespace)
        .name(variables.accessTls).check('get').allowed()
      messageExpression: >-
        'you may not get Secret ' + variables.accessTls + ', and this would show it to you: let somebody do it who may'
    - expression: >-
        variables.archive == '' || authorizer.group('').resource('secrets').namespace(request.namespace)
        .name(variables.archive).check('get').allowed()
      messageExpression: >-
        'you may not get Secret ' + variables.archive + ', and this would show it to you: let somebody do it who may'
    - expression: >-
        variables.archiveKeys == '' || authorizer.group('').resource('secrets').namespace(request.namespace)
        .name(variables.archiveKeys).check('get').allowed()
      messageExpression: >-
        'you may not get Secret ' + variables.archiveKeys + ', and this would show it to you: let somebody do it who may'
    - expression: >-
        variables.archiveTls == '' || authorizer.group('').resource('secrets').namespace(request.namespace)
        .name(variables.archiveTls).check('get').allowed()
      messageExpression: >-
        'you may not get Secret ' + variables.archiveTls + ', and this would show it to you: let somebody do it who may'
    - expression: >-
        variables.issued == '' || authorizer.group('').resource('secrets').namespace(request.namespace)
        .name(variables.issued).check('get').allowed()
      messageExpression: >-
        'you may not get Secret ' + variables.issued + ', and this would show it to you: let somebody do it who may'
    - expression: >-
        variables.nodeKey == '' || authorizer.group('').resource('secrets').namespace(request.namespace)
        .name(variables.nodeKey).check('get').allowed()
      messageExpression: >-
        'you may not get Secret ' + variables.nodeKey + ', and this would show it to you: let somebody do it who may'
    - expression: >-
        variables.adminToken == '' || authorizer.group('').resource('secrets').namespace(request.namespace)
        .name(variables.adminToken).check('get').allowed()
      messageExpression: >-
        'you may not get Secret ' + variables.adminToken + ', and this would show it to you: let somebody do it who may'
    - message: "spec.access.tls has an issuer certify names of your choice, and you may not create Certificates here: let somebody do it who may"
      expression: >-
        variables.issued == '' || size(object.spec.access.tls.?dnsNames.orValue([])) == 0
        || authorizer.group('cert-manager.io').resource('certificates').namespace(request.namespace).check('create').allowed()
    # Pods see any Secret, and a machine, if whoever makes them likes.
    - expression: >-
        size(variables.pods) == 0
        || authorizer.group('').resource('pods').namespace(request.namespace).check('create').allowed()
      messageExpression: >-
        'spec.' + variables.pods[0] + ' says what pods are like, and you may not create pods here: let somebody do it who may'
---
# The operator has all BinlogClusters in its memory, so one of a megabyte would be felt by all others.
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicy
metadata:
  name: kingbus-operator-sizes
  labels:
    app.kubernetes.io/name: kingbus
    app.kubernetes.io/instance: kingbus
    app.kubernetes.io/component: operator
    app.kubernetes.io/part-of: kingbus
    app.kubernetes.io/version: "0.2.0"
    app.kubernetes.io/managed-by: kustomize
spec:
  matchConstraints:
    resourceRules:
      - apiGroups: [kingbus.io]
        apiVersions: ["*"]
        resources: [binlogclusters]
        operations: [CREATE, UPDATE]
  validations:
    - message: "what a BinlogCluster says about its pods may have 32,000 characters: put long texts into ConfigMaps"
      expression: >-
        ['affinity', 'podTemplate', 'podSecurityContext', 'resources', 'securityContext', 'tolerations',
        'topologySpreadConstraints'].all(key, !(key in object.spec) || size('%s'.format([object.spec[key]])) <= 32000)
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
    app.kubernetes.io/version: "0.2.0"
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
    app.kubernetes.io/version: "0.2.0"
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
    app.kubernetes.io/version: "0.2.0"
    app.kubernetes.io/managed-by: kustomize
spec:
  policyName: kingbus-operator-sizes
  validationActions: [Deny]
