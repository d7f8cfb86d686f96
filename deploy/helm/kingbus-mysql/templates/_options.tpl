{{/* The servers' option file. The StatefulSet's arguments override it for GTIDs, the certificate and the clone plugin. */}}
{{- define "mysql.myCnf" -}}
{{- $text := .Values.myCnf | default "" | trimPrefix "\ufeff" | replace "\r\n" "\n" | trim -}}
{{- $options := include "mysql.checkedOptions" $text | fromYaml -}}
[mysqld]
# A replica with the default of 4 falls behind a busy source, and a failover has to wait for it.
replica_parallel_workers = 32
# Without this, a restarted replica can skip cascades: docs/reference/prepare.md#cascades-after-a-restart
init_replica = "DO IF(EXISTS (SELECT 1 FROM information_schema.REFERENTIAL_CONSTRAINTS WHERE DELETE_RULE IN ('CASCADE', 'SET NULL') OR UPDATE_RULE IN ('CASCADE', 'SET NULL')) AND EXISTS (SELECT 1 FROM information_schema.USER_PRIVILEGES WHERE PRIVILEGE_TYPE = 'PROCESS'), (SELECT COUNT(*) FROM information_schema.INNODB_TABLES), 0)"
mysqlx = OFF
# Accounts from MySQL 8.0 or a provider often use this plugin, and replicating one would stop an applier without it.
loose_mysql_native_password = ON
# Only whole files can be purged, and two of them may exceed the size that a server keeps.
max_binlog_size = {{ div (include "mysql.mebibytes" .Values.storage.size) 40 | min 256 | max 1 }}M
{{- if not (or (hasKey $options "innodb_buffer_pool_size") (eq (get $options "innodb_dedicated_server") "on")) }}
{{ include "mysql.bufferPool" (.Values.resources | default dict) }}
{{- end }}

{{ $text }}
{{- end -}}

{{/* The options of a buffer pool that takes three quarters of the pod's memory, less 512 MiB. The argument: resources. */}}
{{- define "mysql.bufferPool" -}}
{{- $memory := get (.requests | default dict) "memory" | default (get (.limits | default dict) "memory") | default "2Gi" -}}
{{- $size := sub (div (mul (include "mysql.mebibytes" $memory) 3) 4) 512 -}}
{{- /* MySQL rounds up to 128 MiB for each instance, and by default their number grows with the host's processors. */ -}}
{{- $instances := div $size 2048 | min 16 | max 1 -}}
{{- $step := mul $instances 128 -}}
innodb_buffer_pool_size = {{ mul (div $size $step) $step | max 64 }}M
innodb_buffer_pool_instances = {{ $instances }}
{{- if lt $size 256 }}
# With its defaults, an idle server takes nearly 500 MiB.
innodb_log_buffer_size = 16M
performance_schema_digests_size = 1000
performance_schema_events_statements_history_long_size = 100
{{- end }}
{{- end -}}

{{/* A Kubernetes quantity in whole MiB. */}}
{{- define "mysql.mebibytes" -}}
{{- $factors := dict "" 1 "n" 1e-9 "u" 1e-6 "m" 1e-3 "k" 1e3 "M" 1e6 "G" 1e9 "T" 1e12 "P" 1e15 "E" 1e18 "Ki" 0x1p10 "Mi" 0x1p20 "Gi" 0x1p30 "Ti" 0x1p40 "Pi" 0x1p50 "Ei" 0x1p60 -}}
{{- $suffix := regexFind "[A-Za-z]*$" (toString .) -}}
{{- $number := toString . | trimSuffix $suffix | float64 -}}
{{- if not (and (hasKey $factors $suffix) (gt $number 0.0)) -}}
{{- fail (printf "resources: the memory %q is not a quantity such as 2Gi" (toString .)) -}}
{{- end -}}
{{ divf (mulf $number (get $factors $suffix)) 0x1p20 | floor | int64 }}
{{- end -}}

{{/*
The values that myCnf may give to the settings that Kingbus, the probes or the preStop hook depend on. Each is a regular
expression for a value of mysql.checkedOptions, and null allows none.
*/}}
{{- define "mysql.requiredOptions" -}}
server:
  log_replica_updates: "on"
  log_slave_updates: "on"
  binlog_do_db: null
  binlog_ignore_db: null
  innodb_flush_log_at_trx_commit: "1"
  persisted_globals_load: "on"
  skip_replica_start: "off"
  skip_slave_start: "off"
  replicate_do_db: null
  replicate_do_table: null
  replicate_ignore_db: null
  replicate_ignore_table: null
  replicate_rewrite_db: null
  replicate_wild_do_table: null
  replicate_wild_ignore_table: null
  replicate_same_server_id: "off"
  replica_skip_errors: "off|"
  slave_skip_errors: "off|"
  replica_exec_mode: strict
  slave_exec_mode: strict
  replica_type_conversions: &lossless "((all_non_lossy|all_signed|all_unsigned),?)*"
  slave_type_conversions: *lossless
  sql_replica_skip_counter: "0"
  sql_slave_skip_counter: "0"
  innodb_read_only: "off"
  transaction_read_only: "off"
  skip_grant_tables: "off"
  skip_networking: "off"
  clone: &loaded "on|force|force_plus_permanent"
  rpl_semi_sync_source: *loaded
  tls_version: ".+"
  bind_address: '\*|0\.0\.0\.0|::'
  port: "3306"
  socket: &socket (/var)?/run/mysqld/mysqld\.sock
  datadir: /var/lib/mysql/?
client:
  host: localhost
  protocol: socket
  socket: *socket
  password: null
{{- end -}}

{{/*
The server's options in the text of myCnf, as JSON. Names have underscores and no prefix, values are in lower case, and a
switch is "on" or "off". It fails if a line would be lost, or would override one of mysql.requiredOptions.
*/}}
{{- define "mysql.checkedOptions" -}}
{{- $required := include "mysql.requiredOptions" . | fromYaml }}
{{- $readers := dict "mysqld" "server" "server" "server" "client" "client" "mysql" "client" "mysqladmin" "client" }}
{{- $quoted := `"(\\.|[^"\\])*"|'(\\.|[^'\\])*'` }}
{{- $joined := "myCnf: the line %q holds several settings. Write `myCnf: |` with one on each line, and quote a value that has spaces" }}
{{- $reader := "server" }}
{{- $options := dict }}
{{- /* If YAML has joined the lines, the first comment hides all settings after it. */}}
{{- $mayBeJoined := or (not (contains "\n" .)) (not (regexMatch `(?m)^\s*[^#;\s]` .)) }}
{{- range splitList "\n" . }}
  {{- $whole := trim . }}
  {{- $line := ternary "" (regexFind (printf `^(%s|[^#])*` $quoted) $whole) (hasPrefix ";" $whole) | trim }}
  {{- if and $mayBeJoined (regexMatch `[^#;\s]\s+\w+[-_][-\w]+\s*=` (trimPrefix $line $whole)) }}
    {{- fail (printf $joined $whole) }}
  {{- else if hasPrefix "!" $line }}
    {{- fail (printf "myCnf: the chart cannot check the settings that %q would read. Put them into myCnf" $line) }}
  {{- else if hasPrefix "[" $line }}
    {{- if regexMatch `\].` $line }}{{ fail (printf $joined $whole) }}{{ end }}
    {{- $reader = get $readers (regexReplaceAll `[][\s]|-[0-9.]+` (lower $line) "") }}
  {{- else if $line }}
    {{- $parts := splitn "=" 2 (lower $line) }}
    {{- $name := regexReplaceAll "^(loose_)+" (trim $parts._0 | replace "-" "_") "" }}
    {{- $value := $parts._1 | default "" | trim }}

    {{- $words := regexReplaceAll `\s*[,=]\s*` (regexReplaceAll $quoted $value "x") "," }}
    {{- $isJoined := regexMatch `\s` $words }}
    {{- if and (regexMatch `^(init_(connect|replica|slave)|ft_boolean_syntax)$` $name) (not (regexMatch `^["']` $value)) }}
      {{- $rest := regexReplaceAll `(\b(set|session|local|global|where|and|or)|,)\s+\w+\s*=` (regexReplaceAll $quoted $value "x") "" }}
      {{- $isJoined = regexMatch `\s\w+[-_][-\w]+\s*=|\sskip[-_]` $rest }}
    {{- end }}
    {{- if or $isJoined (regexMatch `\s` $name) }}{{ fail (printf $joined $whole) }}{{ end }}

    {{- $rules := get $required $reader | default dict }}
    {{- $value = ternary (trimAll `"'` $value) "on" (contains "=" $line) }}
    {{- $prefix := ternary "" (regexFind "^((skip|disable|enable|loose)_)+" $name) (hasKey $rules $name) }}
    {{- if hasKey $rules (printf "skip_%s" (trimPrefix $prefix $name)) }}{{ $prefix = trimSuffix "skip_" $prefix }}{{ end }}
    {{- $name = trimPrefix $prefix $name }}
    {{- $isNegated := regexMatch "skip|disable" $prefix }}
    {{- $switch := get (dict "1" "on" "true" "on" "0" "off" "false" "off") $value | default $value }}
    {{- if $isNegated }}{{ $value = ternary "on" "off" (eq $switch "off") }}{{ $switch = $value }}{{ end }}

    {{- /* The value of log_bin is a file's name, so only a prefix turns it off. */}}
    {{- $isRefused := and (eq $reader "server") (eq $name "log_bin") $isNegated }}
    {{- if hasKey $rules $name }}
      {{- $pattern := printf "^(%s)$" (get $rules $name) }}
      {{- $isRefused = not (and (get $rules $name) (or (regexMatch $pattern $value) (regexMatch $pattern $switch))) }}
    {{- end }}
    {{- if $isRefused }}
      {{- fail (printf "myCnf: the line with %s changes %s, which Kingbus depends on. Remove that line" (trim $parts._0) $name) }}
    {{- end }}
    {{- if eq $reader "server" }}{{ $_ := set $options $name $switch }}{{ end }}
  {{- end }}
{{- end }}
{{- toJson $options }}
{{- end -}}
