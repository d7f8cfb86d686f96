  SET NAMES utf8mb4;
  SET sql_mode = '', autocommit = 1, sql_log_bin = 0, group_concat_max_len = 65536, max_execution_time = 0;
  SET SESSION TRANSACTION READ WRITE;
  SET @end = '3091a0af-e696-11f1-9062-02fc00000001:1-4';
  SET @allowed = CONCAT_WS(',', @end, '', @besides, CONCAT(@@server_uuid, ':1-9223372036854775806'));
  SET completion_type = CASE
    WHEN FIND_IN_SET(@@server_uuid, '3091a0af-e696-11f1-9062-02fc00000001')
      THEN CONCAT('This server has server_uuid ', @@server_uuid, ', the same as a source: delete auto.cnf')
    WHEN @@server_id IN (1, 7)
      THEN CONCAT('This server has server_id ', @@server_id, ', the same as a source or Kingbus: set another')
    WHEN EXISTS (SELECT 1 FROM information_schema.PROCESSLIST WHERE COMMAND LIKE 'Binlog Dump%')
      THEN 'This server is a live source: a replica is reading its binlog. Use a new server'
    WHEN (SELECT COUNT(*) FROM information_schema.PROCESSLIST WHERE USER = 'system user') > 0
      THEN 'This server is a live replica: use a new one. To repeat a restore, stop replication first'
    WHEN @@offline_mode = 1
      THEN 'This server is fenced, like a source or candidate: use a new one. On a copy, clear offline_mode'
    WHEN @@event_scheduler = 'ON' AND EXISTS (SELECT 1 FROM information_schema.EVENTS WHERE STATUS = 'ENABLED')
      THEN 'This server runs the scheduled events of the backup: set event_scheduler=OFF, and reload it'
    WHEN (SELECT MAX(VARIABLE_VALUE) FROM performance_schema.global_variables
        WHERE VARIABLE_NAME IN ('replica_skip_errors', 'slave_skip_errors')) NOT IN ('OFF', '')
      THEN 'This server would hide lost changes: restart it without replica_skip_errors or slave_skip_errors'
    WHEN @@gtid_mode <> 'ON'
      THEN 'This server cannot replicate by GTID: set gtid_mode=ON'
    WHEN @@lower_case_table_names = 0
      THEN 'This server treats the case of names differently: initialize one with lower_case_table_names=1'
    WHEN (SELECT MAX(VARIABLE_VALUE) FROM performance_schema.global_variables
        WHERE VARIABLE_NAME IN ('partial_revokes')) = 'OFF'
      THEN 'This server would ignore partial revokes: run SET PERSIST partial_revokes = ON'
    WHEN 3600 NOT IN (TIMESTAMPDIFF(SECOND, CONVERT_TZ(NOW(), 'SYSTEM', '+00:00'), NOW()),
        TIMESTAMPDIFF(SECOND, CONVERT_TZ(FROM_UNIXTIME(1790000240), 'SYSTEM', '+00:00'), FROM_UNIXTIME(1790000240)))
      THEN 'This server has another time zone: restart it with CET in TZ'
    WHEN NOT GTID_SUBSET(@@GLOBAL.gtid_executed, @allowed)
      THEN CONCAT('This server has transactions past the end of the restore: use an older backup. ', GTID_SUBTRACT(@@GLOBAL.gtid_executed, @allowed))
    ELSE @@completion_type END;
  FLUSH LOCAL PRIVILEGES;
  RESET SLAVE ALL;
  CHANGE MASTER TO MASTER_HOST='kingbus.example', MASTER_PORT=3307, MASTER_USER='restore',
    MASTER_PASSWORD='it''s a \\', MASTER_AUTO_POSITION=1, MASTER_SSL=1,
    MASTER_CONNECT_RETRY=1, MASTER_RETRY_COUNT=60;
  SET @tls = CONCAT('CHANGE MASTER TO MASTER_SSL=', @@tls_version REGEXP 'TLSv1.[23]');
  PREPARE choose_tls FROM @tls;
  EXECUTE choose_tls;
  -- MySQL 5.7 has no filters for one channel: there they stay lifted until the server restarts
  CHANGE REPLICATION FILTER REPLICATE_DO_DB=(), REPLICATE_IGNORE_DB=(), REPLICATE_DO_TABLE=(),
    REPLICATE_IGNORE_TABLE=(), REPLICATE_WILD_DO_TABLE=(), REPLICATE_WILD_IGNORE_TABLE=(),
    REPLICATE_REWRITE_DB=() /*!80000 FOR CHANNEL '' */;
  SET @wanted = '{"super_read_only":"''OFF''", "transaction_read_only":"''OFF''",
    "tx_read_only":"''OFF''", "rpl_semi_sync_source_enabled":"''OFF''",
    "rpl_semi_sync_master_enabled":"''OFF''", "rpl_semi_sync_replica_enabled":"''OFF''",
    "rpl_semi_sync_slave_enabled":"''OFF''", "gtid_strict_mode":"''OFF''",
    "max_allowed_packet":"1073741824", "replica_max_allowed_packet":"1073741824",
    "slave_max_allowed_packet":"1073741824", "replica_max_statement_time":"0.000000",
    "slave_max_statement_time":"0.000000", "lock_wait_timeout":"60",
    "log_bin_trust_function_creators":"''ON''", "sql_require_primary_key":"''OFF''",
    "innodb_force_primary_key":"''OFF''", "restrict_fk_on_non_standard_key":"''OFF''",
    "innodb_strict_mode":"''OFF''", "sql_safe_updates":"''OFF''",
    "strict_password_validation":"''OFF''", "replica_exec_mode":"''STRICT''",
    "slave_exec_mode":"''STRICT''", "replica_ddl_exec_mode":"''STRICT''",
    "slave_ddl_exec_mode":"''STRICT''", "replica_type_conversions":"''''",
    "slave_type_conversions":"''''", "replica_run_triggers_for_rbr":"''NO''",
    "slave_run_triggers_for_rbr":"''NO''", "sql_replica_skip_counter":"0",
    "sql_slave_skip_counter":"0", "init_replica":"''''", "init_slave":"''''",
    "replicate_events_marked_for_skip":"''REPLICATE''",
    "slavete_events_marked_for_skip":"''REPLICATE''", "gtid_ignore_duplicates":"''OFF''",
    "sql_generate_invisible_primary_key":"''OFF''", "enforce_storage_engine":"NULL",
    "default_storage_engine":"''MyISAM''", "default_tmp_storage_engine":"''InnoDB''",
    "innodb_default_row_format":"''compact''", "old_mode":"''''",
    "explicit_defaults_for_timestamp":"''OFF''", "automatic_sp_privileges":"''ON''",
    "system_versioning_alter_history":"''KEEP''", "div_precision_increment":"6",
    "group_concat_max_len":"4096", "default_week_format":"3",
    "block_encryption_mode":"''aes-256-cbc''", "max_sort_length":"2048",
    "max_sp_recursion_depth":"5", "cte_max_recursion_depth":"50"}';
  SELECT CONCAT_WS(', ', 'SET @changed = 1',
      GROUP_CONCAT('@old_', name, ' = @@GLOBAL.', name, ', GLOBAL ', name, ' = ', new)),
    CONCAT_WS(', ', 'SET @changed = 0', GROUP_CONCAT('GLOBAL ', name, ' = @old_', name)) INTO @change, @undo
    FROM (SELECT VARIABLE_NAME AS name, IFNULL(VARIABLE_VALUE, '') AS old,
      JSON_UNQUOTE(JSON_EXTRACT(@wanted, CONCAT('$."', LOWER(VARIABLE_NAME), '"'))) AS new FROM performance_schema.global_variables) AS settings
    WHERE new NOT IN (old, QUOTE(old));
  PREPARE change_settings FROM @change;
  EXECUTE change_settings;
  DROP PROCEDURE IF EXISTS mysql.kingbus_restore;
  DELIMITER //
  CREATE PROCEDURE mysql.kingbus_restore() SQL SECURITY INVOKER
    REPEAT SET @waiting = WAIT_FOR_EXECUTED_GTID_SET(@end, 1);
    UNTIL NOT @waiting OR NOT IF(@@performance_schema, (SELECT COUNT(*) FROM performance_schema.replication_connection_status AS receiver
        JOIN performance_schema.replication_applier_status AS applier USING (CHANNEL_NAME)
        WHERE CHANNEL_NAME = '' AND 'OFF' NOT IN (receiver.SERVICE_STATE, applier.SERVICE_STATE)),
      (SELECT COUNT(*) FROM information_schema.PROCESSLIST WHERE COMMAND = 'Connect' AND USER <> 'unauthenticated user')
        >= 2 + @@slave_parallel_workers)
    END REPEAT//
  DELIMITER ;
  START SLAVE /*!80000 FOR CHANNEL '' */;
  CALL mysql.kingbus_restore();
  STOP SLAVE;
  DROP PROCEDURE mysql.kingbus_restore;
  PREPARE change_settings FROM @undo;
  EXECUTE change_settings;
  SET @done = GTID_SUBSET(@end, @@GLOBAL.gtid_executed) AND GTID_SUBSET(@@GLOBAL.gtid_executed, @allowed);
  SELECT LAST_ERROR_MESSAGE AS 'Replication error' FROM (
    SELECT LAST_ERROR_MESSAGE FROM performance_schema.replication_connection_status
    UNION SELECT LAST_ERROR_MESSAGE FROM performance_schema.replication_applier_status_by_coordinator
    UNION SELECT LAST_ERROR_MESSAGE FROM performance_schema.replication_applier_status_by_worker
  ) AS threads WHERE LAST_ERROR_MESSAGE <> '' AND NOT @done;
  SET completion_type = IF(@done, @@completion_type,
    'This server is not at the restore target: see SHOW SLAVE STATUS');
  RESET SLAVE ALL;
  SELECT CONCAT(EVENT_SCHEMA, '.', EVENT_NAME) AS 'Disabled by the replay: ALTER EVENT ... ENABLE those that should run'
    FROM information_schema.EVENTS WHERE STATUS LIKE '%SIDE_DISABLED';
  SELECT REPLACE(@@GLOBAL.gtid_executed, CHAR(10 USING ascii), '') AS 'Restored up to';
  SET sql_log_bin = 1;
