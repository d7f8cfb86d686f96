  -- gtid_slave_pos must be set to the position of the backup
  SET NAMES utf8mb4;
  SET sql_mode = '', autocommit = 1, sql_log_bin = 0, group_concat_max_len = 65536, max_statement_time = 0;
  SET SESSION TRANSACTION READ WRITE;
  SET @problem = CASE
    WHEN @@server_id IN (1, 7)
      THEN CONCAT('This server has server_id ', @@server_id, ', the same as a source or Kingbus: set another')
    WHEN EXISTS (SELECT 1 FROM information_schema.PROCESSLIST WHERE COMMAND LIKE 'Binlog Dump%')
      THEN 'This server is a live source: a replica is reading its binlog. Use a new server'
    WHEN (SELECT COUNT(*) FROM information_schema.PROCESSLIST
        WHERE USER = 'system user' AND COMMAND IN ('Connect', 'Slave_IO', 'Slave_SQL')) > 0
      THEN 'This server is a live replica: use a new one. To repeat a restore, stop replication first'
    WHEN (SELECT MAX(VARIABLE_VALUE) FROM information_schema.GLOBAL_VARIABLES
        WHERE VARIABLE_NAME IN ('wsrep_on')) = 'ON'
      THEN 'This server is in a Galera cluster: use a new one'
    WHEN LEFT(CAST(@@GLOBAL.init_connect AS BINARY), 6) = 'SIGNAL'
      THEN 'This server is fenced, like a source or candidate: use a new one. On a copy, remove the SIGNAL from init_connect'
    WHEN @@event_scheduler = 'ON' AND EXISTS (SELECT 1 FROM information_schema.EVENTS WHERE STATUS = 'ENABLED')
      THEN 'This server runs the scheduled events of the backup: set event_scheduler=OFF, and reload it'
    WHEN (SELECT MAX(VARIABLE_VALUE) FROM information_schema.GLOBAL_VARIABLES
        WHERE VARIABLE_NAME IN ('replica_skip_errors', 'slave_skip_errors')) NOT IN ('OFF', '')
      THEN 'This server would hide lost changes: restart it without replica_skip_errors or slave_skip_errors'
    WHEN (SELECT MAX(VARIABLE_VALUE) FROM information_schema.GLOBAL_VARIABLES
        WHERE VARIABLE_NAME IN ('secure_timestamp')) = 'YES'
      THEN 'This server ignores the times of replayed statements: restart it without secure_timestamp'
    WHEN @@lower_case_table_names = 0
      THEN 'This server treats the case of names differently: initialize one with lower_case_table_names=1'
    WHEN (SELECT MAX(VARIABLE_VALUE) FROM information_schema.GLOBAL_VARIABLES
        WHERE VARIABLE_NAME IN ('partial_revokes')) = 'OFF'
      THEN 'This server would ignore partial revokes: run SET PERSIST partial_revokes = ON'
    WHEN 3600 NOT IN (TIMESTAMPDIFF(SECOND, CONVERT_TZ(NOW(), 'SYSTEM', '+00:00'), NOW()),
        TIMESTAMPDIFF(SECOND, CONVERT_TZ(FROM_UNIXTIME(1790000180), 'SYSTEM', '+00:00'), FROM_UNIXTIME(1790000180)))
      THEN 'This server has another time zone: restart it with CET in TZ'
    WHEN LENGTH(REGEXP_REPLACE(@@gtid_slave_pos, '[^-]', '')) / 2 > 0
        + IFNULL(CAST(NULLIF(REGEXP_SUBSTR(@@gtid_slave_pos, '(?<=^0-1-|,0-1-)[0-9]+'), '') AS UNSIGNED) <= 1, 0)
        + IFNULL(CAST(NULLIF(REGEXP_SUBSTR(@@gtid_slave_pos, '(?<=^1-1-|,1-1-)[0-9]+'), '') AS UNSIGNED) <= 3, 0)
      THEN 'This server has transactions past the end of the restore: use an older backup'
    WHEN NOT FIND_IN_SET(REGEXP_SUBSTR(@@gtid_slave_pos, '(?<![^,])0-[^,]+'), @@gtid_binlog_pos)
        AND GREATEST(0, IFNULL(CAST(NULLIF(REGEXP_SUBSTR(@@gtid_binlog_state, '(?<=^0-1-|,0-1-)[0-9]+'), '') AS UNSIGNED), 0))
        > CAST(CONCAT('0', SUBSTRING_INDEX(REGEXP_SUBSTR(@@gtid_slave_pos, '(?<![^,])0-[^,]+'), '-', -1)) AS UNSIGNED)
      THEN 'This server has logged more than gtid_slave_pos says: on a copy of a source, set it to gtid_binlog_pos'
    WHEN NOT FIND_IN_SET(REGEXP_SUBSTR(@@gtid_slave_pos, '(?<![^,])1-[^,]+'), @@gtid_binlog_pos)
        AND GREATEST(0, IFNULL(CAST(NULLIF(REGEXP_SUBSTR(@@gtid_binlog_state, '(?<=^1-1-|,1-1-)[0-9]+'), '') AS UNSIGNED), 0))
        > CAST(CONCAT('0', SUBSTRING_INDEX(REGEXP_SUBSTR(@@gtid_slave_pos, '(?<![^,])1-[^,]+'), '-', -1)) AS UNSIGNED)
      THEN 'This server has logged more than gtid_slave_pos says: on a copy of a source, set it to gtid_binlog_pos' END;
  DELIMITER //
  IF @problem IS NOT NULL THEN SIGNAL SQLSTATE '45000' SET MESSAGE_TEXT = @problem; END IF//
  IF @@gtid_slave_pos NOT REGEXP '(^|,)0-' THEN
    IF LENGTH(REGEXP_REPLACE(@@gtid_slave_pos, '[^-]', '')) / 2 > 0
        + IFNULL(CAST(NULLIF(REGEXP_SUBSTR(@@gtid_slave_pos, '(?<=^0-1-|,0-1-)[0-9]+'), '') AS UNSIGNED) <= 1, 0)
        + IFNULL(CAST(NULLIF(REGEXP_SUBSTR(@@gtid_slave_pos, '(?<=^1-1-|,1-1-)[0-9]+'), '') AS UNSIGNED) <= 2, 0) THEN
      SET GLOBAL gtid_slave_pos = CONCAT(@@gtid_slave_pos, ',0-1-1');
    ELSEIF FIND_IN_SET('1-1-2', @@gtid_slave_pos) THEN
      SIGNAL SQLSTATE '45000' SET MESSAGE_TEXT = 'If the backup has the deleted domain, add 0-1-1 to gtid_slave_pos';
    END IF;
  END IF//
  IF @@gtid_slave_pos NOT REGEXP '(^|,)0-' AND LENGTH(REGEXP_REPLACE(@@gtid_slave_pos, '[^-]', '')) / 2 > 0
        + IFNULL(CAST(NULLIF(REGEXP_SUBSTR(@@gtid_slave_pos, '(?<=^0-1-|,0-1-)[0-9]+'), '') AS UNSIGNED) <= 1, 0) THEN
    SIGNAL SQLSTATE '45000' SET MESSAGE_TEXT = 'The backup position lacks the older domain 0: add its GTID to gtid_slave_pos';
  END IF//
  IF @@gtid_slave_pos NOT REGEXP '(^|,)1-' AND LENGTH(REGEXP_REPLACE(@@gtid_slave_pos, '[^-]', '')) / 2 > 0
        + IFNULL(CAST(NULLIF(REGEXP_SUBSTR(@@gtid_slave_pos, '(?<=^0-1-|,0-1-)[0-9]+'), '') AS UNSIGNED) <= 1, 0)
        + IFNULL(CAST(NULLIF(REGEXP_SUBSTR(@@gtid_slave_pos, '(?<=^1-1-|,1-1-)[0-9]+'), '') AS UNSIGNED) <= 2, 0) THEN
    SIGNAL SQLSTATE '45000' SET MESSAGE_TEXT = 'The backup position lacks the older domain 1: add its GTID to gtid_slave_pos';
  END IF//
  DELIMITER ;
  FLUSH LOCAL PRIVILEGES;
  RESET SLAVE ALL;
  CHANGE MASTER TO MASTER_HOST='kingbus.example', MASTER_PORT=3307, MASTER_USER='restore',
    MASTER_PASSWORD='it''s a \\', MASTER_USE_GTID=slave_pos, MASTER_SSL=1, MASTER_SSL_VERIFY_SERVER_CERT=0,
    MASTER_CONNECT_RETRY=1, IGNORE_SERVER_IDS=(), DO_DOMAIN_IDS=(), IGNORE_DOMAIN_IDS=();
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
    "max_sp_recursion_depth":"5", "cte_max_recursion_depth":"50", "replicate_do_db":"''''",
    "slavete_do_db":"''''", "replicate_ignore_db":"''''", "slavete_ignore_db":"''''",
    "replicate_do_table":"''''", "slavete_do_table":"''''", "replicate_ignore_table":"''''",
    "slavete_ignore_table":"''''", "replicate_wild_do_table":"''''",
    "slavete_wild_do_table":"''''", "replicate_wild_ignore_table":"''''",
    "slavete_wild_ignore_table":"''''", "replicate_rewrite_db":"''''",
    "slavete_rewrite_db":"''''"}';
  SELECT CONCAT_WS(', ', 'SET @changed = 1',
      GROUP_CONCAT('@old_', name, ' = @@GLOBAL.', name, ', GLOBAL ', name, ' = ', new)),
    CONCAT_WS(', ', 'SET @changed = 0', GROUP_CONCAT('GLOBAL ', name, ' = @old_', name)) INTO @change, @undo
    FROM (SELECT VARIABLE_NAME AS name, IFNULL(VARIABLE_VALUE, '') AS old,
      JSON_UNQUOTE(JSON_EXTRACT(@wanted, CONCAT('$."', LOWER(VARIABLE_NAME), '"'))) AS new FROM information_schema.GLOBAL_VARIABLES) AS settings
    WHERE new NOT IN (old, QUOTE(old));
  PREPARE change_settings FROM @change;
  EXECUTE change_settings;
  START SLAVE;
  SET @retries = 0;
  DELIMITER //
  REPEAT
    DO SLEEP(1);
    SELECT IF(VARIABLE_VALUE = 'ON', 0, @retries + 1) INTO @retries
      FROM information_schema.GLOBAL_STATUS WHERE VARIABLE_NAME = 'Slave_running';
  UNTIL FIND_IN_SET('0-1-1', @@gtid_slave_pos) AND FIND_IN_SET('1-1-3', @@gtid_slave_pos) OR @retries > 60
    OR (SELECT COUNT(*) FROM information_schema.PROCESSLIST
        WHERE USER = 'system user' AND COMMAND IN ('Connect', 'Slave_IO', 'Slave_SQL')) < 2
  END REPEAT//
  DELIMITER ;
  STOP SLAVE;
  PREPARE change_settings FROM @undo;
  EXECUTE change_settings;
  DELIMITER //
  IF NOT (FIND_IN_SET('0-1-1', @@gtid_slave_pos) AND FIND_IN_SET('1-1-3', @@gtid_slave_pos)) THEN
    SHOW SLAVE STATUS;
    SIGNAL SQLSTATE '45000' SET MESSAGE_TEXT = 'This server is not at the restore target: see SHOW REPLICA STATUS';
  END IF//
  DELIMITER ;
  RESET SLAVE ALL;
  SELECT CONCAT(EVENT_SCHEMA, '.', EVENT_NAME) AS 'Disabled by the replay: ALTER EVENT ... ENABLE those that should run'
    FROM information_schema.EVENTS WHERE STATUS LIKE '%SIDE_DISABLED';
  SELECT @@gtid_slave_pos AS 'Restored up to';
  SET sql_log_bin = 1;
