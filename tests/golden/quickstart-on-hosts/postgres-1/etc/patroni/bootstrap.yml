# Written once by pgstead. Patroni reads this only while it makes a new cluster; later
# changes go through its API.
bootstrap:
  dcs:
    ttl: 20
    loop_wait: 1
    retry_timeout: 8
    primary_start_timeout: 0
    primary_stop_timeout: 0
    failsafe_mode: true
    synchronous_mode: "quorum"
    check_timeline: true
    synchronous_mode_strict: true
    synchronous_node_count: 1
    maximum_lag_on_failover: 1125899906842624
    postgresql:
      use_pg_rewind: true
      use_slots: true
      parameters:
        archive_mode: "always"
        archive_timeout: "60s"
        autovacuum_analyze_scale_factor: "0.05"
        autovacuum_max_workers: "3"
        autovacuum_vacuum_cost_limit: "500"
        autovacuum_vacuum_scale_factor: "0.05"
        autovacuum_work_mem: "21MB"
        checkpoint_completion_target: "0.9"
        checkpoint_timeout: "15min"
        effective_cache_size: "384MB"
        effective_io_concurrency: "64"
        jit: "off"
        log_autovacuum_min_duration: "1min"
        log_line_prefix: "%m [%p] %q%u@%d "
        log_lock_waits: "on"
        log_min_duration_statement: "1s"
        log_parameter_max_length: "0"
        log_temp_files: "64MB"
        maintenance_work_mem: "64MB"
        max_parallel_maintenance_workers: "1"
        max_parallel_workers: "2"
        max_parallel_workers_per_gather: "1"
        max_slot_wal_keep_size: "10GB"
        max_wal_size: "1GB"
        max_worker_processes: "8"
        min_wal_size: "128MB"
        password_encryption: "scram-sha-256"
        pg_stat_statements.track_utility: "off"
        random_page_cost: "1.1"
        shared_buffers: "128MB"
        shared_preload_libraries: "pg_stat_statements"
        superuser_reserved_connections: "14"
        tcp_keepalives_count: "3"
        tcp_keepalives_idle: "5"
        tcp_keepalives_interval: "1"
        tcp_user_timeout: "0"
        temp_file_limit: "10GB"
        track_io_timing: "on"
        wal_compression: "lz4"
        wal_receiver_timeout: "3s"
        wal_retrieve_retry_interval: "1s"
        wal_sender_timeout: "5s"
        work_mem: "4MB"
  initdb:
    - encoding: "UTF8"
    - locale: "C"
    - lc-ctype: "C.UTF-8"
    - auth-local: "scram-sha-256"
    - auth-host: "scram-sha-256"
    - "data-checksums"
    - "no-sync"
