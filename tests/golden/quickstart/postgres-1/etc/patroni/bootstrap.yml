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
        password_encryption: "scram-sha-256"
        tcp_keepalives_count: "3"
        tcp_keepalives_idle: "5"
        tcp_keepalives_interval: "1"
        tcp_user_timeout: "0"
        wal_receiver_timeout: "3s"
        wal_retrieve_retry_interval: "1s"
        wal_sender_timeout: "5s"
  initdb:
    - encoding: "UTF8"
    - locale: "C"
    - lc-ctype: "C.UTF-8"
    - auth-local: "scram-sha-256"
    - auth-host: "scram-sha-256"
    - "data-checksums"
    - "no-sync"
