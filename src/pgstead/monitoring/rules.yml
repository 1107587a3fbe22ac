# Alert rules for Prometheus; `pgstead metrics --rules` prints them. They hold for all stacks whose
# metrics come as `pgstead metrics --scrape` says, scraped at least every 30 s.
#
# Rules that `pgstead status` checks too have the limits of agent/health/limits.py.
#
# `for` is longer than what pgstead does on purpose: a switchover, a fenced leader and a restart of
# one server after the other are no alerts.
groups:
  - name: pgstead
    rules:
      # -- writes
      - alert: NoLeader
        # Without any member that answers there is no patroni_primary. If the load balancers are
        # down, nothing is known, and LoadBalancerDown tells it. If only the one is down through
        # which the leader is asked, the others know that there is a leader.
        expr: |
          (sum by (stack) (patroni_primary) or sum by (stack) (0 * up{job="patroni"})) == 0
          and on (stack) max by (stack) (up{job="haproxy"}) == 1
          unless on (stack) patroni_standby_leader == 1
          unless on (stack) haproxy_backend_active_servers{proxy="primary"} > 0
        for: 30s
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.stack }} takes no writes: Patroni has no leader"
          description: "`pgstead status` says which members are down, and for which the cluster waits. Bring those back, or see `pgstead failover`."
      - alert: SeveralLeaders
        expr: sum by (stack) (patroni_primary) > 1
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.stack }}: {{ $value }} members say that they lead"
          description: "Stop PostgreSQL on the one that `pgstead status` does not show as the leader, then run `pgstead up`."
      - alert: WritesWait
        expr: |
          pgstead_synchronous_wanted == 1 and pgstead_synchronous_standbys == 0
          and on (stack, instance) pg_replication_is_replica == 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.stack }}: writes wait, since no synchronous standby confirms them"
          description: "Bring a standby back with `pgstead up`."
      - alert: LoadBalancerWithoutPrimary
        expr: |
          haproxy_backend_active_servers{proxy="primary"} == 0
          and on (stack) sum by (stack) (patroni_primary) == 1
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} sends no connections to the primary, though there is one"
          description: "`pgstead logs {{ $labels.instance }}` says why the checks of HAProxy fail."

      # -- servers
      - alert: LoadBalancerDown
        expr: up{job="haproxy"} == 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} of {{ $labels.stack }} does not answer"
          description: "Clients and metrics that go through it are cut off. `pgstead up` starts it again."
      - alert: ServerDown
        # Not those that are asked through a load balancer that is down.
        expr: |
          up{job=~"patroni|etcd"} == 0
          unless on (stack, load_balancer) up{job="haproxy"} == 0
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} of {{ $labels.stack }} does not answer"
          description: "`pgstead up` repairs it. Until then the cluster survives fewer failures."
      - alert: PostgresMetricsMissing
        expr: up{job="postgres"} == 0 and on (stack, instance) up{job="patroni"} == 1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} of {{ $labels.stack }} serves no PostgreSQL, disk or backup metrics"
          description: "Alerts about them cannot fire. `pgstead logs {{ $labels.instance }}` says why, and `pgstead up` starts the service again."
      - alert: PostgresMetricsIncomplete
        expr: min without (part) (pgstead_scrape_success) == 0
        for: 30m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} of {{ $labels.stack }} serves only some of PostgreSQL's metrics"
          description: "`pgstead_scrape_success` names the missing parts, and `pgstead_scrape_too_slow` says whether they took too long. `pgstead logs {{ $labels.instance }}` has the error."
      - alert: PostgresDown
        expr: pg_up == 0 or on (stack, instance) patroni_postgres_running == 0
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: "PostgreSQL on {{ $labels.instance }} of {{ $labels.stack }} does not run"
          description: "`pgstead logs {{ $labels.instance }}` says why. If its data is damaged, `pgstead rebuild {{ $labels.instance }}` recreates it."
      - alert: ConnectionsAlmostUsedUp
        expr: |
          sum by (stack, instance) (pg_stat_database_numbackends)
          / on (stack, instance) (
            pg_settings_max_connections - pg_settings_superuser_reserved_connections
          ) >= 0.9
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} of {{ $labels.stack }}: {{ $value | humanizePercentage }} of all connections are in use"
          description: "`pgstead inspect activity` lists them. Make the applications' pools smaller, or raise max_connections."
      - alert: LoadBalancerAlmostFull
        expr: >-
          haproxy_process_current_connections / haproxy_process_max_connections > 0.8
          or max without (proxy) (haproxy_frontend_current_sessions / haproxy_frontend_limit_sessions) > 0.8
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} of {{ $labels.stack }}: {{ $value | humanizePercentage }} of its sessions are in use"
          description: "Beyond that, clients wait without an error. Raise `load_balancer.max_connections`."

      # -- replication
      - alert: StandbyLags
        expr: |
          pg_stat_replication_pg_wal_lsn_diff > 256 * 1024 * 1024
          and on (stack, instance) pg_replication_is_replica == 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.application_name }} of {{ $labels.stack }} is {{ $value | humanize1024 }}B behind"
          description: "Look for long queries on it, or a slow disk or network. If it does not catch up, `pgstead rebuild {{ $labels.application_name }}` recreates it."
      - alert: StandbyDoesNotStream
        expr: patroni_replica == 1 and patroni_postgres_streaming == 0
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} of {{ $labels.stack }} does not follow the leader"
          description: "`pgstead logs {{ $labels.instance }}` says why; `pgstead rebuild {{ $labels.instance }}` recreates it."
      - alert: SiteDoesNotFollow
        expr: patroni_standby_leader == 1 and patroni_postgres_streaming == 0
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.stack }} receives no WAL from the site that it follows"
          description: "`pgstead logs {{ $labels.instance }}` says why. If the other site is lost, `pgstead promote` lets this one take writes."
      - alert: SiteFallsBehind
        expr: |
          pg_replication_lag_seconds > 300 and on (stack, instance) patroni_standby_leader == 1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.stack }} is {{ $value | humanizeDuration }} behind the site that it follows"
          description: "Look for a slow disk or long queries on {{ $labels.instance }}."
      - alert: FollowerGone
        expr: |
          pg_replication_slots_active{slot_name="pgstead_site"} == 0
          and on (stack, instance) pg_replication_is_replica == 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "The second site of {{ $labels.stack }} does not follow it"
          description: "WAL is kept for it meanwhile. See `pgstead status` of both sites."
      - alert: SlotNotRead
        expr: |
          (pg_replication_slots_pg_wal_lsn_diff > 1024 * 1024 * 1024 and pg_replication_slots_active == 0)
          and on (stack, instance) pg_replication_is_replica == 0
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "Replication slot {{ $labels.slot_name }} is inactive, and {{ $labels.instance }} of {{ $labels.stack }} keeps {{ $value | humanize1024 }}B of WAL for it"
          description: "The disk will fill up. Connect its subscriber, or drop the slot."
      - alert: FailoverPaused
        expr: max by (stack) (patroni_is_paused) == 1
        for: 1h
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.stack }} is paused: no failover will happen"
          description: "`patronictl resume` ends the pause."

      - alert: ProblemFound
        # What the agents find inside the servers, and backups that are late: no metric shows those.
        expr: |
          max by (stack, subject) (
            pgstead_finding{severity="problem", subject=~"[^ ]+ (checks( .*)?|backups(-second)? (late|stalled|unchecked))"}
          ) == 1
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.stack }} has a problem: {{ $labels.subject }}"
          description: "`pgstead status` says what it is, and what to do."

      # -- etcd
      - alert: EtcdUnreachable
        expr: max by (stack) (patroni_failsafe_mode_is_active) == 1
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.stack }} cannot reach etcd: writes continue, but no failover will happen"
          description: "`pgstead up` starts etcd's members again; see also `pgstead logs --grep etcd`."
      - alert: EtcdWithoutLeader
        expr: max by (stack) (etcd_server_has_leader) == 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "etcd of {{ $labels.stack }} has no leader: no failover will happen"
          description: "More than half of its members must run and reach each other. `pgstead up` starts them."
      - alert: EtcdMemberCutOff
        expr: etcd_server_has_leader == 0 and on (stack) etcd_server_has_leader == 1
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} of {{ $labels.stack }} does not reach etcd's leader"
          description: "Check its network; `pgstead logs {{ $labels.instance }}` shows which members it cannot reach. Until then the cluster survives fewer failures."
      - alert: EtcdAlmostFull
        expr: etcd_mvcc_db_total_size_in_bytes / etcd_server_quota_backend_bytes > 0.8
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} of {{ $labels.stack }} uses {{ $value | humanizePercentage }} of its space"
          description: "Without space it takes no writes, and the cluster loses its leader. Run `pgstead etcd defrag`, or raise `etcd.space_quota`."
      - alert: EtcdDiskSlow
        expr: |
          histogram_quantile(0.99, rate(etcd_disk_wal_fsync_duration_seconds_bucket[5m])) > 0.5
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} of {{ $labels.stack }} needs {{ $value | humanizeDuration }} to write to its disk"
          description: "If it gets slower, the cluster may lose its leader. Give etcd a faster disk, or one of its own."

      # -- what fills up or expires
      - alert: DiskAlmostFull
        expr: pgstead_disk_free_bytes / pgstead_disk_size_bytes < 0.1
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: "The disk at {{ $labels.mountpoint }} of {{ $labels.instance }} has only {{ $value | humanizePercentage }} of its space left"
          description: "A full disk stops PostgreSQL. Delete what is not needed, or make the disk larger."
      - alert: DiskFullSoon
        expr: |
          predict_linear(pgstead_disk_free_bytes[1h], 24 * 3600) < 0
          and pgstead_disk_free_bytes / pgstead_disk_size_bytes < 0.4
        for: 30m
        labels: {severity: warning}
        annotations:
          summary: "The disk at {{ $labels.mountpoint }} of {{ $labels.instance }} will be full within a day at this rate"
          description: "Find out what grows: databases, or WAL that a slot or the archive keeps (`pgstead status`)."
      - alert: TransactionIdsRunOut
        expr: max by (stack, datname) (pg_database_wraparound_age_datfrozenxid_seconds) > 1e9
        for: 1h
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.datname }} of {{ $labels.stack }} has used half of its transaction ids"
          description: "At 2 billion PostgreSQL takes no writes. `pgstead status` says what holds vacuum back."
      - alert: MultixactIdsRunOut
        expr: max by (stack, datname) (pg_database_wraparound_age_datminmxid_seconds) > 1e9
        for: 1h
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.datname }} of {{ $labels.stack }} has used half of its multixact ids"
          description: "At 2 billion PostgreSQL refuses to lock rows. `pgstead status` says what holds vacuum back."
      - alert: TransactionIdle
        expr: pg_stat_activity_max_tx_duration{state=~"idle in transaction.*"} > 3600
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.datname }} of {{ $labels.stack }} has a session that is idle in transaction for {{ $value | humanizeDuration }}"
          description: "It keeps locks and dead rows. End it with `pgstead inspect activity --terminate PID`, and set idle_in_transaction_session_timeout."
      - alert: CertificateEnds
        expr: |
          min by (stack, instance) (pgstead_certificate_expiry_timestamp_seconds) - time() < 14 * 86400
        for: 1h
        labels: {severity: warning}
        annotations:
          summary: "A certificate of {{ $labels.instance }} of {{ $labels.stack }} expires in {{ $value | humanizeDuration }}"
          description: "`pgstead up` renews it without a restart."

      # -- backups: only the leader takes them, and a former one keeps its old metrics
      - alert: BackupFailed
        expr: |
          max by (stack, repository) (
            pgstead_backup_failed and on (stack, instance) pg_replication_is_replica == 0
          ) == 1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "The last backup of {{ $labels.stack }} failed"
          description: "`pgstead status` says why, and `pgstead backup` takes one now."
      - alert: BackupExpiryFailed
        expr: |
          max by (stack, repository) (
            pgstead_backup_expiry_failed and on (stack, instance) pg_replication_is_replica == 0
          ) == 1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "Old backups of {{ $labels.stack }} cannot be removed"
          description: "The repository grows meanwhile. `pgstead status` says why; the leader tries again by itself."
      - alert: BackupNotChecked
        expr: |
          max by (stack, repository) (
            pgstead_backup_not_checked and on (stack, instance) pg_replication_is_replica == 0
          ) == 1
        for: 2d
        labels: {severity: warning}
        annotations:
          summary: "The restore test of {{ $labels.stack }} could not be made"
          description: "`pgstead backups` says why. It needs room for a second copy of the data on one member."
      - alert: BackupDamaged
        expr: |
          min by (stack, repository) (
            pgstead_backup_check_success
            and on (stack, instance, repository)
            topk by (stack, repository) (1, pgstead_backup_check_timestamp_seconds)
          ) == 0
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: "A backup of {{ $labels.stack }} failed its restore test"
          description: "Run `pgstead backup --verify --full`, which takes a new one and checks it."
      - alert: PageDamaged
        expr: |
          max by (stack, repository) (
            pgstead_backup_damaged_pages and on (stack, instance) pg_replication_is_replica == 0
          ) == 1
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: "A backup of {{ $labels.stack }} found a damaged page in the database"
          description: "`pgstead backups` names the table. Repair it before the backups from before the damage expire."
      - alert: BackupsNotScheduled
        expr: |
          max by (stack, repository) (
            pgstead_backup_schedule_idle_seconds and on (stack, instance) pg_replication_is_replica == 0
          ) > 180
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "No backups of {{ $labels.stack }} are being scheduled"
          description: "The leader's service `backup` is down or stuck. `pgstead backup` takes one now."
      - alert: ArchiveLate
        expr: |
          max by (stack, repository) (
            pgstead_backup_wal_waiting_seconds and on (stack, instance) pg_replication_is_replica == 0
          ) > 150
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "WAL of {{ $labels.stack }} has waited for the backups' repository for {{ $value | humanizeDuration }}"
          description: "Bring the repository back. Otherwise WAL is eventually dropped, and some moments cannot be restored."
      - alert: ArchiveHole
        expr: |
          max by (stack, repository) (
            pgstead_backup_wal_dropped and on (stack, instance) pg_replication_is_replica == 0
          ) == 1
        for: 30m
        labels: {severity: warning}
        annotations:
          summary: "WAL of {{ $labels.stack }} was dropped to keep the disk from filling, or removed: there is a gap in the WAL archive"
          description: "Moments in the gap cannot be restored. A full backup ends the gap; it starts by itself when the repository is available again."
