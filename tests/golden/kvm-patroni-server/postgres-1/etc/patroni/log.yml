# Managed by pgstead: what is changed here is put back.
# "no action" is written when it changes, not in every round. Older releases of Patroni ignore this.
log:
  deduplicate_heartbeat_logs: true
