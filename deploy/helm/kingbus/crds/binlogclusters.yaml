# Made by `make crds` from operator/kingbus_operator/api/types.py; do not edit.
apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata:
  name: binlogclusters.kingbus.io
  labels:
    app.kubernetes.io/name: kingbus
    app.kubernetes.io/component: operator
spec:
  group: kingbus.io
  names:
    kind: BinlogCluster
    listKind: BinlogClusterList
    plural: binlogclusters
    singular: binlogcluster
    shortNames:
    - blc
    categories:
    - all
  scope: Namespaced
  versions:
  - name: v1alpha1
    served: true
    storage: true
    additionalPrinterColumns:
    - name: Ready
      type: string
      jsonPath: .status.ready
      description: Ready pods out of the desired number
    - name: Leader
      type: string
      jsonPath: .status.leader
      description: The leader's pod
    - name: Source
      type: string
      jsonPath: .status.source.state
      description: State of the connection to the source
    - name: Lag
      type: number
      jsonPath: .status.source.lagSeconds
      description: Seconds behind the source
    - name: Replicas
      type: integer
      jsonPath: .status.connectedReplicas
      description: Connected replicas
    - name: Recoverable
      type: date
      jsonPath: .status.lastRecoverableTime
      description: Age of the latest recoverable time in the archive
    - name: Age
      type: date
      jsonPath: .metadata.creationTimestamp
      description: Time since creation
    - name: Verdict
      type: string
      jsonPath: .status.verdict
      description: Health summary
    - name: Endpoint
      type: string
      jsonPath: .status.source.endpoint
      description: The source's address
    - name: Image
      type: string
      jsonPath: .status.currentImage
      description: The image that the pods run
      priority: 1
    - name: Backup
      type: date
      jsonPath: .status.lastBackup.time
      description: Age of the newest backup in the archive
      priority: 1
    - name: Phase
      type: string
      jsonPath: .status.phase
      description: The cluster's phase
      priority: 1
    - name: Failover
      type: number
      jsonPath: .status.source.failoverSeconds
      description: Seconds that a failover would take now
      priority: 1
    subresources:
      status: {}
      scale:
        specReplicasPath: .spec.replicas
        statusReplicasPath: .status.replicas
        labelSelectorPath: .status.selector
    schema:
      openAPIV3Schema:
        type: object
        description: 'A Raft cluster of binlog servers: a replica to one source, a source to many replicas.'
        required:
        - spec
        properties:
          apiVersion:
            type: string
            description: Version of this schema.
          kind:
            type: string
            description: The kind of the object.
          metadata:
            type: object
          spec:
            type: object
            properties:
              replicas:
                description: 'Number of nodes in the Raft cluster: 1, 3, 5 or 7.'
                type: integer
                format: int64
                default: 3
              image:
                description: Container image; by default the operator's own.
                type: string
                pattern: ^\S+$
                minLength: 1
                maxLength: 512
              imagePullPolicy:
                description: 'Image pull policy. Default: that of Kubernetes.'
                type: string
                enum:
                - Always
                - IfNotPresent
                - Never
              imagePullSecrets:
                description: Secrets to pull the image with.
                type: array
                maxItems: 16
                items:
                  type: object
                  properties:
                    name:
                      description: Name of the Secret.
                      type: string
                      pattern: ^[a-z0-9]([-a-z0-9]*[a-z0-9])?(\.[a-z0-9]([-a-z0-9]*[a-z0-9])?)*$
                      minLength: 1
                      maxLength: 253
                  required:
                  - name
              source:
                description: The server that the cluster replicates from.
                type: object
                properties:
                  endpoints:
                    description: Addresses of the source, tried in order. After a change, the cluster switches only if the
                      new source has every transaction that the cluster has. With failover, a change never moves the source,
                      and the current source must stay listed here or in failover.candidates.
                    type: array
                    maxItems: 16
                    items:
                      type: object
                      properties:
                        host:
                          description: Host name or IP address, without a port.
                          type: string
                          pattern: ^([a-zA-Z0-9_]([-a-zA-Z0-9_.]*[a-zA-Z0-9_])?\.?|[0-9a-fA-F]*:[0-9a-fA-F.]*:[0-9a-fA-F:.]*)$
                          minLength: 1
                          maxLength: 253
                        port:
                          description: TCP port.
                          type: integer
                          minimum: 1
                          maximum: 65535
                          format: int64
                          default: 3306
                        priority:
                          description: 'With failover: of the servers that are equally up to date, the one with the highest
                            priority is promoted. Default: 0.'
                          type: integer
                          minimum: -1000
                          maximum: 1000
                          format: int64
                        manualOnly:
                          description: 'With failover: promote this server only if `kingbus source promote` names it.'
                          type: boolean
                      required:
                      - host
                      x-kubernetes-validations:
                      - rule: '!self.host.matches(''\\.\\.|[^.:]{64}'')'
                        message: 'host is not a valid host name: each part between dots must have 1 to 63 characters'
                        fieldPath: .host
                      - rule: '!self.host.matches(''^[^:]+:[0-9]+$'')'
                        message: 'host must not include a port: set the field port instead'
                        fieldPath: .host
                  credentialsSecretRef:
                    description: Secret with the keys username and password of the replication account, which needs REPLICATION
                      SLAVE and REPLICATION CLIENT. Changes apply at the next connection, without a restart. The optional
                      key publicKey (MySQL's public_key.pem) authenticates the source without a verified certificate.
                    type: object
                    properties:
                      name:
                        description: Name of the Secret.
                        type: string
                        pattern: ^[a-z0-9]([-a-z0-9]*[a-z0-9])?(\.[a-z0-9]([-a-z0-9]*[a-z0-9])?)*$
                        minLength: 1
                        maxLength: 253
                      username:
                        description: The account's name, for a Secret that holds only its password.
                        type: string
                        pattern: ^\S([^\r\n]*\S)?$
                        minLength: 1
                        maxLength: 80
                      usernameKey:
                        description: 'The Secret''s key with the account''s name. Default: username.'
                        type: string
                        pattern: ^[-._a-zA-Z0-9]+$
                        minLength: 1
                        maxLength: 253
                      passwordKey:
                        description: 'The Secret''s key with the password. Default: password. With this field, username or
                          usernameKey, pods get none of the Secret''s other passwords.'
                        type: string
                        pattern: ^[-._a-zA-Z0-9]+$
                        minLength: 1
                        maxLength: 253
                    required:
                    - name
                    x-kubernetes-validations:
                    - rule: '!has(self.username) || !has(self.usernameKey)'
                      message: 'username and usernameKey exclude each other: remove one of them'
                      fieldPath: .usernameKey
                  publicKeys:
                    description: The RSA public keys (MySQL's public_key.pem) of all servers that the endpoints can lead to.
                      They replace the Secret's publicKey.
                    type: array
                    maxItems: 32
                    items:
                      type: string
                      pattern: ^\s*(-----BEGIN PUBLIC KEY-----[\sA-Za-z0-9+/=]+-----END PUBLIC KEY-----[\s\x00]*)+$
                      maxLength: 4096
                  getPublicKey:
                    description: Send the password to any server behind the endpoints, as MySQL's GET_SOURCE_PUBLIC_KEY does.
                      Use it with tls.mode VerifyCA, or on a trusted network.
                    type: boolean
                    default: false
                  tls:
                    description: TLS settings for the connection to the source.
                    type: object
                    properties:
                      mode:
                        description: Disabled, Preferred, Required, VerifyCA or VerifyIdentity, with the meanings of MySQL's
                          --ssl-mode.
                        type: string
                        enum:
                        - Disabled
                        - Preferred
                        - Required
                        - VerifyCA
                        - VerifyIdentity
                        default: Preferred
                      secretRef:
                        description: Secret with ca.crt to verify the source, and optionally a client certificate in tls.crt
                          and tls.key. Only VerifyCA and VerifyIdentity require ca.crt.
                        type: object
                        properties:
                          name:
                            description: Name of the Secret.
                            type: string
                            pattern: ^[a-z0-9]([-a-z0-9]*[a-z0-9])?(\.[a-z0-9]([-a-z0-9]*[a-z0-9])?)*$
                            minLength: 1
                            maxLength: 253
                          caKey:
                            description: The Secret's key with the CA certificate. Pods then get no other key, and use no
                              client certificate. Set it, if only to ca.crt, for a Secret that holds a server's private key.
                            type: string
                            pattern: ^[-._a-zA-Z0-9]+$
                            minLength: 1
                            maxLength: 253
                        required:
                        - name
                        nullable: true
                    x-kubernetes-validations:
                    - rule: '!(self.mode in [''VerifyCA'', ''VerifyIdentity'']) || has(self.secretRef)'
                      message: 'modes VerifyCA and VerifyIdentity need a CA certificate: set secretRef to a Secret with the
                        key ca.crt'
                      fieldPath: .secretRef
                    - rule: self.mode != 'Disabled' || !has(self.secretRef)
                      message: 'secretRef is given but mode is Disabled: choose another mode, or remove secretRef'
                      fieldPath: .mode
                    - rule: '!has(self.secretRef) || !has(self.secretRef.caKey) || self.mode in [''VerifyCA'', ''VerifyIdentity'']'
                      message: 'secretRef.caKey is given but this mode verifies no certificate: set mode to VerifyCA or VerifyIdentity'
                      fieldPath: .mode
                    default:
                      mode: Preferred
                  flavor:
                    description: MySQL, MariaDB, or Auto to detect the server type.
                    type: string
                    enum:
                    - Auto
                    - MySQL
                    - MariaDB
                    default: Auto
                  semiSync:
                    description: Acknowledge each transaction once a quorum has it on disk, if the source has semi-synchronous
                      replication enabled.
                    type: boolean
                    default: true
                  acknowledge:
                    description: 'Auto: stop acknowledging once the source has enough other semi-synchronous replicas, because
                      another system''s failover may rely on them. Always: acknowledge beside them. Ignored with failover.
                      A change restarts the pods.'
                    type: string
                    enum:
                    - Auto
                    - Always
                    default: Auto
                  serverId:
                    description: 'The server id with which the cluster connects to the source. It must be unique among the
                      source''s replicas. Default: derived from this object''s uid.'
                    type: integer
                    minimum: 1
                    maximum: 4294967295
                    format: int64
                  compression:
                    description: 'Allowed compression algorithms for the connection to the source, in order of preference:
                      zstd (MySQL only), zlib, uncompressed. Unless the list has uncompressed, a source that supports none
                      of them is refused.'
                    type: array
                    maxItems: 3
                    items:
                      type: string
                      enum:
                      - zlib
                      - zstd
                      - uncompressed
                    default:
                    - uncompressed
                  start:
                    description: Where a new cluster starts to replicate. Immutable.
                    type: object
                    properties:
                      from:
                        description: 'Earliest: the source''s oldest binlog. Current: its current position. GtidSet: every
                          transaction that is not in gtidSet. Position: the binlog file that position names.'
                        type: string
                        enum:
                        - Earliest
                        - Current
                        - GtidSet
                        - Position
                        default: Earliest
                      gtidSet:
                        description: 'A MySQL GTID set (uuid:1-5,...) or a MariaDB GTID position (0-1-5,...). Requires from:
                          GtidSet.'
                        type: string
                        minLength: 1
                        maxLength: 65536
                      position:
                        description: 'FILE:POSITION, such as binlog.000042:157. Requires from: Position.'
                        type: string
                        pattern: ^[^\s/:]+\.[0-9]{1,18}:[0-9]{1,19}$
                        maxLength: 512
                    x-kubernetes-validations:
                    - rule: (self.from == 'GtidSet') == has(self.gtidSet)
                      message: 'from GtidSet needs gtidSet, and gtidSet needs from GtidSet: set both, or only from Earliest
                        or Current'
                      fieldPath: .gtidSet
                    - rule: '!has(self.gtidSet) || self.gtidSet.matches(r''^\s*([0-9a-fA-F]{8}-?([0-9a-fA-F]{4}-?){3}[0-9a-fA-F]{12}(\s*:\s*([a-zA-Z_][a-zA-Z0-9_]{0,31}|[0-9]+(\s*-\s*[0-9]+)?))+(\s*,\s*[0-9a-fA-F]{8}-?([0-9a-fA-F]{4}-?){3}[0-9a-fA-F]{12}(\s*:\s*([a-zA-Z_][a-zA-Z0-9_]{0,31}|[0-9]+(\s*-\s*[0-9]+)?))+)*|[0-9]+-[0-9]+-[0-9]+(\s*,\s*[0-9]+-[0-9]+-[0-9]+)*)\s*$'')'
                      message: 'start.gtidSet is not a GTID set: write it as MySQL prints it (uuid:1-5,...), or as a MariaDB
                        position such as 0-1-5'
                      fieldPath: .gtidSet
                    - rule: (self.from == 'Position') == has(self.position)
                      message: 'from Position needs position, and position needs from Position: set both'
                      fieldPath: .position
                    default:
                      from: Earliest
                  failover:
                    description: Switchover and failover of the source. The Service <name>-source points to the current source,
                      and is deleted with the cluster.
                    type: object
                    properties:
                      mode:
                        description: 'Off: no promotion. Manual: promote with `kingbus source promote`. Automatic: also fail
                          over when the source is unreachable or its commits stand still. Write "Off" in quotes, or YAML reads
                          it as a boolean.'
                        type: string
                        enum:
                        - 'Off'
                        - Manual
                        - Automatic
                        default: 'Off'
                      candidates:
                        description: Servers that can be promoted to source. They replicate from this cluster. Changes restart
                          no pod.
                        type: array
                        maxItems: 15
                        items:
                          type: object
                          properties:
                            host:
                              description: Host name or IP address, without a port.
                              type: string
                              pattern: ^([a-zA-Z0-9_]([-a-zA-Z0-9_.]*[a-zA-Z0-9_])?\.?|[0-9a-fA-F]*:[0-9a-fA-F.]*:[0-9a-fA-F:.]*)$
                              minLength: 1
                              maxLength: 253
                            port:
                              description: TCP port.
                              type: integer
                              minimum: 1
                              maximum: 65535
                              format: int64
                              default: 3306
                            priority:
                              description: 'With failover: of the servers that are equally up to date, the one with the highest
                                priority is promoted. Default: 0.'
                              type: integer
                              minimum: -1000
                              maximum: 1000
                              format: int64
                            manualOnly:
                              description: 'With failover: promote this server only if `kingbus source promote` names it.'
                              type: boolean
                          required:
                          - host
                          x-kubernetes-validations:
                          - rule: '!self.host.matches(''\\.\\.|[^.:]{64}'')'
                            message: 'host is not a valid host name: each part between dots must have 1 to 63 characters'
                            fieldPath: .host
                          - rule: '!self.host.matches(''^[^:]+:[0-9]+$'')'
                            message: 'host must not include a port: set the field port instead'
                            fieldPath: .host
                      readReplicas:
                        description: Servers that are managed like candidates and take reads, but are never promoted.
                        type: array
                        maxItems: 15
                        items:
                          type: object
                          properties:
                            host:
                              description: Host name or IP address, without a port.
                              type: string
                              pattern: ^([a-zA-Z0-9_]([-a-zA-Z0-9_.]*[a-zA-Z0-9_])?\.?|[0-9a-fA-F]*:[0-9a-fA-F.]*:[0-9a-fA-F:.]*)$
                              minLength: 1
                              maxLength: 253
                            port:
                              description: TCP port.
                              type: integer
                              minimum: 1
                              maximum: 65535
                              format: int64
                              default: 3306
                          required:
                          - host
                          x-kubernetes-validations:
                          - rule: '!self.host.matches(''\\.\\.|[^.:]{64}'')'
                            message: 'host is not a valid host name: each part between dots must have 1 to 63 characters'
                            fieldPath: .host
                          - rule: '!self.host.matches(''^[^:]+:[0-9]+$'')'
                            message: 'host must not include a port: set the field port instead'
                            fieldPath: .host
                      maxReadLag:
                        description: 'How far a replica may be behind the log before it leaves the Service <name>-read. Default:
                          10s.'
                        type: string
                        pattern: ^([0-9]+(s|m|h|d|w))+$
                        maxLength: 24
                      readFromSource:
                        description: 'Whether the Service <name>-read leads to the source while no replica takes reads. Default:
                          true.'
                        type: boolean
                      revision:
                        description: Raised by `kubectl kingbus candidates`. While it is set, the lists of servers can change
                          only together with a higher number, so that an outdated manifest is refused.
                        type: integer
                        minimum: 1
                        format: int64
                      after:
                        description: How long the source must be unreachable before automatic failover starts.
                        type: string
                        pattern: ^([0-9]+(s|m|h|d|w))+$
                        maxLength: 24
                        default: 10s
                      crashedAfter:
                        description: 'How long to wait instead if the source''s process has crashed, such as 1s or 500ms.
                          Default: the value of after.'
                        type: string
                        pattern: ^([0-9]+(ms|s|m|h|d|w))+$
                        maxLength: 24
                      hostDownAfter:
                        description: 'How long to wait instead if the source''s host sends no packet at all, such as 2.5s:
                          at least 2s. Default: only after and stalledAfter apply.'
                        type: string
                        pattern: ^([0-9]+(\.[0-9]+)?(ms|s|m|h))+$
                        maxLength: 24
                      stalledAfter:
                        description: 'How long commits may stand still, or a MariaDB source may be silent, before automatic
                          failover starts: at least 5s. Default: 30s.'
                        type: string
                        pattern: ^([0-9]+(s|m|h|d|w))+$
                        maxLength: 24
                      rejoin:
                        description: 'Manual: a former source waits for `kingbus source rejoin`. Clean: it rejoins if it has
                          no errant transactions. Rewind: otherwise it is rewound, with the grants of `source prepare --rejoin
                          rewind`.'
                        type: string
                        enum:
                        - Manual
                        - Clean
                        - Rewind
                        default: Manual
                      purgeBinlogs:
                        description: 'Purge the oldest binlogs of each listed server that has more than this size of them,
                          such as 2Gi, once the cluster has their transactions. Default: no purge. Ignored with mode Off.'
                        type: string
                        pattern: ^[0-9]+(\.[0-9]+)?(Ki|Mi|Gi|Ti|Pi|k|M|G|T|P)?$
                        maxLength: 24
                      compareEvery:
                        description: 'How often the leader compares the rows of each candidate with the source''s. Default:
                          7d.'
                        type: string
                        pattern: ^([0-9]+(s|m|h|d|w))+$
                        maxLength: 24
                      acceptDifferences:
                        description: The names of the settings and objects in which a server may differ from the source, and
                          still replace it. The leader does not give these settings the source's values. Changes restart no
                          pod.
                        type: array
                        maxItems: 200
                        items:
                          type: string
                          minLength: 1
                          maxLength: 400
                      autoFill:
                        description: Fill each listed server that is empty, and make it a replica. A server that has data
                          is never changed. It needs tls.mode VerifyIdentity, or getPublicKey. Ignored with mode Off.
                        type: object
                        properties:
                          credentialsSecretRef:
                            description: Secret with the keys username and password of an administrator, such as root. The
                              login must work on the source and on a new, empty server. Only the Job gets it, and the nodes
                              do not.
                            type: object
                            properties:
                              name:
                                description: Name of the Secret.
                                type: string
                                pattern: ^[a-z0-9]([-a-z0-9]*[a-z0-9])?(\.[a-z0-9]([-a-z0-9]*[a-z0-9])?)*$
                                minLength: 1
                                maxLength: 253
                              username:
                                description: The account's name, for a Secret that holds only its password.
                                type: string
                                pattern: ^\S([^\r\n]*\S)?$
                                minLength: 1
                                maxLength: 80
                              usernameKey:
                                description: 'The Secret''s key with the account''s name. Default: username.'
                                type: string
                                pattern: ^[-._a-zA-Z0-9]+$
                                minLength: 1
                                maxLength: 253
                              passwordKey:
                                description: 'The Secret''s key with the password. Default: password. With this field, username
                                  or usernameKey, pods get none of the Secret''s other passwords.'
                                type: string
                                pattern: ^[-._a-zA-Z0-9]+$
                                minLength: 1
                                maxLength: 253
                            required:
                            - name
                            x-kubernetes-validations:
                            - rule: '!has(self.username) || !has(self.usernameKey)'
                              message: 'username and usernameKey exclude each other: remove one of them'
                              fieldPath: .usernameKey
                          toolImage:
                            description: An image with the mysql or mariadb client, which loads a dump. Use the image of your
                              servers.
                            type: string
                            pattern: ^\S+$
                            minLength: 1
                            maxLength: 512
                          user:
                            description: 'The user with which a filled server replicates from the cluster: a key of access.usersSecretRef.'
                            type: string
                            pattern: ^[a-zA-Z0-9_-][-a-zA-Z0-9_.]*$
                            maxLength: 80
                            default: repl
                          resources:
                            description: 'Resource requests and limits of the Job''s containers. Default: 100m CPU and 256Mi
                              requested.'
                            properties: {claims: {items: {properties: {name: {type: string}, request: {type: string}}, type: object},
                                type: array}, limits: {additionalProperties: {x-kubernetes-int-or-string: true}, type: object},
                              requests: {additionalProperties: {x-kubernetes-int-or-string: true}, type: object}}
                            type: object
                            nullable: true
                        required:
                        - credentialsSecretRef
                        - toolImage
                        nullable: true
                      rollingUpdate:
                        description: 'Restart the servers'' pods when their StatefulSet changes: the replicas first and the
                          source last, each only if writes can go on without it. Ignored with mode Off.'
                        type: object
                        properties:
                          statefulSet:
                            description: Its name, in the cluster's namespace. Its updateStrategy must be OnDelete.
                            type: string
                            pattern: ^[a-z0-9]([-a-z0-9.]*[a-z0-9])?$
                            minLength: 1
                            maxLength: 253
                          templateDigest:
                            description: The update waits until the StatefulSet's pod template has the label kingbus.io/template
                              with this value. If you change both with the template, tools such as Helm wait for the update.
                            type: string
                            maxLength: 64
                        required:
                        - statefulSet
                        nullable: true
                      keepKeys:
                        description: Set by `kubectl kingbus candidates` when it adds a public key. Removing one of source.publicKeys
                          then needs a higher revision too.
                        type: boolean
                      keepService:
                        description: 'With mode Off: the Service <name>-source goes on leading to the source, which the leader
                          polls but does not change. Set by `kubectl kingbus failover off`, so that no pod restarts.'
                        type: boolean
                      adminSecretRef:
                        description: 'Secret with the keys username and password of the admin account, which fences and promotes
                          servers. Default: credentialsSecretRef.'
                        type: object
                        properties:
                          name:
                            description: Name of the Secret.
                            type: string
                            pattern: ^[a-z0-9]([-a-z0-9]*[a-z0-9])?(\.[a-z0-9]([-a-z0-9]*[a-z0-9])?)*$
                            minLength: 1
                            maxLength: 253
                          username:
                            description: The account's name, for a Secret that holds only its password.
                            type: string
                            pattern: ^\S([^\r\n]*\S)?$
                            minLength: 1
                            maxLength: 80
                          usernameKey:
                            description: 'The Secret''s key with the account''s name. Default: username.'
                            type: string
                            pattern: ^[-._a-zA-Z0-9]+$
                            minLength: 1
                            maxLength: 253
                          passwordKey:
                            description: 'The Secret''s key with the password. Default: password. With this field, username
                              or usernameKey, pods get none of the Secret''s other passwords.'
                            type: string
                            pattern: ^[-._a-zA-Z0-9]+$
                            minLength: 1
                            maxLength: 253
                        required:
                        - name
                        x-kubernetes-validations:
                        - rule: '!has(self.username) || !has(self.usernameKey)'
                          message: 'username and usernameKey exclude each other: remove one of them'
                          fieldPath: .usernameKey
                        nullable: true
                    x-kubernetes-validations:
                    - rule: '!has(self.stalledAfter) || self.stalledAfter.matches(''[1-9][0-9mhdw]|[5-9]s'')'
                      message: source.failover.stalledAfter must be at least 5s
                      fieldPath: .stalledAfter
                    - rule: '!has(self.hostDownAfter) || duration(self.hostDownAfter) >= duration(''2s'')'
                      message: source.failover.hostDownAfter must be at least 2s
                      fieldPath: .hostDownAfter
                    - rule: '!has(self.maxReadLag) || self.maxReadLag.matches(''[1-9]'')'
                      message: source.failover.maxReadLag must be at least 1s
                      fieldPath: .maxReadLag
                    - rule: '!has(self.compareEvery) || self.compareEvery.matches(''[1-9]'')'
                      message: source.failover.compareEvery must be at least 1s
                      fieldPath: .compareEvery
                    - rule: '!has(oldSelf.revision) || (has(self.revision) && self.revision > oldSelf.revision) || (has(self.readReplicas)
                        ? has(oldSelf.readReplicas) && self.readReplicas == oldSelf.readReplicas : !has(oldSelf.readReplicas))'
                      message: 'this would undo `kubectl kingbus candidates`: copy source.failover from `kubectl get blc -o
                        yaml`. To change readReplicas, also raise failover.revision'
                      fieldPath: .readReplicas
                    default:
                      mode: 'Off'
                      candidates: []
                      after: 10s
                      rejoin: Manual
                  standby:
                    description: Makes a new cluster a standby of another source. The other fields then describe its own servers,
                      which start empty. It can be removed after the takeover.
                    type: object
                    properties:
                      endpoints:
                        description: Addresses of that source, tried in order. A change restarts no pod.
                        type: array
                        maxItems: 8
                        items:
                          type: object
                          properties:
                            host:
                              description: Host name or IP address, without a port.
                              type: string
                              pattern: ^([a-zA-Z0-9_]([-a-zA-Z0-9_.]*[a-zA-Z0-9_])?\.?|[0-9a-fA-F]*:[0-9a-fA-F.]*:[0-9a-fA-F:.]*)$
                              minLength: 1
                              maxLength: 253
                            port:
                              description: TCP port.
                              type: integer
                              minimum: 1
                              maximum: 65535
                              format: int64
                              default: 3306
                          required:
                          - host
                          x-kubernetes-validations:
                          - rule: '!self.host.matches(''\\.\\.|[^.:]{64}'')'
                            message: 'host is not a valid host name: each part between dots must have 1 to 63 characters'
                            fieldPath: .host
                          - rule: '!self.host.matches(''^[^:]+:[0-9]+$'')'
                            message: 'host must not include a port: set the field port instead'
                            fieldPath: .host
                      credentialsSecretRef:
                        description: Secret with the keys username and password of your account there, which has the privileges
                          to replicate and to dump. Kingbus changes nothing on that server.
                        type: object
                        properties:
                          name:
                            description: Name of the Secret.
                            type: string
                            pattern: ^[a-z0-9]([-a-z0-9]*[a-z0-9])?(\.[a-z0-9]([-a-z0-9]*[a-z0-9])?)*$
                            minLength: 1
                            maxLength: 253
                          username:
                            description: The account's name, for a Secret that holds only its password.
                            type: string
                            pattern: ^\S([^\r\n]*\S)?$
                            minLength: 1
                            maxLength: 80
                          usernameKey:
                            description: 'The Secret''s key with the account''s name. Default: username.'
                            type: string
                            pattern: ^[-._a-zA-Z0-9]+$
                            minLength: 1
                            maxLength: 253
                          passwordKey:
                            description: 'The Secret''s key with the password. Default: password. With this field, username
                              or usernameKey, pods get none of the Secret''s other passwords.'
                            type: string
                            pattern: ^[-._a-zA-Z0-9]+$
                            minLength: 1
                            maxLength: 253
                        required:
                        - name
                        x-kubernetes-validations:
                        - rule: '!has(self.username) || !has(self.usernameKey)'
                          message: 'username and usernameKey exclude each other: remove one of them'
                          fieldPath: .usernameKey
                      tls:
                        description: TLS settings for the connection to that source.
                        type: object
                        properties:
                          mode:
                            description: Disabled, Preferred, Required, VerifyCA or VerifyIdentity, with the meanings of MySQL's
                              --ssl-mode.
                            type: string
                            enum:
                            - Disabled
                            - Preferred
                            - Required
                            - VerifyCA
                            - VerifyIdentity
                            default: Preferred
                          secretRef:
                            description: Secret with ca.crt to verify the source, and optionally a client certificate in tls.crt
                              and tls.key. Only VerifyCA and VerifyIdentity require ca.crt.
                            type: object
                            properties:
                              name:
                                description: Name of the Secret.
                                type: string
                                pattern: ^[a-z0-9]([-a-z0-9]*[a-z0-9])?(\.[a-z0-9]([-a-z0-9]*[a-z0-9])?)*$
                                minLength: 1
                                maxLength: 253
                              caKey:
                                description: The Secret's key with the CA certificate. Pods then get no other key, and use
                                  no client certificate. Set it, if only to ca.crt, for a Secret that holds a server's private
                                  key.
                                type: string
                                pattern: ^[-._a-zA-Z0-9]+$
                                minLength: 1
                                maxLength: 253
                            required:
                            - name
                            nullable: true
                        x-kubernetes-validations:
                        - rule: '!(self.mode in [''VerifyCA'', ''VerifyIdentity'']) || has(self.secretRef)'
                          message: 'modes VerifyCA and VerifyIdentity need a CA certificate: set secretRef to a Secret with
                            the key ca.crt'
                          fieldPath: .secretRef
                        - rule: self.mode != 'Disabled' || !has(self.secretRef)
                          message: 'secretRef is given but mode is Disabled: choose another mode, or remove secretRef'
                          fieldPath: .mode
                        - rule: '!has(self.secretRef) || !has(self.secretRef.caKey) || self.mode in [''VerifyCA'', ''VerifyIdentity'']'
                          message: 'secretRef.caKey is given but this mode verifies no certificate: set mode to VerifyCA or
                            VerifyIdentity'
                          fieldPath: .mode
                        default:
                          mode: Preferred
                      publicKeys:
                        description: That source's RSA public keys (MySQL's public_key.pem), which authenticate it without
                          a verified certificate.
                        type: array
                        maxItems: 8
                        items:
                          type: string
                          pattern: ^\s*(-----BEGIN PUBLIC KEY-----[\sA-Za-z0-9+/=]+-----END PUBLIC KEY-----[\s\x00]*)+$
                          maxLength: 4096
                      getPublicKey:
                        description: Send the password to any server behind these endpoints. Use it with tls.mode VerifyCA,
                          or on a trusted network.
                        type: boolean
                        default: false
                      takeOver:
                        description: Take over as soon as that source is read-only. Setting it back undoes nothing.
                        type: boolean
                        default: false
                      copyFrom:
                        description: The server that failover.autoFill copies if the endpoints lead to another Kingbus cluster,
                          which has no tables. The TLS settings of this section apply to it too.
                        type: object
                        properties:
                          host:
                            description: Host name or IP address, without a port.
                            type: string
                            pattern: ^([a-zA-Z0-9_]([-a-zA-Z0-9_.]*[a-zA-Z0-9_])?\.?|[0-9a-fA-F]*:[0-9a-fA-F.]*:[0-9a-fA-F:.]*)$
                            minLength: 1
                            maxLength: 253
                          port:
                            description: TCP port.
                            type: integer
                            minimum: 1
                            maximum: 65535
                            format: int64
                            default: 3306
                          credentialsSecretRef:
                            description: Secret with the keys username and password of an account with the privileges for
                              a dump.
                            type: object
                            properties:
                              name:
                                description: Name of the Secret.
                                type: string
                                pattern: ^[a-z0-9]([-a-z0-9]*[a-z0-9])?(\.[a-z0-9]([-a-z0-9]*[a-z0-9])?)*$
                                minLength: 1
                                maxLength: 253
                              username:
                                description: The account's name, for a Secret that holds only its password.
                                type: string
                                pattern: ^\S([^\r\n]*\S)?$
                                minLength: 1
                                maxLength: 80
                              usernameKey:
                                description: 'The Secret''s key with the account''s name. Default: username.'
                                type: string
                                pattern: ^[-._a-zA-Z0-9]+$
                                minLength: 1
                                maxLength: 253
                              passwordKey:
                                description: 'The Secret''s key with the password. Default: password. With this field, username
                                  or usernameKey, pods get none of the Secret''s other passwords.'
                                type: string
                                pattern: ^[-._a-zA-Z0-9]+$
                                minLength: 1
                                maxLength: 253
                            required:
                            - name
                            x-kubernetes-validations:
                            - rule: '!has(self.username) || !has(self.usernameKey)'
                              message: 'username and usernameKey exclude each other: remove one of them'
                              fieldPath: .usernameKey
                        required:
                        - host
                        - credentialsSecretRef
                        x-kubernetes-validations:
                        - rule: '!self.host.matches(''\\.\\.|[^.:]{64}'')'
                          message: 'host is not a valid host name: each part between dots must have 1 to 63 characters'
                          fieldPath: .host
                        - rule: '!self.host.matches(''^[^:]+:[0-9]+$'')'
                          message: 'host must not include a port: set the field port instead'
                          fieldPath: .host
                        nullable: true
                    required:
                    - endpoints
                    - credentialsSecretRef
                    x-kubernetes-validations:
                    - rule: size(self.endpoints) > 0
                      message: 'source.standby.endpoints is empty: name at least one host of that source'
                      fieldPath: .endpoints
                    nullable: true
                required:
                - endpoints
                - credentialsSecretRef
                x-kubernetes-validations:
                - rule: '!has(oldSelf.failover.revision) || (has(self.failover.revision) && self.failover.revision > oldSelf.failover.revision)
                    || (self.endpoints == oldSelf.endpoints && self.failover.candidates == oldSelf.failover.candidates)'
                  message: 'this would undo `kubectl kingbus candidates`: copy source.endpoints, source.failover and source.publicKeys
                    from `kubectl get blc -o yaml`. To change the servers, also raise failover.revision'
                  fieldPath: .failover
                - rule: '!has(oldSelf.failover.keepKeys) || !oldSelf.failover.keepKeys || !has(oldSelf.failover.revision)
                    || (has(self.failover.revision) && self.failover.revision > oldSelf.failover.revision) || !has(oldSelf.publicKeys)
                    || oldSelf.publicKeys.all(key, has(self.publicKeys) && key in self.publicKeys)'
                  message: 'this would undo `kubectl kingbus candidates`: copy source.failover and source.publicKeys from
                    `kubectl get blc -o yaml`. To remove a key, also raise failover.revision'
                  fieldPath: .failover
                - rule: '!has(oldSelf.failover.keepService) || oldSelf.failover.mode != ''Off'' || self.failover.mode == ''Off''
                    || !has(oldSelf.failover.revision) || (has(self.failover.revision) && self.failover.revision > oldSelf.failover.revision)'
                  message: 'this would undo `kubectl kingbus failover off`: copy spec.source from `kubectl get blc -o yaml`.
                    To turn failover on again, run `kubectl kingbus candidates add`, or also raise failover.revision'
                  fieldPath: .failover
                - rule: self.failover.mode == 'Off' || size(self.endpoints) == 1
                  message: 'with failover, source.endpoints must name exactly one server: keep the current source there, and
                    move the others to failover.candidates'
                  fieldPath: .endpoints
                - rule: '!has(self.failover.autoFill) || self.tls.mode == ''VerifyIdentity'' || self.getPublicKey'
                  message: 'source.failover.autoFill must verify a new server, whose public key is not known yet: give the
                    servers certificates from a CA and set source.tls.mode to VerifyIdentity. On a trusted network, set getPublicKey'
                  fieldPath: .failover
                - rule: '!has(self.standby) || self.failover.mode != ''Off'''
                  message: source.standby needs source.failover.mode Manual or Automatic, which applies after the takeover
                  fieldPath: .standby
                - rule: '!has(self.standby) || self.standby.endpoints.all(e, !self.endpoints.exists(o, o.host == e.host &&
                    o.port == e.port) && !(has(self.failover.candidates) && self.failover.candidates.exists(o, o.host == e.host
                    && o.port == e.port)) && !(has(self.failover.readReplicas) && self.failover.readReplicas.exists(o, o.host
                    == e.host && o.port == e.port)))'
                  message: 'source.standby.endpoints names one of the cluster''s own servers: list only those in source.endpoints
                    and source.failover, and the other source only in source.standby'
                  fieldPath: .standby
                - rule: self.failover.mode == 'Off' || self.semiSync
                  message: 'source.failover needs source.semiSync, without which a failover can lose commits: set it to true'
                  fieldPath: .semiSync
                - rule: size(self.endpoints) > 0
                  message: 'source.endpoints is empty: name at least one host of the source'
                  fieldPath: .endpoints
                - rule: self.endpoints.all(e, self.endpoints.exists_one(o, o.host == e.host && o.port == e.port))
                  message: 'source.endpoints names the same host and port twice: remove one of them'
                  fieldPath: .endpoints
                - rule: size(self.compression) > 0
                  message: 'source.compression is empty: list the allowed algorithms, or remove it for no compression'
                  fieldPath: .compression
                - rule: self.compression.all(c, self.compression.exists_one(o, o == c))
                  message: 'source.compression has a duplicate: name each once, the preferred first'
                  fieldPath: .compression
                - rule: '!has(self.start.gtidSet) || self.flavor == ''Auto'' || (self.flavor == ''MySQL'') == self.start.gtidSet.contains('':'')'
                  message: 'source.start.gtidSet does not match source.flavor: write uuid:1-5 for MySQL, 0-1-5 for MariaDB'
                  fieldPath: .start
                - rule: self.start == oldSelf.start
                  message: 'source.start cannot change after creation: create a new BinlogCluster to start from another position'
                  fieldPath: .start
                - rule: self.flavor == oldSelf.flavor || oldSelf.flavor == 'Auto' || self.flavor == 'Auto'
                  message: 'source.flavor cannot change between MySQL and MariaDB, whose binlogs are incompatible: create
                    a new BinlogCluster'
                  fieldPath: .flavor
              access:
                description: Users and TLS settings for replicas.
                type: object
                properties:
                  usersSecretRef:
                    description: Secret with one key per user name, whose value is the password. Without it, no client can
                      log in. Changes apply without a restart, and keep existing connections.
                    type: object
                    properties:
                      name:
                        description: Name of the Secret.
                        type: string
                        pattern: ^[a-z0-9]([-a-z0-9]*[a-z0-9])?(\.[a-z0-9]([-a-z0-9]*[a-z0-9])?)*$
                        minLength: 1
                        maxLength: 253
                    required:
                    - name
                    nullable: true
                  users:
                    description: Settings for the users in usersSecretRef. A user that is not listed here can read all tables.
                    type: array
                    maxItems: 100
                    x-kubernetes-list-map-keys:
                    - name
                    x-kubernetes-list-type: map
                    items:
                      type: object
                      properties:
                        name:
                          description: The user name, which is also its key in usersSecretRef.
                          type: string
                          pattern: ^[a-zA-Z0-9_-][-a-zA-Z0-9_.]*$
                          maxLength: 80
                        privileges:
                          description: 'The user''s privileges, as GRANT names them. Default: those that a replica needs.'
                          type: array
                          maxItems: 16
                          items:
                            type: string
                            enum:
                            - REPLICATION SLAVE
                            - REPLICATION CLIENT
                            - REPLICATION MASTER ADMIN
                            - SLAVE MONITOR
                            - PROCESS
                            - CONNECTION ADMIN
                            - BINLOG ADMIN
                          default:
                          - REPLICATION SLAVE
                          - REPLICATION CLIENT
                        requireTls:
                          description: Refuse this user's connections unless they use TLS.
                          type: boolean
                          default: false
                        queryAs:
                          description: Pass this user's queries through to the source under this account, so that a CDC tool
                            needs no other host. Off by default. Adding or removing it, or naming another Secret, restarts
                            the pods, unless the password is in usersSecretRef.
                          type: object
                          properties:
                            user:
                              description: Name of the account on the source. It must not be the replication account or the
                                failover admin account.
                              type: string
                              minLength: 1
                              maxLength: 80
                            passwordSecretRef:
                              description: Secret with the account's password. It may be usersSecretRef, with a key that begins
                                with a dot. Changes to the Secret apply without a restart.
                              type: object
                              properties:
                                name:
                                  description: Name of the Secret.
                                  type: string
                                  pattern: ^[a-z0-9]([-a-z0-9]*[a-z0-9])?(\.[a-z0-9]([-a-z0-9]*[a-z0-9])?)*$
                                  minLength: 1
                                  maxLength: 253
                                key:
                                  description: 'The Secret''s key with the password. Default: password.'
                                  type: string
                                  pattern: ^[-._a-zA-Z0-9]+$
                                  minLength: 1
                                  maxLength: 253
                              required:
                              - name
                          required:
                          - user
                          - passwordSecretRef
                          nullable: false
                        tables:
                          description: 'Send this user only the changes to these tables. Put its password under the key .<name>
                            of usersSecretRef, with a leading dot: unlike the key <name>, that never works without the filter.'
                          type: object
                          properties:
                            include:
                              description: 'Patterns DATABASE.TABLE of the tables that the user receives. The only wildcard
                                is *. Default: all tables.'
                              type: array
                              minItems: 1
                              maxItems: 1000
                              nullable: true
                              items:
                                type: string
                                pattern: "^(`([^`]|``)+`|[^`.,;'\"%?\\[{(|\\\\^\\x00-\\x20\\x7f-\\xa0\\xad  -‏‘’“”\L-  ⁠　\uFEFF\
                                  ]+)\\.(`([^`]|``)+`|[^`.,;'\"%?\\[{(|\\\\^\\x00-\\x20\\x7f-\\xa0\\xad  -‏‘’“”\L-  ⁠　\uFEFF\
                                  ]+)$"
                                maxLength: 300
                            exclude:
                              description: Patterns of the tables that the user does not receive, even if include matches
                                them.
                              type: array
                              minItems: 1
                              maxItems: 1000
                              nullable: true
                              items:
                                type: string
                                pattern: "^(`([^`]|``)+`|[^`.,;'\"%?\\[{(|\\\\^\\x00-\\x20\\x7f-\\xa0\\xad  -‏‘’“”\L-  ⁠　\uFEFF\
                                  ]+)\\.(`([^`]|``)+`|[^`.,;'\"%?\\[{(|\\\\^\\x00-\\x20\\x7f-\\xa0\\xad  -‏‘’“”\L-  ⁠　\uFEFF\
                                  ]+)$"
                                maxLength: 300
                            skipGtids:
                              description: 'Transactions that cannot be filtered and are to be sent empty: one GTID each,
                                as the error that stopped the dump gives it.'
                              type: array
                              maxItems: 1000
                              items:
                                type: string
                                pattern: ^([0-9a-fA-F]{8}(-[0-9a-fA-F]{4}){3}-[0-9a-fA-F]{12}(:[a-zA-Z_][a-zA-Z0-9_]{0,31})?:|([0-9]{1,9}|[1-3][0-9]{9}|4[01][0-9]{8}|42[0-8][0-9]{7}|429[0-3][0-9]{6}|4294[0-8][0-9]{5}|42949[0-5][0-9]{4}|429496[0-6][0-9]{3}|4294967[01][0-9]{2}|42949672[0-8][0-9]|429496729[0-5])-([0-9]{1,9}|[1-3][0-9]{9}|4[01][0-9]{8}|42[0-8][0-9]{7}|429[0-3][0-9]{6}|4294[0-8][0-9]{5}|42949[0-5][0-9]{4}|429496[0-6][0-9]{3}|4294967[01][0-9]{2}|42949672[0-8][0-9]|429496729[0-5])-)[1-9][0-9]{0,17}$
                                maxLength: 100
                            viewsAndTriggers:
                              description: 'Whether the user receives views and triggers. With false, none can stop its replica
                                by needing a withheld object. Default: true.'
                              type: boolean
                              nullable: true
                            trustStatements:
                              description: 'Judge changes in statement format by the tables that their text names, instead
                                of stopping the dump. Set it only if no trigger, view, stored function or MERGE table links
                                an allowed table to a hidden one. Default: false.'
                              type: boolean
                          x-kubernetes-preserve-unknown-fields: true
                          x-kubernetes-validations:
                          - rule: 'size(dyn(self)) == (has(self.include) ? 1 : 0) + (has(self.exclude) ? 1 : 0) + (has(self.skipGtids)
                              ? 1 : 0) + (has(self.viewsAndTriggers) ? 1 : 0) + (has(self.trustStatements) ? 1 : 0)'
                            message: 'tables has an empty or unknown field: expected include, exclude, skipGtids, viewsAndTriggers
                              and trustStatements'
                          - rule: has(self.include) || has(self.exclude)
                            message: 'tables needs include or exclude, as in {include: ["shop.*"]}: list the patterns, or
                              remove tables'
                          nullable: true
                        uncompressEvents:
                          description: Send this user compressed transactions and events as ordinary events.
                          type: boolean
                          default: false
                        keepTableIds:
                          description: 'Send the source''s own table ids, even after a change of source. Only for programs
                            that copy binlog files byte for byte: a reader that caches table ids can report rows under the
                            wrong table. Default: false.'
                          type: boolean
                          nullable: false
                      required:
                      - name
                      x-kubernetes-preserve-unknown-fields: true
                      x-kubernetes-validations:
                      - rule: 'size(dyn(self)) == (has(self.name) ? 1 : 0) + (has(self.privileges) ? 1 : 0) + (has(self.requireTls)
                          ? 1 : 0) + (has(self.queryAs) ? 1 : 0) + (has(self.tables) ? 1 : 0) + (has(self.uncompressEvents)
                          ? 1 : 0) + (has(self.keepTableIds) ? 1 : 0)'
                        message: 'a user has an empty or unknown field: expected name, privileges, requireTls, queryAs, tables,
                          uncompressEvents and keepTableIds'
                  revision:
                    description: Raised by `kubectl kingbus users`. While it is set, the users can change only together with
                      a higher number, so that an outdated manifest is refused.
                    type: integer
                    minimum: 1
                    format: int64
                  tls:
                    description: The server certificate for replicas. By default the operator's CA issues it, and its ca.crt
                      is in the Secret <name>-tls.
                    type: object
                    properties:
                      secretRef:
                        description: Secret of type kubernetes.io/tls with tls.crt and tls.key.
                        type: object
                        properties:
                          name:
                            description: Name of the Secret.
                            type: string
                            pattern: ^[a-z0-9]([-a-z0-9]*[a-z0-9])?(\.[a-z0-9]([-a-z0-9]*[a-z0-9])?)*$
                            minLength: 1
                            maxLength: 253
                        required:
                        - name
                        nullable: true
                      issuerRef:
                        description: The cert-manager issuer of the certificate.
                        type: object
                        properties:
                          name:
                            description: Name of the Issuer or ClusterIssuer.
                            type: string
                            pattern: ^[a-z0-9]([-a-z0-9]*[a-z0-9])?(\.[a-z0-9]([-a-z0-9]*[a-z0-9])?)*$
                            minLength: 1
                            maxLength: 253
                          kind:
                            description: Issuer or ClusterIssuer.
                            type: string
                            enum:
                            - Issuer
                            - ClusterIssuer
                            default: Issuer
                          group:
                            description: API group of the issuer.
                            type: string
                            maxLength: 253
                            default: cert-manager.io
                        required:
                        - name
                        nullable: true
                      require:
                        description: Refuse replicas that do not use TLS.
                        type: boolean
                        default: false
                      dnsNames:
                        description: Additional DNS names for the certificate, such as that of a load balancer. The first
                          label may be *.
                        type: array
                        maxItems: 32
                        items:
                          type: string
                          pattern: ^(\*\.)?[a-z0-9]([-a-z0-9]*[a-z0-9])?(\.[a-z0-9]([-a-z0-9]*[a-z0-9])?)*$
                          maxLength: 253
                    x-kubernetes-validations:
                    - rule: '!(has(self.secretRef) && has(self.issuerRef))'
                      message: 'secretRef and issuerRef exclude each other: remove one of them'
                      fieldPath: .issuerRef
                    - rule: '!has(self.secretRef) || !has(self.dnsNames) || size(self.dnsNames) == 0'
                      message: 'dnsNames apply only to a generated certificate, not to the one in secretRef: remove one of
                        the two'
                      fieldPath: .dnsNames
                    default:
                      require: false
                      dnsNames: []
                  serverId:
                    description: 'The server id that replicas see. It must differ from theirs. Default: derived from this
                      object''s uid.'
                    type: integer
                    minimum: 1
                    maximum: 4294967295
                    format: int64
                x-kubernetes-validations:
                - rule: '!has(self.users) || size(self.users) == 0 || has(self.usersSecretRef)'
                  message: 'access.users needs a Secret with the users'' passwords: name it in access.usersSecretRef'
                  fieldPath: .users
                - rule: '!has(self.users) || size(self.users.filter(u, has(u.queryAs))) <= 10'
                  message: 'at most 10 of access.users may have queryAs: let several tools share a user'
                  fieldPath: .users
                - rule: '!has(self.users) || !has(self.usersSecretRef) || self.users.all(u, !has(u.queryAs) || (has(u.queryAs.passwordSecretRef.key)
                    && u.queryAs.passwordSecretRef.key.matches(''^[.][^.]'')) || u.queryAs.passwordSecretRef.name != self.usersSecretRef.name)'
                  message: 'queryAs.passwordSecretRef must not be access.usersSecretRef, in which every key is a user, unless
                    its key begins with a dot: choose such a key, or put the password in a Secret of its own'
                  fieldPath: .users
                - rule: '!has(oldSelf.revision) || (has(self.revision) && self.revision > oldSelf.revision) || (has(self.users)
                    && has(oldSelf.users) && self.users == oldSelf.users) || ((!has(self.users) || size(self.users) == 0)
                    && (!has(oldSelf.users) || size(oldSelf.users) == 0))'
                  message: 'this would undo `kubectl kingbus users`: copy spec.access from `kubectl get blc -o yaml`. To change
                    the users, also raise access.revision'
                  fieldPath: .users
                default:
                  users: []
                  tls:
                    require: false
                    dnsNames: []
              storage:
                description: The volume of each pod.
                type: object
                properties:
                  size:
                    description: Size of each pod's volume, such as 50Gi. It can grow if the storage class allows expansion.
                    type: string
                    pattern: ^[0-9]+(\.[0-9]+)?(Ki|Mi|Gi|Ti|Pi|k|M|G|T|P)?$
                    maxLength: 24
                  storageClassName:
                    description: Storage class of the volumes. Immutable.
                    type: string
                    pattern: ^[a-z0-9]([-a-z0-9]*[a-z0-9])?(\.[a-z0-9]([-a-z0-9]*[a-z0-9])?)*$
                    minLength: 1
                    maxLength: 253
                  initialStorageClassName:
                    description: Like storageClassName, which overrides it. It may change, but an existing cluster keeps its
                      class.
                    type: string
                    pattern: ^[a-z0-9]([-a-z0-9]*[a-z0-9])?(\.[a-z0-9]([-a-z0-9]*[a-z0-9])?)*$
                    minLength: 1
                    maxLength: 253
                  accessMode:
                    description: ReadWriteOnce, or ReadWriteOncePod if the storage supports it, which also keeps other pods
                      on the same host from mounting the volume. Immutable.
                    type: string
                    enum:
                    - ReadWriteOnce
                    - ReadWriteOncePod
                    default: ReadWriteOnce
                  encryptedVolume:
                    description: Your word that the storage class encrypts its volumes, as an encrypted binlog requires.
                    type: boolean
                  retention:
                    description: Limits beyond which binlogs are purged.
                    type: object
                    properties:
                      maxAge:
                        description: 'Purge binlogs older than this: a number with s, m, h, d or w, such as 7d.'
                        type: string
                        pattern: ^([0-9]+(s|m|h|d|w))+$
                        maxLength: 24
                        default: 7d
                      maxBytes:
                        description: 'Purge the oldest binlogs when the log exceeds this size. Default: 80% of storage.size.'
                        type: string
                        pattern: ^[0-9]+(\.[0-9]+)?(Ki|Mi|Gi|Ti|Pi|k|M|G|T|P)?$
                        maxLength: 24
                      keepForReplicas:
                        description: Keep binlogs that a connected replica still needs, as long as there is free space.
                        type: boolean
                        default: true
                      keepForReplicasFor:
                        description: 'How long to keep binlogs for a disconnected replica, up to 30d. Default: 1d.'
                        type: string
                        pattern: ^([0-9]+(s|m|h|d|w))+$
                        maxLength: 24
                    x-kubernetes-validations:
                    - rule: '!has(self.maxAge) || self.maxAge.matches(''[1-9]'')'
                      message: 'storage.retention.maxAge must not be zero: set for example 7d, or leave it out'
                      fieldPath: .maxAge
                    - rule: '!has(self.maxBytes) || !quantity(self.maxBytes).isLessThan(quantity(''256Mi''))'
                      message: 'storage.retention.maxBytes is smaller than two log segments: set at least 256Mi'
                      fieldPath: .maxBytes
                    default:
                      maxAge: 7d
                      keepForReplicas: true
                  reclaim:
                    description: Retain keeps the volumes of a deleted cluster and of removed members. Delete deletes them.
                    type: string
                    enum:
                    - Retain
                    - Delete
                    default: Retain
                required:
                - size
                x-kubernetes-validations:
                - rule: quantity(self.size).compareTo(quantity(oldSelf.size)) >= 0
                  message: 'storage.size cannot shrink: keep it, or create a new BinlogCluster with smaller volumes'
                  fieldPath: .size
                - rule: has(self.storageClassName) == has(oldSelf.storageClassName) && (!has(self.storageClassName) || self.storageClassName
                    == oldSelf.storageClassName)
                  message: 'storage.storageClassName cannot change: restore the old value, or create a new BinlogCluster in
                    the new class'
                  fieldPath: .storageClassName
                - rule: self.accessMode == oldSelf.accessMode
                  message: 'storage.accessMode cannot change: restore the old value, or create a new BinlogCluster'
                  fieldPath: .accessMode
                - rule: '!has(self.retention) || !has(self.retention.maxBytes) || !isQuantity(self.size) || quantity(self.retention.maxBytes).isLessThan(quantity(self.size))'
                  message: 'storage.retention.maxBytes must be less than storage.size: lower it (80% of the size is a good
                    value), or raise storage.size'
                  fieldPath: .retention
                - rule: isQuantity(self.size)
                  message: 'storage.size is not a valid quantity: write a size such as 50Gi'
                  fieldPath: .size
                - rule: '!isQuantity(self.size) || !quantity(self.size).isLessThan(quantity(''1Gi''))'
                  message: 'storage.size is too small for the log: set at least 1Gi'
                  fieldPath: .size
                - rule: '!isQuantity(self.size) || quantity(self.size).isLessThan(quantity(''1Ei''))'
                  message: 'storage.size must be less than 1Ei: write a size such as 50Gi'
                  fieldPath: .size
              archive:
                description: Archive binlogs to object storage. They are purged from the volumes only after they are archived,
                  and are then served from the archive.
                type: object
                properties:
                  url:
                    description: s3://BUCKET/PREFIX, gs://BUCKET/PREFIX or az://CONTAINER/PREFIX, used by this cluster only,
                      or file:///DIRECTORY on a shared volume that podTemplate mounts. Before you change it, copy the archive
                      to the new location.
                    type: string
                    pattern: ^(((s3|az)://[a-z0-9][a-z0-9.-]{1,61}|gs://[a-z0-9][a-z0-9._-]{1,220})[a-z0-9](/[^\s?#]*)?|file:///[^\s?#]+)$
                    maxLength: 1000
                  endpoint:
                    description: 'URL of the store, such as https://minio.minio:9000 or https://ACCOUNT.blob.core.windows.net.
                      Default: that of the cloud.'
                    type: string
                    pattern: ^https?://[^\s@]+$
                    maxLength: 300
                  region:
                    description: 'Region of an S3 bucket. Default: AWS_REGION in the pods'' environment, or else us-east-1.'
                    type: string
                    pattern: ^[a-z0-9-]{1,40}$
                  tls:
                    description: 'The CA of a store with a private certificate. Default: the public CAs.'
                    type: object
                    properties:
                      secretRef:
                        description: 'Secret with the key ca.crt: PEM certificates of the CAs that verify the store. Pods
                          mount no other key of this Secret.'
                        type: object
                        properties:
                          name:
                            description: Name of the Secret.
                            type: string
                            pattern: ^[a-z0-9]([-a-z0-9]*[a-z0-9])?(\.[a-z0-9]([-a-z0-9]*[a-z0-9])?)*$
                            minLength: 1
                            maxLength: 253
                        required:
                        - name
                    required:
                    - secretRef
                    nullable: true
                  credentialsSecretRef:
                    description: 'Secret with the key credentials: an AWS credentials file with a [default] section, the JSON
                      key of a Google service account, or an Azure connection string. Changes apply without a restart. Default:
                      the pods'' cloud role; see serviceAccountAnnotations.'
                    type: object
                    properties:
                      name:
                        description: Name of the Secret.
                        type: string
                        pattern: ^[a-z0-9]([-a-z0-9]*[a-z0-9])?(\.[a-z0-9]([-a-z0-9]*[a-z0-9])?)*$
                        minLength: 1
                        maxLength: 253
                    required:
                    - name
                    nullable: true
                  interval:
                    description: How often new binlog data is uploaded. An upload starts earlier once 16 MiB are waiting.
                    type: string
                    pattern: ^([0-9]+(s|m|h|d|w))+$
                    maxLength: 24
                    default: 10s
                  encryption:
                    description: Encrypt archive objects. Off by default.
                    type: object
                    properties:
                      keySecretRef:
                        description: Secret with the key keys, which holds one encryption key per line (openssl rand -hex
                          32). The last one encrypts, and all of them decrypt. An object cannot be read without its key. Changes
                          apply without a restart.
                        type: object
                        properties:
                          name:
                            description: Name of the Secret.
                            type: string
                            pattern: ^[a-z0-9]([-a-z0-9]*[a-z0-9])?(\.[a-z0-9]([-a-z0-9]*[a-z0-9])?)*$
                            minLength: 1
                            maxLength: 253
                        required:
                        - name
                    required:
                    - keySecretRef
                    nullable: true
                  backups:
                    description: Store backups of the database in the archive, with the CronJob <name>-backup. Changes restart
                      no pod.
                    type: object
                    properties:
                      schedule:
                        description: A cron schedule in UTC, such as 0 3 * * * or @daily.
                        type: string
                        pattern: ^(@(yearly|annually|monthly|weekly|daily|midnight|hourly)|[-0-9A-Za-z*?/,]+( +[-0-9A-Za-z*?/,]+){4})$
                        maxLength: 200
                      keep:
                        description: How many backups to keep, and for how many days the last one of the day. Others are deleted
                          after each backup.
                        type: integer
                        minimum: 1
                        maximum: 10000
                        format: int64
                        default: 7
                      method:
                        description: Dump (the default) or Clone. A clone is much faster, but restores only through Kingbus
                          and only into the same MySQL series, so set dumpEvery too.
                        type: string
                        enum:
                        - Dump
                        - Clone
                      dumpEvery:
                        description: With method Clone, the job also takes a dump if the newest usable one is this old, such
                          as 7d.
                        type: string
                        pattern: ^([0-9]+(s|m|h|d|w))+$
                        maxLength: 24
                      maxRate:
                        description: 'The most that a clone reads in a second, such as 100Mi. At least 1M. Default: no limit.'
                        type: string
                        pattern: ^[0-9]+(\.[0-9]+)?(Ki|Mi|Gi|Ti|Pi|k|M|G|T|P)?$
                        maxLength: 24
                      maxBlockingTime:
                        description: 'A backup stops if it blocks another session, such as an ALTER TABLE, for longer than
                          this. The job starts it again after 5 minutes. At least 1s. Default: 10s.'
                        type: string
                        pattern: ^([0-9]+(s|m|h|d|w))+$
                        maxLength: 24
                      pruneBinlogs:
                        description: Also delete the archived binlogs that no kept backup and no reader needs. The job then
                          gets the admin token, to ask the nodes for their readers.
                        type: boolean
                      verifyCandidates:
                        description: After the backup, compare each failover candidate with the source. One that differs cannot
                          be promoted, and fails the job. The job then gets the admin token, to record the results.
                        type: boolean
                      connections:
                        description: 'How many connections read the dump''s snapshot. Default: 4.'
                        type: integer
                        minimum: 1
                        maximum: 16
                        format: int64
                      credentialsSecretRef:
                        description: 'Secret with the key my.cnf: a MySQL option file with the account that dumps, in a [client]
                          section. Its other keys, such as a CA certificate, are files in /etc/kingbus/backup. With username,
                          usernameKey or passwordKey, the job needs no my.cnf, and verifies the server as the nodes verify
                          the source.'
                        type: object
                        properties:
                          name:
                            description: Name of the Secret.
                            type: string
                            pattern: ^[a-z0-9]([-a-z0-9]*[a-z0-9])?(\.[a-z0-9]([-a-z0-9]*[a-z0-9])?)*$
                            minLength: 1
                            maxLength: 253
                          username:
                            description: The account's name, for a Secret that holds only its password.
                            type: string
                            pattern: ^\S([^\r\n]*\S)?$
                            minLength: 1
                            maxLength: 80
                          usernameKey:
                            description: 'The Secret''s key with the account''s name. Default: username.'
                            type: string
                            pattern: ^[-._a-zA-Z0-9]+$
                            minLength: 1
                            maxLength: 253
                          passwordKey:
                            description: 'The Secret''s key with the password. Default: password. With this field, username
                              or usernameKey, pods get none of the Secret''s other passwords.'
                            type: string
                            pattern: ^[-._a-zA-Z0-9]+$
                            minLength: 1
                            maxLength: 253
                        required:
                        - name
                        x-kubernetes-validations:
                        - rule: '!has(self.username) || !has(self.usernameKey)'
                          message: 'username and usernameKey exclude each other: remove one of them'
                          fieldPath: .usernameKey
                      from:
                        description: 'The server to dump, such as a replica. Default: the Service <name>-source with failover,
                          or else the first of source.endpoints.'
                        type: object
                        properties:
                          host:
                            description: Host name or IP address, without a port.
                            type: string
                            pattern: ^([a-zA-Z0-9_]([-a-zA-Z0-9_.]*[a-zA-Z0-9_])?\.?|[0-9a-fA-F]*:[0-9a-fA-F.]*:[0-9a-fA-F:.]*)$
                            minLength: 1
                            maxLength: 253
                          port:
                            description: TCP port.
                            type: integer
                            minimum: 1
                            maximum: 65535
                            format: int64
                            default: 3306
                        required:
                        - host
                        x-kubernetes-validations:
                        - rule: '!self.host.matches(''\\.\\.|[^.:]{64}'')'
                          message: 'host is not a valid host name: each part between dots must have 1 to 63 characters'
                          fieldPath: .host
                        - rule: '!self.host.matches(''^[^:]+:[0-9]+$'')'
                          message: 'host must not include a port: set the field port instead'
                          fieldPath: .host
                        nullable: true
                      resources:
                        description: 'Resource requests and limits of a backup''s containers. Default: 100m CPU and 256Mi
                          requested.'
                        properties: {claims: {items: {properties: {name: {type: string}, request: {type: string}}, type: object},
                            type: array}, limits: {additionalProperties: {x-kubernetes-int-or-string: true}, type: object},
                          requests: {additionalProperties: {x-kubernetes-int-or-string: true}, type: object}}
                        type: object
                        nullable: true
                    required:
                    - schedule
                    - credentialsSecretRef
                    x-kubernetes-validations:
                    - rule: '!(has(self.dumpEvery) || has(self.maxRate)) || (has(self.method) && self.method == ''Clone'')'
                      message: 'archive.backups.dumpEvery and maxRate are for clones: set method: Clone, or remove them'
                      fieldPath: .method
                    nullable: true
                required:
                - url
                x-kubernetes-validations:
                - rule: '!self.interval.matches(''[dw]'') && duration(self.interval) >= duration(''1s'') && duration(self.interval)
                    <= duration(''24h'')'
                  message: 'archive.interval must be between 1s and 24h: set for example 10s'
                  fieldPath: .interval
                nullable: true
              bootstrap:
                description: How to create the cluster. By default it starts with an empty log. Ignored once the cluster exists.
                type: object
                properties:
                  archive:
                    description: Bootstrap from the binlogs at archive.url, with the same file names, positions and GTIDs.
                      Use this when all volumes of the original cluster are lost.
                    type: object
                    properties:
                      name:
                        description: The archive to use if archive.url holds those of several clusters. The condition Degraded
                          lists them.
                        type: string
                        pattern: ^[A-Za-z0-9-]{1,64}$
                    nullable: true
                  continueArchive:
                    description: If archive.url already holds binlogs, bootstrap from them, and route applications to no server
                      until you have restored the database or chosen to start a new history. This keeps an empty database
                      from replacing a lost one. Off by default.
                    type: boolean
                nullable: true
              services:
                description: The Services for replicas.
                type: object
                properties:
                  leader:
                    description: The Service <name>, which selects the leader.
                    type: object
                    properties:
                      type:
                        description: ClusterIP, NodePort or LoadBalancer.
                        type: string
                        enum:
                        - ClusterIP
                        - NodePort
                        - LoadBalancer
                        default: ClusterIP
                      annotations:
                        description: Annotations of the Service.
                        type: object
                        additionalProperties:
                          type: string
                        maxProperties: 64
                        nullable: true
                      labels:
                        description: Additional labels of the Service.
                        type: object
                        additionalProperties:
                          type: string
                        maxProperties: 64
                        nullable: true
                      port:
                        description: The port that clients connect to.
                        type: integer
                        minimum: 1
                        maximum: 65535
                        format: int64
                        default: 3306
                      nodePort:
                        description: The node port. By default Kubernetes chooses one.
                        type: integer
                        minimum: 1
                        maximum: 65535
                        format: int64
                      externalTrafficPolicy:
                        description: 'Cluster (the default): every host forwards connections. Local: only hosts with a pod
                          do, which preserves the client''s address.'
                        type: string
                        enum:
                        - Cluster
                        - Local
                      loadBalancerClass:
                        description: The load balancer implementation. Immutable.
                        type: string
                        minLength: 1
                        maxLength: 316
                      loadBalancerSourceRanges:
                        description: Address ranges that may connect to the load balancer, such as 10.0.0.0/8.
                        type: array
                        maxItems: 64
                        items:
                          type: string
                          pattern: ^([0-9]{1,3}(\.[0-9]{1,3}){3}/[0-9]{1,2}|[0-9a-fA-F:]+/[0-9]{1,3})$
                          maxLength: 43
                      ipFamilyPolicy:
                        description: Whether the Service is single-stack or dual-stack (IPv4 and IPv6).
                        type: string
                        enum:
                        - SingleStack
                        - PreferDualStack
                        - RequireDualStack
                    x-kubernetes-validations:
                    - rule: '!has(self.annotations) || self.annotations.all(k, !k.startsWith(''kingbus.io/''))'
                      message: 'annotations must not use the reserved prefix kingbus.io/: use names of your own'
                      fieldPath: .annotations
                    - rule: '!has(self.labels) || self.labels.all(k, !k.startsWith(''kingbus.io/'') && !(k in [''app.kubernetes.io/name'',
                        ''app.kubernetes.io/instance'', ''app.kubernetes.io/component'', ''app.kubernetes.io/part-of'', ''app.kubernetes.io/managed-by'']))'
                      message: 'labels sets a label that belongs to the operator (kingbus.io/*, or name, instance, component,
                        part-of or managed-by of app.kubernetes.io): use names of your own'
                      fieldPath: .labels
                    - rule: self.type != 'ClusterIP' || (!has(self.nodePort) && !has(self.externalTrafficPolicy))
                      message: 'nodePort and externalTrafficPolicy do not apply to type ClusterIP: set type to NodePort or
                        LoadBalancer, or remove them'
                      fieldPath: .type
                    - rule: self.type == 'LoadBalancer' || (!has(self.loadBalancerClass) && !has(self.loadBalancerSourceRanges))
                      message: 'loadBalancerClass and loadBalancerSourceRanges are for a load balancer: set type to LoadBalancer,
                        or remove them'
                      fieldPath: .type
                    default:
                      type: ClusterIP
                      port: 3306
                  replicas:
                    description: The Service <name>-replicas, which selects every ready pod.
                    type: object
                    properties:
                      type:
                        description: ClusterIP, NodePort or LoadBalancer.
                        type: string
                        enum:
                        - ClusterIP
                        - NodePort
                        - LoadBalancer
                        default: ClusterIP
                      annotations:
                        description: Annotations of the Service.
                        type: object
                        additionalProperties:
                          type: string
                        maxProperties: 64
                        nullable: true
                      labels:
                        description: Additional labels of the Service.
                        type: object
                        additionalProperties:
                          type: string
                        maxProperties: 64
                        nullable: true
                      port:
                        description: The port that clients connect to.
                        type: integer
                        minimum: 1
                        maximum: 65535
                        format: int64
                        default: 3306
                      nodePort:
                        description: The node port. By default Kubernetes chooses one.
                        type: integer
                        minimum: 1
                        maximum: 65535
                        format: int64
                      externalTrafficPolicy:
                        description: 'Cluster (the default): every host forwards connections. Local: only hosts with a pod
                          do, which preserves the client''s address.'
                        type: string
                        enum:
                        - Cluster
                        - Local
                      loadBalancerClass:
                        description: The load balancer implementation. Immutable.
                        type: string
                        minLength: 1
                        maxLength: 316
                      loadBalancerSourceRanges:
                        description: Address ranges that may connect to the load balancer, such as 10.0.0.0/8.
                        type: array
                        maxItems: 64
                        items:
                          type: string
                          pattern: ^([0-9]{1,3}(\.[0-9]{1,3}){3}/[0-9]{1,2}|[0-9a-fA-F:]+/[0-9]{1,3})$
                          maxLength: 43
                      ipFamilyPolicy:
                        description: Whether the Service is single-stack or dual-stack (IPv4 and IPv6).
                        type: string
                        enum:
                        - SingleStack
                        - PreferDualStack
                        - RequireDualStack
                    x-kubernetes-validations:
                    - rule: '!has(self.annotations) || self.annotations.all(k, !k.startsWith(''kingbus.io/''))'
                      message: 'annotations must not use the reserved prefix kingbus.io/: use names of your own'
                      fieldPath: .annotations
                    - rule: '!has(self.labels) || self.labels.all(k, !k.startsWith(''kingbus.io/'') && !(k in [''app.kubernetes.io/name'',
                        ''app.kubernetes.io/instance'', ''app.kubernetes.io/component'', ''app.kubernetes.io/part-of'', ''app.kubernetes.io/managed-by'']))'
                      message: 'labels sets a label that belongs to the operator (kingbus.io/*, or name, instance, component,
                        part-of or managed-by of app.kubernetes.io): use names of your own'
                      fieldPath: .labels
                    - rule: self.type != 'ClusterIP' || (!has(self.nodePort) && !has(self.externalTrafficPolicy))
                      message: 'nodePort and externalTrafficPolicy do not apply to type ClusterIP: set type to NodePort or
                        LoadBalancer, or remove them'
                      fieldPath: .type
                    - rule: self.type == 'LoadBalancer' || (!has(self.loadBalancerClass) && !has(self.loadBalancerSourceRanges))
                      message: 'loadBalancerClass and loadBalancerSourceRanges are for a load balancer: set type to LoadBalancer,
                        or remove them'
                      fieldPath: .type
                    default:
                      type: ClusterIP
                      port: 3306
                  source:
                    description: 'With failover: the Service <name>-source, which leads to the source.'
                    type: object
                    properties:
                      type:
                        description: ClusterIP, NodePort or LoadBalancer.
                        type: string
                        enum:
                        - ClusterIP
                        - NodePort
                        - LoadBalancer
                        default: ClusterIP
                      annotations:
                        description: Annotations of the Service.
                        type: object
                        additionalProperties:
                          type: string
                        maxProperties: 64
                        nullable: true
                      labels:
                        description: Additional labels of the Service.
                        type: object
                        additionalProperties:
                          type: string
                        maxProperties: 64
                        nullable: true
                      port:
                        description: The port that clients connect to.
                        type: integer
                        minimum: 1
                        maximum: 65535
                        format: int64
                        default: 3306
                      nodePort:
                        description: The node port. By default Kubernetes chooses one.
                        type: integer
                        minimum: 1
                        maximum: 65535
                        format: int64
                      externalTrafficPolicy:
                        description: 'Cluster (the default): every host forwards connections. Local: only hosts with a pod
                          do, which preserves the client''s address.'
                        type: string
                        enum:
                        - Cluster
                        - Local
                      loadBalancerClass:
                        description: The load balancer implementation. Immutable.
                        type: string
                        minLength: 1
                        maxLength: 316
                      loadBalancerSourceRanges:
                        description: Address ranges that may connect to the load balancer, such as 10.0.0.0/8.
                        type: array
                        maxItems: 64
                        items:
                          type: string
                          pattern: ^([0-9]{1,3}(\.[0-9]{1,3}){3}/[0-9]{1,2}|[0-9a-fA-F:]+/[0-9]{1,3})$
                          maxLength: 43
                      ipFamilyPolicy:
                        description: Whether the Service is single-stack or dual-stack (IPv4 and IPv6).
                        type: string
                        enum:
                        - SingleStack
                        - PreferDualStack
                        - RequireDualStack
                    x-kubernetes-validations:
                    - rule: '!has(self.annotations) || self.annotations.all(k, !k.startsWith(''kingbus.io/''))'
                      message: 'annotations must not use the reserved prefix kingbus.io/: use names of your own'
                      fieldPath: .annotations
                    - rule: '!has(self.labels) || self.labels.all(k, !k.startsWith(''kingbus.io/'') && !(k in [''app.kubernetes.io/name'',
                        ''app.kubernetes.io/instance'', ''app.kubernetes.io/component'', ''app.kubernetes.io/part-of'', ''app.kubernetes.io/managed-by'']))'
                      message: 'labels sets a label that belongs to the operator (kingbus.io/*, or name, instance, component,
                        part-of or managed-by of app.kubernetes.io): use names of your own'
                      fieldPath: .labels
                    - rule: self.type != 'ClusterIP' || (!has(self.nodePort) && !has(self.externalTrafficPolicy))
                      message: 'nodePort and externalTrafficPolicy do not apply to type ClusterIP: set type to NodePort or
                        LoadBalancer, or remove them'
                      fieldPath: .type
                    - rule: self.type == 'LoadBalancer' || (!has(self.loadBalancerClass) && !has(self.loadBalancerSourceRanges))
                      message: 'loadBalancerClass and loadBalancerSourceRanges are for a load balancer: set type to LoadBalancer,
                        or remove them'
                      fieldPath: .type
                    nullable: true
                  read:
                    description: 'With failover: the Service <name>-read, which leads to the replicas that take reads.'
                    type: object
                    properties:
                      type:
                        description: ClusterIP, NodePort or LoadBalancer.
                        type: string
                        enum:
                        - ClusterIP
                        - NodePort
                        - LoadBalancer
                        default: ClusterIP
                      annotations:
                        description: Annotations of the Service.
                        type: object
                        additionalProperties:
                          type: string
                        maxProperties: 64
                        nullable: true
                      labels:
                        description: Additional labels of the Service.
                        type: object
                        additionalProperties:
                          type: string
                        maxProperties: 64
                        nullable: true
                      port:
                        description: The port that clients connect to.
                        type: integer
                        minimum: 1
                        maximum: 65535
                        format: int64
                        default: 3306
                      nodePort:
                        description: The node port. By default Kubernetes chooses one.
                        type: integer
                        minimum: 1
                        maximum: 65535
                        format: int64
                      externalTrafficPolicy:
                        description: 'Cluster (the default): every host forwards connections. Local: only hosts with a pod
                          do, which preserves the client''s address.'
                        type: string
                        enum:
                        - Cluster
                        - Local
                      loadBalancerClass:
                        description: The load balancer implementation. Immutable.
                        type: string
                        minLength: 1
                        maxLength: 316
                      loadBalancerSourceRanges:
                        description: Address ranges that may connect to the load balancer, such as 10.0.0.0/8.
                        type: array
                        maxItems: 64
                        items:
                          type: string
                          pattern: ^([0-9]{1,3}(\.[0-9]{1,3}){3}/[0-9]{1,2}|[0-9a-fA-F:]+/[0-9]{1,3})$
                          maxLength: 43
                      ipFamilyPolicy:
                        description: Whether the Service is single-stack or dual-stack (IPv4 and IPv6).
                        type: string
                        enum:
                        - SingleStack
                        - PreferDualStack
                        - RequireDualStack
                    x-kubernetes-validations:
                    - rule: '!has(self.annotations) || self.annotations.all(k, !k.startsWith(''kingbus.io/''))'
                      message: 'annotations must not use the reserved prefix kingbus.io/: use names of your own'
                      fieldPath: .annotations
                    - rule: '!has(self.labels) || self.labels.all(k, !k.startsWith(''kingbus.io/'') && !(k in [''app.kubernetes.io/name'',
                        ''app.kubernetes.io/instance'', ''app.kubernetes.io/component'', ''app.kubernetes.io/part-of'', ''app.kubernetes.io/managed-by'']))'
                      message: 'labels sets a label that belongs to the operator (kingbus.io/*, or name, instance, component,
                        part-of or managed-by of app.kubernetes.io): use names of your own'
                      fieldPath: .labels
                    - rule: self.type != 'ClusterIP' || (!has(self.nodePort) && !has(self.externalTrafficPolicy))
                      message: 'nodePort and externalTrafficPolicy do not apply to type ClusterIP: set type to NodePort or
                        LoadBalancer, or remove them'
                      fieldPath: .type
                    - rule: self.type == 'LoadBalancer' || (!has(self.loadBalancerClass) && !has(self.loadBalancerSourceRanges))
                      message: 'loadBalancerClass and loadBalancerSourceRanges are for a load balancer: set type to LoadBalancer,
                        or remove them'
                      fieldPath: .type
                    nullable: true
                default:
                  leader:
                    type: ClusterIP
                    port: 3306
                  replicas:
                    type: ClusterIP
                    port: 3306
              networkPolicy:
                description: Who may connect to the nodes.
                type: object
                properties:
                  mode:
                    description: 'Open: everyone may reach the MySQL and admin ports, even in a namespace that denies by default.
                      Restricted: only the nodes, the operator, the cluster''s jobs and the peers in from may. Auto: like
                      Restricted if another NetworkPolicy selects the nodes, and otherwise like Open. Disabled: the operator
                      deletes its policy.'
                    type: string
                    enum:
                    - Auto
                    - Open
                    - Restricted
                    - Disabled
                    default: Auto
                  from:
                    description: The peers that mode Restricted also admits, as in a NetworkPolicy. Name the replicas, the
                      source and its candidates, other readers, and Prometheus.
                    type: array
                    maxItems: 64
                    items:
                      properties: {ipBlock: {properties: {cidr: {type: string}, except: {items: {type: string}, type: array}},
                          type: object}, namespaceSelector: {properties: {matchExpressions: {items: {properties: {key: {type: string},
                                  operator: {type: string}, values: {items: {type: string}, type: array}}, type: object},
                              type: array}, matchLabels: {additionalProperties: {type: string}, type: object}}, type: object},
                        podSelector: {properties: {matchExpressions: {items: {properties: {key: {type: string}, operator: {
                                    type: string}, values: {items: {type: string}, type: array}}, type: object}, type: array},
                            matchLabels: {additionalProperties: {type: string}, type: object}}, type: object}}
                      type: object
                  ambient:
                    description: Also admit the same clients to port 15008, the tunnel of Istio's ambient mode. It leads to
                      every port, so only the nodes' certificates, or an AuthorizationPolicy of yours, then guard the Raft
                      port.
                    type: boolean
                    default: false
                x-kubernetes-validations:
                - rule: self.mode == 'Restricted' || !has(self.from) || size(self.from) == 0
                  message: 'from applies only to mode Restricted: set that mode, or remove from'
                  fieldPath: .mode
                default:
                  mode: Auto
                  from: []
                  ambient: false
              monitoring:
                description: Objects for the Prometheus operator.
                type: object
                properties:
                  podMonitor:
                    description: Create a PodMonitor.
                    type: boolean
                    default: true
                  prometheusRule:
                    description: Create a PrometheusRule with the alerts.
                    type: boolean
                    default: true
                  labels:
                    description: Labels of both objects, by which your Prometheus selects them. A default kube-prometheus-stack
                      ignores them without the label release, whose value is the name of its Helm release.
                    type: object
                    additionalProperties:
                      type: string
                    maxProperties: 64
                    nullable: true
                x-kubernetes-validations:
                - rule: '!has(self.labels) || self.labels.all(k, !k.startsWith(''kingbus.io/'') && !(k in [''app.kubernetes.io/name'',
                    ''app.kubernetes.io/instance'', ''app.kubernetes.io/component'', ''app.kubernetes.io/part-of'', ''app.kubernetes.io/managed-by'']))'
                  message: 'monitoring.labels sets a label that belongs to the operator (kingbus.io/*, or name, instance,
                    component, part-of or managed-by of app.kubernetes.io): let Prometheus select by another label'
                  fieldPath: .labels
                default:
                  podMonitor: true
                  prometheusRule: true
              resources:
                description: 'Resource requests and limits of the container. Default: requests for a lightly loaded node,
                  and no limits.'
                properties: {claims: {items: {properties: {name: {type: string}, request: {type: string}}, type: object},
                    type: array}, limits: {additionalProperties: {x-kubernetes-int-or-string: true}, type: object}, requests: {
                    additionalProperties: {x-kubernetes-int-or-string: true}, type: object}}
                type: object
                nullable: true
              nodeSelector:
                description: Labels of the nodes that pods may run on.
                type: object
                additionalProperties:
                  type: string
                maxProperties: 64
                nullable: true
              initialNodeSelector:
                description: Like nodeSelector, which overrides it. But if it is added or changed later, the pods only prefer
                  such nodes, because their volumes may be tied to others.
                type: object
                additionalProperties:
                  type: string
                maxProperties: 64
                nullable: true
              spread:
                description: 'Required: no two pods share a host, and a pod waits until it has its own. In an existing cluster,
                  that takes effect once its pods run on different hosts. Default: Preferred. A change restarts no running
                  pod.'
                type: string
                enum:
                - Preferred
                - Required
              affinity:
                description: Affinity of the pods; by default they prefer different nodes.
                properties: {nodeAffinity: {properties: {preferredDuringSchedulingIgnoredDuringExecution: {items: {properties: {
                            preference: {properties: {matchExpressions: {items: {properties: {key: {type: string}, operator: {
                                        type: string}, values: {items: {type: string}, type: array}}, type: object}, type: array},
                                matchFields: {items: {properties: {key: {type: string}, operator: {type: string}, values: {
                                        items: {type: string}, type: array}}, type: object}, type: array}}, type: object},
                            weight: {type: integer}}, type: object}, type: array}, requiredDuringSchedulingIgnoredDuringExecution: {
                        properties: {nodeSelectorTerms: {items: {properties: {matchExpressions: {items: {properties: {key: {
                                        type: string}, operator: {type: string}, values: {items: {type: string}, type: array}},
                                    type: object}, type: array}, matchFields: {items: {properties: {key: {type: string}, operator: {
                                        type: string}, values: {items: {type: string}, type: array}}, type: object}, type: array}},
                              type: object}, type: array}}, type: object}}, type: object}, podAffinity: {properties: {preferredDuringSchedulingIgnoredDuringExecution: {
                        items: {properties: {podAffinityTerm: {properties: {labelSelector: {properties: {matchExpressions: {
                                      items: {properties: {key: {type: string}, operator: {type: string}, values: {items: {
                                              type: string}, type: array}}, type: object}, type: array}, matchLabels: {additionalProperties: {
                                        type: string}, type: object}}, type: object}, matchLabelKeys: {items: {type: string},
                                  type: array}, mismatchLabelKeys: {items: {type: string}, type: array}, namespaceSelector: {
                                  properties: {matchExpressions: {items: {properties: {key: {type: string}, operator: {type: string},
                                          values: {items: {type: string}, type: array}}, type: object}, type: array}, matchLabels: {
                                      additionalProperties: {type: string}, type: object}}, type: object}, namespaces: {items: {
                                    type: string}, type: array}, topologyKey: {type: string}}, type: object}, weight: {type: integer}},
                          type: object}, type: array}, requiredDuringSchedulingIgnoredDuringExecution: {items: {properties: {
                            labelSelector: {properties: {matchExpressions: {items: {properties: {key: {type: string}, operator: {
                                        type: string}, values: {items: {type: string}, type: array}}, type: object}, type: array},
                                matchLabels: {additionalProperties: {type: string}, type: object}}, type: object}, matchLabelKeys: {
                              items: {type: string}, type: array}, mismatchLabelKeys: {items: {type: string}, type: array},
                            namespaceSelector: {properties: {matchExpressions: {items: {properties: {key: {type: string},
                                      operator: {type: string}, values: {items: {type: string}, type: array}}, type: object},
                                  type: array}, matchLabels: {additionalProperties: {type: string}, type: object}}, type: object},
                            namespaces: {items: {type: string}, type: array}, topologyKey: {type: string}}, type: object},
                        type: array}}, type: object}, podAntiAffinity: {properties: {preferredDuringSchedulingIgnoredDuringExecution: {
                        items: {properties: {podAffinityTerm: {properties: {labelSelector: {properties: {matchExpressions: {
                                      items: {properties: {key: {type: string}, operator: {type: string}, values: {items: {
                                              type: string}, type: array}}, type: object}, type: array}, matchLabels: {additionalProperties: {
                                        type: string}, type: object}}, type: object}, matchLabelKeys: {items: {type: string},
                                  type: array}, mismatchLabelKeys: {items: {type: string}, type: array}, namespaceSelector: {
                                  properties: {matchExpressions: {items: {properties: {key: {type: string}, operator: {type: string},
                                          values: {items: {type: string}, type: array}}, type: object}, type: array}, matchLabels: {
                                      additionalProperties: {type: string}, type: object}}, type: object}, namespaces: {items: {
                                    type: string}, type: array}, topologyKey: {type: string}}, type: object}, weight: {type: integer}},
                          type: object}, type: array}, requiredDuringSchedulingIgnoredDuringExecution: {items: {properties: {
                            labelSelector: {properties: {matchExpressions: {items: {properties: {key: {type: string}, operator: {
                                        type: string}, values: {items: {type: string}, type: array}}, type: object}, type: array},
                                matchLabels: {additionalProperties: {type: string}, type: object}}, type: object}, matchLabelKeys: {
                              items: {type: string}, type: array}, mismatchLabelKeys: {items: {type: string}, type: array},
                            namespaceSelector: {properties: {matchExpressions: {items: {properties: {key: {type: string},
                                      operator: {type: string}, values: {items: {type: string}, type: array}}, type: object},
                                  type: array}, matchLabels: {additionalProperties: {type: string}, type: object}}, type: object},
                            namespaces: {items: {type: string}, type: array}, topologyKey: {type: string}}, type: object},
                        type: array}}, type: object}}
                type: object
                nullable: true
              tolerations:
                description: Tolerations of the pods.
                type: array
                maxItems: 64
                items:
                  properties: {effect: {type: string}, key: {type: string}, operator: {type: string}, tolerationSeconds: {
                      type: integer}, value: {type: string}}
                  type: object
              topologySpreadConstraints:
                description: Topology spread constraints of the pods. labelSelector defaults to the cluster's pods.
                type: array
                maxItems: 16
                items:
                  properties: {labelSelector: {properties: {matchExpressions: {items: {properties: {key: {type: string}, operator: {
                                type: string}, values: {items: {type: string}, type: array}}, type: object}, type: array},
                        matchLabels: {additionalProperties: {type: string}, type: object}}, type: object}, matchLabelKeys: {
                      items: {type: string}, type: array}, maxSkew: {type: integer}, minDomains: {type: integer}, nodeAffinityPolicy: {
                      type: string}, nodeTaintsPolicy: {type: string}, topologyKey: {type: string}, whenUnsatisfiable: {type: string}}
                  type: object
              priorityClassName:
                description: Priority class of the pods.
                type: string
                pattern: ^[a-z0-9]([-a-z0-9]*[a-z0-9])?(\.[a-z0-9]([-a-z0-9]*[a-z0-9])?)*$
                minLength: 1
                maxLength: 253
              podAnnotations:
                description: Additional annotations of the pods.
                type: object
                additionalProperties:
                  type: string
                maxProperties: 64
                nullable: true
              podLabels:
                description: Additional labels of the pods.
                type: object
                additionalProperties:
                  type: string
                maxProperties: 64
                nullable: true
              serviceAccountAnnotations:
                description: Annotations of the pods' ServiceAccount, such as eks.amazonaws.com/role-arn for a cloud role.
                  Requires permission to create pods.
                type: object
                additionalProperties:
                  type: string
                maxProperties: 64
                nullable: true
              podSecurityContext:
                description: 'Replaces the pods'' default securityContext, which sets user and group 10001. On platforms that
                  choose them, such as OpenShift, use {runAsNonRoot: true}. Requires permission to create pods.'
                properties: {appArmorProfile: {properties: {localhostProfile: {type: string}, type: {type: string}}, type: object},
                  fsGroup: {type: integer}, fsGroupChangePolicy: {type: string}, runAsGroup: {type: integer}, runAsNonRoot: {
                    type: boolean}, runAsUser: {type: integer}, seLinuxChangePolicy: {type: string}, seLinuxOptions: {properties: {
                      level: {type: string}, role: {type: string}, type: {type: string}, user: {type: string}}, type: object},
                  seccompProfile: {properties: {localhostProfile: {type: string}, type: {type: string}}, type: object}, supplementalGroups: {
                    items: {type: integer}, type: array}, supplementalGroupsPolicy: {type: string}, sysctls: {items: {properties: {
                        name: {type: string}, value: {type: string}}, type: object}, type: array}, windowsOptions: {properties: {
                      gmsaCredentialSpec: {type: string}, gmsaCredentialSpecName: {type: string}, hostProcess: {type: boolean},
                      runAsUserName: {type: string}}, type: object}}
                type: object
                nullable: true
              securityContext:
                description: Replaces the container's default securityContext. Requires permission to create pods.
                properties: {allowPrivilegeEscalation: {type: boolean}, appArmorProfile: {properties: {localhostProfile: {
                        type: string}, type: {type: string}}, type: object}, capabilities: {properties: {add: {items: {type: string},
                        type: array}, drop: {items: {type: string}, type: array}}, type: object}, privileged: {type: boolean},
                  procMount: {type: string}, readOnlyRootFilesystem: {type: boolean}, runAsGroup: {type: integer}, runAsNonRoot: {
                    type: boolean}, runAsUser: {type: integer}, seLinuxOptions: {properties: {level: {type: string}, role: {
                        type: string}, type: {type: string}, user: {type: string}}, type: object}, seccompProfile: {properties: {
                      localhostProfile: {type: string}, type: {type: string}}, type: object}, windowsOptions: {properties: {
                      gmsaCredentialSpec: {type: string}, gmsaCredentialSpecName: {type: string}, hostProcess: {type: boolean},
                      runAsUserName: {type: string}}, type: object}}
                type: object
                nullable: true
              podTemplate:
                description: Additions to the pods' metadata and spec, such as containers, volumes, and env and volumeMounts
                  for the container kingbus. The operator's own settings take precedence. Requires permission to create pods.
                type: object
                properties:
                  metadata:
                    description: Additional labels and annotations.
                    type: object
                    properties:
                      labels:
                        description: Additional labels.
                        type: object
                        additionalProperties:
                          type: string
                        maxProperties: 64
                        nullable: true
                      annotations:
                        description: Additional annotations.
                        type: object
                        additionalProperties:
                          type: string
                        maxProperties: 64
                        nullable: true
                    nullable: true
                  spec:
                    description: Additions to the pod spec.
                    properties: {activeDeadlineSeconds: {type: integer}, affinity: {properties: {nodeAffinity: {properties: {
                              preferredDuringSchedulingIgnoredDuringExecution: {items: {properties: {preference: {properties: {
                                        matchExpressions: {items: {properties: {key: {type: string}, operator: {type: string},
                                              values: {items: {type: string}, type: array}}, type: object}, type: array},
                                        matchFields: {items: {properties: {key: {type: string}, operator: {type: string},
                                              values: {items: {type: string}, type: array}}, type: object}, type: array}},
                                      type: object}, weight: {type: integer}}, type: object}, type: array}, requiredDuringSchedulingIgnoredDuringExecution: {
                                properties: {nodeSelectorTerms: {items: {properties: {matchExpressions: {items: {properties: {
                                              key: {type: string}, operator: {type: string}, values: {items: {type: string},
                                                type: array}}, type: object}, type: array}, matchFields: {items: {properties: {
                                              key: {type: string}, operator: {type: string}, values: {items: {type: string},
                                                type: array}}, type: object}, type: array}}, type: object}, type: array}},
                                type: object}}, type: object}, podAffinity: {properties: {preferredDuringSchedulingIgnoredDuringExecution: {
                                items: {properties: {podAffinityTerm: {properties: {labelSelector: {properties: {matchExpressions: {
                                              items: {properties: {key: {type: string}, operator: {type: string}, values: {
                                                    items: {type: string}, type: array}}, type: object}, type: array}, matchLabels: {
                                              additionalProperties: {type: string}, type: object}}, type: object}, matchLabelKeys: {
                                          items: {type: string}, type: array}, mismatchLabelKeys: {items: {type: string},
                                          type: array}, namespaceSelector: {properties: {matchExpressions: {items: {properties: {
                                                  key: {type: string}, operator: {type: string}, values: {items: {type: string},
                                                    type: array}}, type: object}, type: array}, matchLabels: {additionalProperties: {
                                                type: string}, type: object}}, type: object}, namespaces: {items: {type: string},
                                          type: array}, topologyKey: {type: string}}, type: object}, weight: {type: integer}},
                                  type: object}, type: array}, requiredDuringSchedulingIgnoredDuringExecution: {items: {properties: {
                                    labelSelector: {properties: {matchExpressions: {items: {properties: {key: {type: string},
                                              operator: {type: string}, values: {items: {type: string}, type: array}}, type: object},
                                          type: array}, matchLabels: {additionalProperties: {type: string}, type: object}},
                                      type: object}, matchLabelKeys: {items: {type: string}, type: array}, mismatchLabelKeys: {
                                      items: {type: string}, type: array}, namespaceSelector: {properties: {matchExpressions: {
                                          items: {properties: {key: {type: string}, operator: {type: string}, values: {items: {
                                                  type: string}, type: array}}, type: object}, type: array}, matchLabels: {
                                          additionalProperties: {type: string}, type: object}}, type: object}, namespaces: {
                                      items: {type: string}, type: array}, topologyKey: {type: string}}, type: object}, type: array}},
                            type: object}, podAntiAffinity: {properties: {preferredDuringSchedulingIgnoredDuringExecution: {
                                items: {properties: {podAffinityTerm: {properties: {labelSelector: {properties: {matchExpressions: {
                                              items: {properties: {key: {type: string}, operator: {type: string}, values: {
                                                    items: {type: string}, type: array}}, type: object}, type: array}, matchLabels: {
                                              additionalProperties: {type: string}, type: object}}, type: object}, matchLabelKeys: {
                                          items: {type: string}, type: array}, mismatchLabelKeys: {items: {type: string},
                                          type: array}, namespaceSelector: {properties: {matchExpressions: {items: {properties: {
                                                  key: {type: string}, operator: {type: string}, values: {items: {type: string},
                                                    type: array}}, type: object}, type: array}, matchLabels: {additionalProperties: {
                                                type: string}, type: object}}, type: object}, namespaces: {items: {type: string},
                                          type: array}, topologyKey: {type: string}}, type: object}, weight: {type: integer}},
                                  type: object}, type: array}, requiredDuringSchedulingIgnoredDuringExecution: {items: {properties: {
                                    labelSelector: {properties: {matchExpressions: {items: {properties: {key: {type: string},
                                              operator: {type: string}, values: {items: {type: string}, type: array}}, type: object},
                                          type: array}, matchLabels: {additionalProperties: {type: string}, type: object}},
                                      type: object}, matchLabelKeys: {items: {type: string}, type: array}, mismatchLabelKeys: {
                                      items: {type: string}, type: array}, namespaceSelector: {properties: {matchExpressions: {
                                          items: {properties: {key: {type: string}, operator: {type: string}, values: {items: {
                                                  type: string}, type: array}}, type: object}, type: array}, matchLabels: {
                                          additionalProperties: {type: string}, type: object}}, type: object}, namespaces: {
                                      items: {type: string}, type: array}, topologyKey: {type: string}}, type: object}, type: array}},
                            type: object}}, type: object}, automountServiceAccountToken: {type: boolean}, containers: {items: {
                          properties: {args: {items: {type: string}, type: array}, command: {items: {type: string}, type: array},
                            env: {items: {properties: {name: {type: string}, value: {type: string}, valueFrom: {properties: {
                                      configMapKeyRef: {properties: {key: {type: string}, name: {type: string}, optional: {
                                            type: boolean}}, type: object}, fieldRef: {properties: {apiVersion: {type: string},
                                          fieldPath: {type: string}}, type: object}, fileKeyRef: {properties: {key: {type: string},
                                          optional: {type: boolean}, path: {type: string}, volumeName: {type: string}}, type: object},
                                      resourceFieldRef: {properties: {containerName: {type: string}, divisor: {x-kubernetes-int-or-string: true},
                                          resource: {type: string}}, type: object}, secretKeyRef: {properties: {key: {type: string},
                                          name: {type: string}, optional: {type: boolean}}, type: object}}, type: object}},
                                type: object}, type: array}, envFrom: {items: {properties: {configMapRef: {properties: {name: {
                                        type: string}, optional: {type: boolean}}, type: object}, prefix: {type: string},
                                  secretRef: {properties: {name: {type: string}, optional: {type: boolean}}, type: object}},
                                type: object}, type: array}, image: {type: string}, imagePullPolicy: {type: string}, lifecycle: {
                              properties: {postStart: {properties: {exec: {properties: {command: {items: {type: string}, type: array}},
                                      type: object}, httpGet: {properties: {host: {type: string}, httpHeaders: {items: {properties: {
                                              name: {type: string}, value: {type: string}}, type: object}, type: array}, path: {
                                          type: string}, port: {x-kubernetes-int-or-string: true}, protocol: {type: string},
                                        scheme: {type: string}}, type: object}, sleep: {properties: {seconds: {type: integer}},
                                      type: object}, tcpSocket: {properties: {host: {type: string}, port: {x-kubernetes-int-or-string: true}},
                                      type: object}}, type: object}, preStop: {properties: {exec: {properties: {command: {
                                          items: {type: string}, type: array}}, type: object}, httpGet: {properties: {host: {
                                          type: string}, httpHeaders: {items: {properties: {name: {type: string}, value: {
                                                type: string}}, type: object}, type: array}, path: {type: string}, port: {
                                          x-kubernetes-int-or-string: true}, protocol: {type: string}, scheme: {type: string}},
                                      type: object}, sleep: {properties: {seconds: {type: integer}}, type: object}, tcpSocket: {
                                      properties: {host: {type: string}, port: {x-kubernetes-int-or-string: true}}, type: object}},
                                  type: object}, stopSignal: {type: string}}, type: object}, livenessProbe: {properties: {
                                exec: {properties: {command: {items: {type: string}, type: array}}, type: object}, failureThreshold: {
                                  type: integer}, grpc: {properties: {mode: {type: string}, port: {type: integer}, service: {
                                      type: string}}, type: object}, httpGet: {properties: {host: {type: string}, httpHeaders: {
                                      items: {properties: {name: {type: string}, value: {type: string}}, type: object}, type: array},
                                    path: {type: string}, port: {x-kubernetes-int-or-string: true}, protocol: {type: string},
                                    scheme: {type: string}}, type: object}, initialDelaySeconds: {type: integer}, periodSeconds: {
                                  type: integer}, successThreshold: {type: integer}, tcpSocket: {properties: {host: {type: string},
                                    port: {x-kubernetes-int-or-string: true}}, type: object}, terminationGracePeriodSeconds: {
                                  type: integer}, timeoutSeconds: {type: integer}}, type: object}, name: {type: string}, ports: {
                              items: {properties: {containerPort: {type: integer}, hostIP: {type: string}, hostPort: {type: integer},
                                  name: {type: string}, protocol: {type: string}}, type: object}, type: array}, readinessProbe: {
                              properties: {exec: {properties: {command: {items: {type: string}, type: array}}, type: object},
                                failureThreshold: {type: integer}, grpc: {properties: {mode: {type: string}, port: {type: integer},
                                    service: {type: string}}, type: object}, httpGet: {properties: {host: {type: string},
                                    httpHeaders: {items: {properties: {name: {type: string}, value: {type: string}}, type: object},
                                      type: array}, path: {type: string}, port: {x-kubernetes-int-or-string: true}, protocol: {
                                      type: string}, scheme: {type: string}}, type: object}, initialDelaySeconds: {type: integer},
                                periodSeconds: {type: integer}, successThreshold: {type: integer}, tcpSocket: {properties: {
                                    host: {type: string}, port: {x-kubernetes-int-or-string: true}}, type: object}, terminationGracePeriodSeconds: {
                                  type: integer}, timeoutSeconds: {type: integer}}, type: object}, resizePolicy: {items: {
                                properties: {resourceName: {type: string}, restartPolicy: {type: string}}, type: object},
                              type: array}, resources: {properties: {claims: {items: {properties: {name: {type: string}, request: {
                                        type: string}}, type: object}, type: array}, limits: {additionalProperties: {x-kubernetes-int-or-string: true},
                                  type: object}, requests: {additionalProperties: {x-kubernetes-int-or-string: true}, type: object}},
                              type: object}, restartPolicy: {type: string}, restartPolicyRules: {items: {properties: {action: {
                                    type: string}, exitCodes: {properties: {operator: {type: string}, values: {items: {type: integer},
                                        type: array}}, type: object}}, type: object}, type: array}, securityContext: {properties: {
                                allowPrivilegeEscalation: {type: boolean}, appArmorProfile: {properties: {localhostProfile: {
                                      type: string}, type: {type: string}}, type: object}, capabilities: {properties: {add: {
                                      items: {type: string}, type: array}, drop: {items: {type: string}, type: array}}, type: object},
                                privileged: {type: boolean}, procMount: {type: string}, readOnlyRootFilesystem: {type: boolean},
                                runAsGroup: {type: integer}, runAsNonRoot: {type: boolean}, runAsUser: {type: integer}, seLinuxOptions: {
                                  properties: {level: {type: string}, role: {type: string}, type: {type: string}, user: {
                                      type: string}}, type: object}, seccompProfile: {properties: {localhostProfile: {type: string},
                                    type: {type: string}}, type: object}, windowsOptions: {properties: {gmsaCredentialSpec: {
                                      type: string}, gmsaCredentialSpecName: {type: string}, hostProcess: {type: boolean},
                                    runAsUserName: {type: string}}, type: object}}, type: object}, startupProbe: {properties: {
                                exec: {properties: {command: {items: {type: string}, type: array}}, type: object}, failureThreshold: {
                                  type: integer}, grpc: {properties: {mode: {type: string}, port: {type: integer}, service: {
                                      type: string}}, type: object}, httpGet: {properties: {host: {type: string}, httpHeaders: {
                                      items: {properties: {name: {type: string}, value: {type: string}}, type: object}, type: array},
                                    path: {type: string}, port: {x-kubernetes-int-or-string: true}, protocol: {type: string},
                                    scheme: {type: string}}, type: object}, initialDelaySeconds: {type: integer}, periodSeconds: {
                                  type: integer}, successThreshold: {type: integer}, tcpSocket: {properties: {host: {type: string},
                                    port: {x-kubernetes-int-or-string: true}}, type: object}, terminationGracePeriodSeconds: {
                                  type: integer}, timeoutSeconds: {type: integer}}, type: object}, stdin: {type: boolean},
                            stdinOnce: {type: boolean}, terminationMessagePath: {type: string}, terminationMessagePolicy: {
                              type: string}, tty: {type: boolean}, volumeDevices: {items: {properties: {devicePath: {type: string},
                                  name: {type: string}}, type: object}, type: array}, volumeMounts: {items: {properties: {
                                  bindMountOptions: {items: {type: string}, type: array}, mountPath: {type: string}, mountPropagation: {
                                    type: string}, name: {type: string}, readOnly: {type: boolean}, recursiveReadOnly: {type: string},
                                  subPath: {type: string}, subPathExpr: {type: string}}, type: object}, type: array}, workingDir: {
                              type: string}}, type: object}, type: array}, dnsConfig: {properties: {nameservers: {items: {
                              type: string}, type: array}, options: {items: {properties: {name: {type: string}, value: {type: string}},
                              type: object}, type: array}, searches: {items: {type: string}, type: array}}, type: object},
                      dnsPolicy: {type: string}, enableServiceLinks: {type: boolean}, evictionResponders: {items: {properties: {
                            name: {type: string}, priority: {type: integer}}, type: object}, type: array}, hostAliases: {
                        items: {properties: {hostnames: {items: {type: string}, type: array}, ip: {type: string}}, type: object},
                        type: array}, hostIPC: {type: boolean}, hostNetwork: {type: boolean}, hostPID: {type: boolean}, hostUsers: {
                        type: boolean}, hostname: {type: string}, hostnameOverride: {type: string}, imagePullSecrets: {items: {
                          properties: {name: {type: string}}, type: object}, type: array}, initContainers: {items: {properties: {
                            args: {items: {type: string}, type: array}, command: {items: {type: string}, type: array}, env: {
                              items: {properties: {name: {type: string}, value: {type: string}, valueFrom: {properties: {
                                      configMapKeyRef: {properties: {key: {type: string}, name: {type: string}, optional: {
                                            type: boolean}}, type: object}, fieldRef: {properties: {apiVersion: {type: string},
                                          fieldPath: {type: string}}, type: object}, fileKeyRef: {properties: {key: {type: string},
                                          optional: {type: boolean}, path: {type: string}, volumeName: {type: string}}, type: object},
                                      resourceFieldRef: {properties: {containerName: {type: string}, divisor: {x-kubernetes-int-or-string: true},
                                          resource: {type: string}}, type: object}, secretKeyRef: {properties: {key: {type: string},
                                          name: {type: string}, optional: {type: boolean}}, type: object}}, type: object}},
                                type: object}, type: array}, envFrom: {items: {properties: {configMapRef: {properties: {name: {
                                        type: string}, optional: {type: boolean}}, type: object}, prefix: {type: string},
                                  secretRef: {properties: {name: {type: string}, optional: {type: boolean}}, type: object}},
                                type: object}, type: array}, image: {type: string}, imagePullPolicy: {type: string}, lifecycle: {
                              properties: {postStart: {properties: {exec: {properties: {command: {items: {type: string}, type: array}},
                                      type: object}, httpGet: {properties: {host: {type: string}, httpHeaders: {items: {properties: {
                                              name: {type: string}, value: {type: string}}, type: object}, type: array}, path: {
                                          type: string}, port: {x-kubernetes-int-or-string: true}, protocol: {type: string},
                                        scheme: {type: string}}, type: object}, sleep: {properties: {seconds: {type: integer}},
                                      type: object}, tcpSocket: {properties: {host: {type: string}, port: {x-kubernetes-int-or-string: true}},
                                      type: object}}, type: object}, preStop: {properties: {exec: {properties: {command: {
                                          items: {type: string}, type: array}}, type: object}, httpGet: {properties: {host: {
                                          type: string}, httpHeaders: {items: {properties: {name: {type: string}, value: {
                                                type: string}}, type: object}, type: array}, path: {type: string}, port: {
                                          x-kubernetes-int-or-string: true}, protocol: {type: string}, scheme: {type: string}},
                                      type: object}, sleep: {properties: {seconds: {type: integer}}, type: object}, tcpSocket: {
                                      properties: {host: {type: string}, port: {x-kubernetes-int-or-string: true}}, type: object}},
                                  type: object}, stopSignal: {type: string}}, type: object}, livenessProbe: {properties: {
                                exec: {properties: {command: {items: {type: string}, type: array}}, type: object}, failureThreshold: {
                                  type: integer}, grpc: {properties: {mode: {type: string}, port: {type: integer}, service: {
                                      type: string}}, type: object}, httpGet: {properties: {host: {type: string}, httpHeaders: {
                                      items: {properties: {name: {type: string}, value: {type: string}}, type: object}, type: array},
                                    path: {type: string}, port: {x-kubernetes-int-or-string: true}, protocol: {type: string},
                                    scheme: {type: string}}, type: object}, initialDelaySeconds: {type: integer}, periodSeconds: {
                                  type: integer}, successThreshold: {type: integer}, tcpSocket: {properties: {host: {type: string},
                                    port: {x-kubernetes-int-or-string: true}}, type: object}, terminationGracePeriodSeconds: {
                                  type: integer}, timeoutSeconds: {type: integer}}, type: object}, name: {type: string}, ports: {
                              items: {properties: {containerPort: {type: integer}, hostIP: {type: string}, hostPort: {type: integer},
                                  name: {type: string}, protocol: {type: string}}, type: object}, type: array}, readinessProbe: {
                              properties: {exec: {properties: {command: {items: {type: string}, type: array}}, type: object},
                                failureThreshold: {type: integer}, grpc: {properties: {mode: {type: string}, port: {type: integer},
                                    service: {type: string}}, type: object}, httpGet: {properties: {host: {type: string},
                                    httpHeaders: {items: {properties: {name: {type: string}, value: {type: string}}, type: object},
                                      type: array}, path: {type: string}, port: {x-kubernetes-int-or-string: true}, protocol: {
                                      type: string}, scheme: {type: string}}, type: object}, initialDelaySeconds: {type: integer},
                                periodSeconds: {type: integer}, successThreshold: {type: integer}, tcpSocket: {properties: {
                                    host: {type: string}, port: {x-kubernetes-int-or-string: true}}, type: object}, terminationGracePeriodSeconds: {
                                  type: integer}, timeoutSeconds: {type: integer}}, type: object}, resizePolicy: {items: {
                                properties: {resourceName: {type: string}, restartPolicy: {type: string}}, type: object},
                              type: array}, resources: {properties: {claims: {items: {properties: {name: {type: string}, request: {
                                        type: string}}, type: object}, type: array}, limits: {additionalProperties: {x-kubernetes-int-or-string: true},
                                  type: object}, requests: {additionalProperties: {x-kubernetes-int-or-string: true}, type: object}},
                              type: object}, restartPolicy: {type: string}, restartPolicyRules: {items: {properties: {action: {
                                    type: string}, exitCodes: {properties: {operator: {type: string}, values: {items: {type: integer},
                                        type: array}}, type: object}}, type: object}, type: array}, securityContext: {properties: {
                                allowPrivilegeEscalation: {type: boolean}, appArmorProfile: {properties: {localhostProfile: {
                                      type: string}, type: {type: string}}, type: object}, capabilities: {properties: {add: {
                                      items: {type: string}, type: array}, drop: {items: {type: string}, type: array}}, type: object},
                                privileged: {type: boolean}, procMount: {type: string}, readOnlyRootFilesystem: {type: boolean},
                                runAsGroup: {type: integer}, runAsNonRoot: {type: boolean}, runAsUser: {type: integer}, seLinuxOptions: {
                                  properties: {level: {type: string}, role: {type: string}, type: {type: string}, user: {
                                      type: string}}, type: object}, seccompProfile: {properties: {localhostProfile: {type: string},
                                    type: {type: string}}, type: object}, windowsOptions: {properties: {gmsaCredentialSpec: {
                                      type: string}, gmsaCredentialSpecName: {type: string}, hostProcess: {type: boolean},
                                    runAsUserName: {type: string}}, type: object}}, type: object}, startupProbe: {properties: {
                                exec: {properties: {command: {items: {type: string}, type: array}}, type: object}, failureThreshold: {
                                  type: integer}, grpc: {properties: {mode: {type: string}, port: {type: integer}, service: {
                                      type: string}}, type: object}, httpGet: {properties: {host: {type: string}, httpHeaders: {
                                      items: {properties: {name: {type: string}, value: {type: string}}, type: object}, type: array},
                                    path: {type: string}, port: {x-kubernetes-int-or-string: true}, protocol: {type: string},
                                    scheme: {type: string}}, type: object}, initialDelaySeconds: {type: integer}, periodSeconds: {
                                  type: integer}, successThreshold: {type: integer}, tcpSocket: {properties: {host: {type: string},
                                    port: {x-kubernetes-int-or-string: true}}, type: object}, terminationGracePeriodSeconds: {
                                  type: integer}, timeoutSeconds: {type: integer}}, type: object}, stdin: {type: boolean},
                            stdinOnce: {type: boolean}, terminationMessagePath: {type: string}, terminationMessagePolicy: {
                              type: string}, tty: {type: boolean}, volumeDevices: {items: {properties: {devicePath: {type: string},
                                  name: {type: string}}, type: object}, type: array}, volumeMounts: {items: {properties: {
                                  bindMountOptions: {items: {type: string}, type: array}, mountPath: {type: string}, mountPropagation: {
                                    type: string}, name: {type: string}, readOnly: {type: boolean}, recursiveReadOnly: {type: string},
                                  subPath: {type: string}, subPathExpr: {type: string}}, type: object}, type: array}, workingDir: {
                              type: string}}, type: object}, type: array}, nodeName: {type: string}, nodeSelector: {additionalProperties: {
                          type: string}, type: object}, os: {properties: {name: {type: string}}, type: object}, overhead: {
                        additionalProperties: {x-kubernetes-int-or-string: true}, type: object}, preemptionPolicy: {type: string},
                      priority: {type: integer}, priorityClassName: {type: string}, readinessGates: {items: {properties: {
                            conditionType: {type: string}}, type: object}, type: array}, resourceClaims: {items: {properties: {
                            name: {type: string}, resourceClaimName: {type: string}, resourceClaimTemplateName: {type: string}},
                          type: object}, type: array}, resources: {properties: {claims: {items: {properties: {name: {type: string},
                                request: {type: string}}, type: object}, type: array}, limits: {additionalProperties: {x-kubernetes-int-or-string: true},
                            type: object}, requests: {additionalProperties: {x-kubernetes-int-or-string: true}, type: object}},
                        type: object}, restartPolicy: {type: string}, runtimeClassName: {type: string}, schedulerName: {type: string},
                      schedulingGates: {items: {properties: {name: {type: string}}, type: object}, type: array}, schedulingGroup: {
                        properties: {podGroupName: {type: string}}, type: object}, securityContext: {properties: {appArmorProfile: {
                            properties: {localhostProfile: {type: string}, type: {type: string}}, type: object}, fsGroup: {
                            type: integer}, fsGroupChangePolicy: {type: string}, runAsGroup: {type: integer}, runAsNonRoot: {
                            type: boolean}, runAsUser: {type: integer}, seLinuxChangePolicy: {type: string}, seLinuxOptions: {
                            properties: {level: {type: string}, role: {type: string}, type: {type: string}, user: {type: string}},
                            type: object}, seccompProfile: {properties: {localhostProfile: {type: string}, type: {type: string}},
                            type: object}, supplementalGroups: {items: {type: integer}, type: array}, supplementalGroupsPolicy: {
                            type: string}, sysctls: {items: {properties: {name: {type: string}, value: {type: string}}, type: object},
                            type: array}, windowsOptions: {properties: {gmsaCredentialSpec: {type: string}, gmsaCredentialSpecName: {
                                type: string}, hostProcess: {type: boolean}, runAsUserName: {type: string}}, type: object}},
                        type: object}, serviceAccount: {type: string}, serviceAccountName: {type: string}, setHostnameAsFQDN: {
                        type: boolean}, shareProcessNamespace: {type: boolean}, subdomain: {type: string}, terminationGracePeriodSeconds: {
                        type: integer}, tolerations: {items: {properties: {effect: {type: string}, key: {type: string}, operator: {
                              type: string}, tolerationSeconds: {type: integer}, value: {type: string}}, type: object}, type: array},
                      topologySpreadConstraints: {items: {properties: {labelSelector: {properties: {matchExpressions: {items: {
                                    properties: {key: {type: string}, operator: {type: string}, values: {items: {type: string},
                                        type: array}}, type: object}, type: array}, matchLabels: {additionalProperties: {
                                    type: string}, type: object}}, type: object}, matchLabelKeys: {items: {type: string},
                              type: array}, maxSkew: {type: integer}, minDomains: {type: integer}, nodeAffinityPolicy: {type: string},
                            nodeTaintsPolicy: {type: string}, topologyKey: {type: string}, whenUnsatisfiable: {type: string}},
                          type: object}, type: array}, volumes: {items: {properties: {awsElasticBlockStore: {properties: {
                                fsType: {type: string}, partition: {type: integer}, readOnly: {type: boolean}, volumeID: {
                                  type: string}}, type: object}, azureDisk: {properties: {cachingMode: {type: string}, diskName: {
                                  type: string}, diskURI: {type: string}, fsType: {type: string}, kind: {type: string}, readOnly: {
                                  type: boolean}}, type: object}, azureFile: {properties: {readOnly: {type: boolean}, secretName: {
                                  type: string}, shareName: {type: string}}, type: object}, cephfs: {properties: {monitors: {
                                  items: {type: string}, type: array}, path: {type: string}, readOnly: {type: boolean}, secretFile: {
                                  type: string}, secretRef: {properties: {name: {type: string}}, type: object}, user: {type: string}},
                              type: object}, cinder: {properties: {fsType: {type: string}, readOnly: {type: boolean}, secretRef: {
                                  properties: {name: {type: string}}, type: object}, volumeID: {type: string}}, type: object},
                            configMap: {properties: {defaultMode: {type: integer}, defaultUser: {type: integer}, items: {
                                  items: {properties: {key: {type: string}, mode: {type: integer}, path: {type: string}, user: {
                                        type: integer}}, type: object}, type: array}, name: {type: string}, optional: {type: boolean}},
                              type: object}, csi: {properties: {driver: {type: string}, fsType: {type: string}, nodePublishSecretRef: {
                                  properties: {name: {type: string}}, type: object}, readOnly: {type: boolean}, volumeAttributes: {
                                  additionalProperties: {type: string}, type: object}}, type: object}, downwardAPI: {properties: {
                                defaultMode: {type: integer}, defaultUser: {type: integer}, items: {items: {properties: {
                                      fieldRef: {properties: {apiVersion: {type: string}, fieldPath: {type: string}}, type: object},
                                      mode: {type: integer}, path: {type: string}, resourceFieldRef: {properties: {containerName: {
                                            type: string}, divisor: {x-kubernetes-int-or-string: true}, resource: {type: string}},
                                        type: object}, user: {type: integer}}, type: object}, type: array}}, type: object},
                            emptyDir: {properties: {medium: {type: string}, mode: {type: integer}, sizeLimit: {x-kubernetes-int-or-string: true}},
                              type: object}, ephemeral: {properties: {volumeClaimTemplate: {properties: {metadata: {properties: {
                                        annotations: {additionalProperties: {type: string}, type: object}, creationTimestamp: {
                                          format: date-time, type: string}, deletionGracePeriodSeconds: {type: integer}, deletionTimestamp: {
                                          format: date-time, type: string}, finalizers: {items: {type: string}, type: array},
                                        generateName: {type: string}, generation: {type: integer}, labels: {additionalProperties: {
                                            type: string}, type: object}, name: {type: string}, namespace: {type: string},
                                        ownerReferences: {items: {properties: {apiVersion: {type: string}, blockOwnerDeletion: {
                                                type: boolean}, controller: {type: boolean}, kind: {type: string}, name: {
                                                type: string}, uid: {type: string}}, type: object}, type: array}, resourceVersion: {
                                          type: string}, selfLink: {type: string}, uid: {type: string}}, type: object}, spec: {
                                      properties: {accessModes: {items: {type: string}, type: array}, dataSource: {properties: {
                                            apiGroup: {type: string}, kind: {type: string}, name: {type: string}}, type: object},
                                        dataSourceRef: {properties: {apiGroup: {type: string}, kind: {type: string}, name: {
                                              type: string}, namespace: {type: string}}, type: object}, resources: {properties: {
                                            limits: {additionalProperties: {x-kubernetes-int-or-string: true}, type: object},
                                            requests: {additionalProperties: {x-kubernetes-int-or-string: true}, type: object}},
                                          type: object}, selector: {properties: {matchExpressions: {items: {properties: {
                                                  key: {type: string}, operator: {type: string}, values: {items: {type: string},
                                                    type: array}}, type: object}, type: array}, matchLabels: {additionalProperties: {
                                                type: string}, type: object}}, type: object}, storageClassName: {type: string},
                                        volumeAttributesClassName: {type: string}, volumeMode: {type: string}, volumeName: {
                                          type: string}}, type: object}}, type: object}}, type: object}, fc: {properties: {
                                fsType: {type: string}, lun: {type: integer}, readOnly: {type: boolean}, targetWWNs: {items: {
                                    type: string}, type: array}, wwids: {items: {type: string}, type: array}}, type: object},
                            flexVolume: {properties: {driver: {type: string}, fsType: {type: string}, options: {additionalProperties: {
                                    type: string}, type: object}, readOnly: {type: boolean}, secretRef: {properties: {name: {
                                      type: string}}, type: object}}, type: object}, flocker: {properties: {datasetName: {
                                  type: string}, datasetUUID: {type: string}}, type: object}, gcePersistentDisk: {properties: {
                                fsType: {type: string}, partition: {type: integer}, pdName: {type: string}, readOnly: {type: boolean}},
                              type: object}, gitRepo: {properties: {directory: {type: string}, repository: {type: string},
                                revision: {type: string}}, type: object}, glusterfs: {properties: {endpoints: {type: string},
                                path: {type: string}, readOnly: {type: boolean}}, type: object}, hostPath: {properties: {
                                path: {type: string}, type: {type: string}}, type: object}, image: {properties: {pullPolicy: {
                                  type: string}, reference: {type: string}}, type: object}, iscsi: {properties: {chapAuthDiscovery: {
                                  type: boolean}, chapAuthSession: {type: boolean}, fsType: {type: string}, initiatorName: {
                                  type: string}, iqn: {type: string}, iscsiInterface: {type: string}, lun: {type: integer},
                                portals: {items: {type: string}, type: array}, readOnly: {type: boolean}, secretRef: {properties: {
                                    name: {type: string}}, type: object}, targetPortal: {type: string}}, type: object}, name: {
                              type: string}, nfs: {properties: {path: {type: string}, readOnly: {type: boolean}, server: {
                                  type: string}}, type: object}, persistentVolumeClaim: {properties: {claimName: {type: string},
                                readOnly: {type: boolean}}, type: object}, photonPersistentDisk: {properties: {fsType: {type: string},
                                pdID: {type: string}}, type: object}, portworxVolume: {properties: {fsType: {type: string},
                                readOnly: {type: boolean}, volumeID: {type: string}}, type: object}, projected: {properties: {
                                defaultMode: {type: integer}, defaultUser: {type: integer}, sources: {items: {properties: {
                                      clusterTrustBundle: {properties: {labelSelector: {properties: {matchExpressions: {items: {
                                                  properties: {key: {type: string}, operator: {type: string}, values: {items: {
                                                        type: string}, type: array}}, type: object}, type: array}, matchLabels: {
                                                additionalProperties: {type: string}, type: object}}, type: object}, name: {
                                            type: string}, optional: {type: boolean}, path: {type: string}, signerName: {
                                            type: string}, user: {type: integer}}, type: object}, configMap: {properties: {
                                          items: {items: {properties: {key: {type: string}, mode: {type: integer}, path: {
                                                  type: string}, user: {type: integer}}, type: object}, type: array}, name: {
                                            type: string}, optional: {type: boolean}}, type: object}, downwardAPI: {properties: {
                                          items: {items: {properties: {fieldRef: {properties: {apiVersion: {type: string},
                                                    fieldPath: {type: string}}, type: object}, mode: {type: integer}, path: {
                                                  type: string}, resourceFieldRef: {properties: {containerName: {type: string},
                                                    divisor: {x-kubernetes-int-or-string: true}, resource: {type: string}},
                                                  type: object}, user: {type: integer}}, type: object}, type: array}}, type: object},
                                      podCertificate: {properties: {certificateChainPath: {type: string}, credentialBundlePath: {
                                            type: string}, keyPath: {type: string}, keyType: {type: string}, maxExpirationSeconds: {
                                            type: integer}, signerName: {type: string}, user: {type: integer}, userAnnotations: {
                                            additionalProperties: {type: string}, type: object}}, type: object}, secret: {
                                        properties: {items: {items: {properties: {key: {type: string}, mode: {type: integer},
                                                path: {type: string}, user: {type: integer}}, type: object}, type: array},
                                          name: {type: string}, optional: {type: boolean}}, type: object}, serviceAccountToken: {
                                        properties: {audience: {type: string}, expirationSeconds: {type: integer}, path: {
                                            type: string}, user: {type: integer}}, type: object}}, type: object}, type: array}},
                              type: object}, quobyte: {properties: {group: {type: string}, readOnly: {type: boolean}, registry: {
                                  type: string}, tenant: {type: string}, user: {type: string}, volume: {type: string}}, type: object},
                            rbd: {properties: {fsType: {type: string}, image: {type: string}, keyring: {type: string}, monitors: {
                                  items: {type: string}, type: array}, pool: {type: string}, readOnly: {type: boolean}, secretRef: {
                                  properties: {name: {type: string}}, type: object}, user: {type: string}}, type: object},
                            scaleIO: {properties: {fsType: {type: string}, gateway: {type: string}, protectionDomain: {type: string},
                                readOnly: {type: boolean}, secretRef: {properties: {name: {type: string}}, type: object},
                                sslEnabled: {type: boolean}, storageMode: {type: string}, storagePool: {type: string}, system: {
                                  type: string}, volumeName: {type: string}}, type: object}, secret: {properties: {defaultMode: {
                                  type: integer}, defaultUser: {type: integer}, items: {items: {properties: {key: {type: string},
                                      mode: {type: integer}, path: {type: string}, user: {type: integer}}, type: object},
                                  type: array}, optional: {type: boolean}, secretName: {type: string}}, type: object}, storageos: {
                              properties: {fsType: {type: string}, readOnly: {type: boolean}, secretRef: {properties: {name: {
                                      type: string}}, type: object}, volumeName: {type: string}, volumeNamespace: {type: string}},
                              type: object}, vsphereVolume: {properties: {fsType: {type: string}, storagePolicyID: {type: string},
                                storagePolicyName: {type: string}, volumePath: {type: string}}, type: object}}, type: object},
                        type: array}}
                    type: object
                    nullable: true
                nullable: true
              updates:
                description: When pods may be restarted without a spec change, mainly after an operator upgrade.
                type: object
                properties:
                  approval:
                    description: With Manual, each update waits until the annotation kingbus.io/approved-update names it.
                      The condition Progressing shows the command.
                    type: string
                    enum:
                    - Automatic
                    - Manual
                    default: Automatic
                  windows:
                    description: 'Times at which an update may start, in UTC, such as 02:00-05:00, or Sat,Sun 22:00-04:00
                      (which ends on the next day). Default: any time.'
                    type: array
                    maxItems: 32
                    items:
                      type: string
                      pattern: ^((Mon|Tue|Wed|Thu|Fri|Sat|Sun)(,(Mon|Tue|Wed|Thu|Fri|Sat|Sun))* )?([01][0-9]|2[0-3]):[0-5][0-9]-([01][0-9]|2[0-3]):[0-5][0-9]$
                      maxLength: 40
                default:
                  approval: Automatic
                  windows: []
              operatorClass:
                description: 'The class of the operator that manages this cluster. Default: the operator that has no class.'
                type: string
                maxLength: 63
              paused:
                description: If true, the operator only reports status and changes nothing. The nodes keep running and electing
                  leaders.
                type: boolean
                default: false
            required:
            - source
            - storage
            x-kubernetes-validations:
            - rule: self.replicas in [1, 3, 5, 7]
              message: 'replicas must be 1, 3, 5 or 7: an even number tolerates no more failures than the odd number below
                it'
              fieldPath: .replicas
            - rule: '!has(self.source.failover.autoFill) || has(self.access.usersSecretRef)'
              message: 'source.failover.autoFill needs a user with which a filled server replicates: set access.usersSecretRef'
              fieldPath: .access
            - rule: '!has(self.source.serverId) || !has(self.access.serverId) || self.source.serverId != self.access.serverId'
              message: 'source.serverId and access.serverId must differ: the source sees the first, and replicas see the second'
              fieldPath: .access
            - rule: '!has(self.access.users) || self.access.users.all(u, !has(u.queryAs) || u.queryAs.passwordSecretRef.name
                != self.source.credentialsSecretRef.name && (!has(self.source.failover.adminSecretRef) || u.queryAs.passwordSecretRef.name
                != self.source.failover.adminSecretRef.name))'
              message: 'queryAs must not use the Secret of the replication account or of the failover admin account: create
                a separate account on the source, with its own Secret'
              fieldPath: .access
            - rule: '!has(self.bootstrap) || !has(self.bootstrap.archive) || has(self.archive)'
              message: 'bootstrap.archive needs spec.archive: copy that section from the lost cluster'
              fieldPath: .bootstrap
            - rule: '!has(self.podLabels) || self.podLabels.all(k, !k.startsWith(''kingbus.io/'') && !k.startsWith(''app.kubernetes.io/'')
                && !k.contains(''statefulset.kubernetes.io/''))'
              message: 'podLabels may not set labels of kingbus.io, app.kubernetes.io or statefulset.kubernetes.io, which
                select the cluster''s pods: use names of your own'
              fieldPath: .podLabels
            - rule: '!has(self.podAnnotations) || self.podAnnotations.all(k, !k.startsWith(''kingbus.io/''))'
              message: 'podAnnotations must not use the reserved prefix kingbus.io/: use names of your own'
              fieldPath: .podAnnotations
            - rule: '!has(self.serviceAccountAnnotations) || self.serviceAccountAnnotations.all(k, !k.startsWith(''kingbus.io/''))'
              message: 'serviceAccountAnnotations must not use the reserved prefix kingbus.io/: use names of your own'
              fieldPath: .serviceAccountAnnotations
          status:
            type: object
            properties:
              observedGeneration:
                description: The generation of the spec that this status describes.
                type: integer
                format: int64
              appliedGeneration:
                description: The last generation of the spec that the cluster's leader has put into effect.
                type: integer
                format: int64
              phase:
                description: Pending, Running, Progressing, Degraded or Paused.
                type: string
              verdict:
                description: A one-line health summary.
                type: string
              replicas:
                description: Number of pods.
                type: integer
                format: int64
              readyReplicas:
                description: Number of ready pods.
                type: integer
                format: int64
              ready:
                description: Ready pods out of the desired number, such as 3/3.
                type: string
              selector:
                description: Label selector of the pods, for the scale subresource.
                type: string
              leader:
                description: Name of the leader's pod.
                type: string
              term:
                description: The current Raft term.
                type: integer
                format: int64
              currentImage:
                description: The image that all pods run; during an upgrade the old one.
                type: string
              source:
                description: The connection to the source.
                type: object
                properties:
                  endpoint:
                    description: The address that the leader is connected or connecting to.
                    type: string
                  state:
                    description: Connected, Connecting, Stopped or Refused.
                    type: string
                  semiSync:
                    description: Whether transactions are acknowledged to the source.
                    type: boolean
                  lagSeconds:
                    description: Replication lag behind the source, in seconds.
                    type: number
                  failoverSeconds:
                    description: For how long writes would stop if the source crashed now, in seconds. It is an estimate,
                      and small changes are not shown.
                    type: number
                nullable: true
              servers:
                description: 'With failover: the database servers.'
                type: array
                maxItems: 32
                items:
                  type: object
                  properties:
                    server:
                      description: Its address.
                      type: string
                    role:
                      description: Source, Candidate, ReadReplica, or FormerSource until it replicates again.
                      type: string
                    state:
                      description: Up, Detached (it does not replicate), Down, Refused or Unknown.
                      type: string
                    lagSeconds:
                      description: How far a replica is behind the source, in seconds. Updated once a minute.
                      type: number
                    takesReads:
                      description: Whether the Service <name>-read leads to it.
                      type: boolean
                      default: false
                    problem:
                      description: Why it does not answer, or cannot be promoted.
                      type: string
                  required:
                  - server
                  - role
                  - state
              lastSourceChange:
                description: 'With failover: the last failover or switchover.'
                type: object
                properties:
                  type:
                    description: Failover or Switchover.
                    type: string
                  time:
                    description: When it happened.
                    type: string
                    format: date-time
                  former:
                    description: The address of the former source.
                    type: string
                  to:
                    description: The address of the new source.
                    type: string
                  reason:
                    description: 'For a failover: what was wrong with the former source.'
                    type: string
                  rejoined:
                    description: Whether the former source has become a replica since.
                    type: boolean
                    default: false
                required:
                - type
                - time
                - former
                - to
                nullable: true
              placement:
                description: Where the nodes and the servers run, and which losses the cluster survives.
                type: object
                properties:
                  survives:
                    description: 'The largest loss after which writes go on: Zone, Host, Process, Nothing or Unknown.'
                    type: string
                  members:
                    description: The nodes and the managed servers.
                    type: array
                    maxItems: 64
                    items:
                      type: object
                      properties:
                        name:
                          description: The node's pod, or the server's address.
                          type: string
                        host:
                          description: Its Kubernetes node, if that is known.
                          type: string
                        zone:
                          description: The zone of that Kubernetes node, if it is known.
                          type: string
                required:
                - survives
                nullable: true
              gtid:
                description: GTID sets.
                type: object
                properties:
                  executed:
                    description: Transactions that the cluster has received, including purged ones.
                    type: string
                  purged:
                    description: Transactions that the cluster has purged.
                    type: string
                  position:
                    description: The end of the log as FILE:POSITION, while the source has no GTIDs.
                    type: string
                nullable: true
              connectedReplicas:
                description: Number of replicas connected to the cluster.
                type: integer
                format: int64
              members:
                description: The members.
                type: array
                maxItems: 32
                items:
                  type: object
                  properties:
                    pod:
                      description: Name of the pod.
                      type: string
                    role:
                      description: leader, follower, candidate, learner or unknown.
                      type: string
                    ready:
                      description: Whether the pod is ready.
                      type: boolean
                      default: false
                    version:
                      description: The Kingbus version that the pod runs.
                      type: string
                    volume:
                      description: Name of its PersistentVolume.
                      type: string
                    problem:
                      description: Why the pod is not ready.
                      type: string
                    index:
                      description: Index of the last log entry known to be durable on this member.
                      type: integer
                      format: int64
                  required:
                  - pod
              clusterId:
                description: Id of the cluster that the volumes belong to. While it is set, no other cluster is bootstrapped.
                type: string
              certificateEnds:
                description: When the pods' certificate expires. It is renewed when a third of its lifetime is left.
                type: string
                format: date-time
              lastRecoverableTime:
                description: 'With an archive: the latest time that point-in-time recovery can reach. Updated once a minute.'
                type: string
                format: date-time
              lastBackup:
                description: The newest backup in the archive, whether archive.backups or a person took it.
                type: object
                properties:
                  id:
                    description: Its id, as `kingbus backup list` shows it.
                    type: string
                  time:
                    description: When it began.
                    type: string
                    format: date-time
                required:
                - time
                nullable: true
              rejoins:
                description: 'With source.failover.rejoin: the last attempt for each server.'
                type: array
                maxItems: 32
                items:
                  type: object
                  properties:
                    server:
                      description: Its address.
                      type: string
                    promotion:
                      description: The number of the promotion that replaced it.
                      type: integer
                      format: int64
                    state:
                      description: Waiting, Running, Failed (it is retried), Refused, Rejoined, Rewound or Left.
                      type: string
                    message:
                      description: The outcome, and after a refusal what to do.
                      type: string
                  required:
                  - server
                  - promotion
                  - state
              savedErrant:
                description: The newest saved errant transactions, until they are dismissed.
                type: array
                maxItems: 32
                items:
                  type: object
                  properties:
                    id:
                      description: The id for `kubectl kingbus source errant`.
                      type: string
                    server:
                      description: The address of the former source.
                      type: string
                    message:
                      description: How many there are, and where.
                      type: string
                  required:
                  - id
                  - server
                  - message
              conditions:
                description: Ready, QuorumHealthy, SourceConnected, Progressing, Degraded, SurvivesHostLoss, Healthy, Reconciling
                  and Stalled. With source.failover also Protected and SourceRoutable, with its autoFill also Filled, and
                  with an archive also Archived. With source.standby also Standby, and after the takeover LateCommits.
                type: array
                maxItems: 16
                x-kubernetes-list-map-keys:
                - type
                x-kubernetes-list-type: map
                items:
                  type: object
                  properties:
                    type:
                      description: Ready, QuorumHealthy, SourceConnected, Progressing, Degraded, Protected, SourceRoutable,
                        SurvivesHostLoss, Filled, Archived, Healthy, Reconciling or Stalled.
                      type: string
                      maxLength: 316
                    status:
                      description: True, False or Unknown.
                      type: string
                      enum:
                      - 'True'
                      - 'False'
                      - Unknown
                    observedGeneration:
                      description: The generation of the spec that this condition describes.
                      type: integer
                      format: int64
                    lastTransitionTime:
                      description: When the status last changed.
                      type: string
                      format: date-time
                    reason:
                      description: A machine-readable reason.
                      type: string
                      maxLength: 1024
                    message:
                      description: A human-readable explanation.
                      type: string
                      maxLength: 32768
                  required:
                  - type
                  - status
                  - lastTransitionTime
                  - reason
                  - message
            default:
              observedGeneration: -1
        x-kubernetes-validations:
        - rule: self.metadata.name.matches('^[a-z]([-a-z0-9]*[a-z0-9])?$') && size(self.metadata.name) <= 40
          message: 'metadata.name must be at most 40 lower-case letters, digits and ''-'', start with a letter and end with
            a letter or digit, because Services and pods are named after it: choose another name'
