# Managed by pgstead: what is changed here is put back.
log:
  level: INFO

restapi:
  listen: "192.168.21.21:4443"
  connect_address: "192.168.21.21:4443"
  certfile: "@{path:/etc/patroni/tls/server.crt}"
  keyfile: "@{path:/etc/patroni/tls/server.key}"
  cafile: "@{path:/etc/patroni/tls/api-52d13eb2-ca.crt}"
  verify_client: required

# How members, and patronictl, call each other's API.
ctl:
  cacert: "@{path:/etc/patroni/tls/ca.crt}"
  certfile: "@{path:/etc/patroni/tls/patroni-client.crt}"
  keyfile: "@{path:/etc/patroni/tls/patroni-client.key}"

# Hosts to begin with: once connected, Patroni asks etcd for its members.
etcd3:
  protocol: https
  hosts:
    - "192.168.21.200:2379"
    - "192.168.21.201:2379"
    - "192.168.21.202:2379"
  cacert: "@{path:/etc/patroni/tls/etcd-ca.crt}"
  username: "patroni"
  password: "made-up \"three\" \\"

postgresql:
  listen: "192.168.21.21:5432"
  connect_address: "192.168.21.21:5432"
  bin_dir: "@{dir:postgresql}"
  data_dir: "@{path:/var/lib/postgresql/data}"
  pgpass: "@{path:/var/lib/patroni/pgpass}"
  use_unix_socket: true
  pre_promote: "/bin/sh -c '[ -S \"$3\" ] || { shift 3; exec \"$@\"; }; exec \"$0\" \"$@\"' /usr/bin/python3 -IS '@{path:/usr/local/lib/pgstead/relay.py}' '@{path:/run/postgresql/promotion}' /usr/bin/python3 -IS '@{path:/usr/local/lib/pgstead/pre_promote.py}' '@{path:/etc/patroni/hooks.json}'"
  before_stop: "/bin/sh -c '[ -S \"$3\" ] || { shift 3; exec \"$@\"; }; exec \"$0\" \"$@\"' /usr/bin/python3 -IS '@{path:/usr/local/lib/pgstead/relay.py}' '@{path:/run/postgresql/handover}'"
  create_replica_methods:
    - keep_wal
    - basebackup
  keep_wal:
    command: "/usr/bin/python3 -IS '@{path:/usr/local/lib/pgstead/before_discard.py}' '@{path:/etc/patroni/hooks.json}' copy"
    keep_data: true
  bin_name:
    pg_rewind: "@{path:/usr/local/lib/pgstead/rewind.sh}"
    postgres: "@{path:/usr/local/lib/pgstead/postgres}"
  basebackup:
    - checkpoint: "fast"
    - status-interval: "1"
  # What a member that cannot rewind would lose was never confirmed to a client, as long as
  # replication is synchronous; otherwise that is for a person to decide.
  remove_data_directory_on_rewind_failure: true
  remove_data_directory_on_diverged_timelines: true
  # What belongs to this machine; all other parameters are the cluster's.
  parameters:
    unix_socket_directories: "@{path:/run/postgresql}"
    ssl: "on"
    ssl_ca_file: "@{path:/etc/patroni/tls/ca.crt}"
    ssl_cert_file: "@{path:/etc/patroni/tls/server.crt}"
    ssl_key_file: "@{path:/etc/patroni/tls/server.key}"
    recovery_init_sync_method: "syncfs"
  pg_hba:
    - "local all postgres peer"
    - "local all all scram-sha-256"
    - "hostssl replication replicator 0.0.0.0/0 scram-sha-256"
    - "hostssl replication replicator ::/0 scram-sha-256"
    - "hostssl all all 0.0.0.0/0 scram-sha-256"
    - "hostssl all all ::/0 scram-sha-256"
    - "host replication all all reject"
    - "host all all all reject"
  authentication:
    superuser:
      username: "postgres"
      password: "made-up two"
      sslmode: verify-full
      sslrootcert: "@{path:/etc/patroni/tls/ca.crt}"
    replication:
      username: "replicator"
      password: "made-up one"
      sslmode: verify-full
      sslrootcert: "@{path:/etc/patroni/tls/ca.crt}"

watchdog:
  # A leader that hangs is reset before another takes its place.
  mode: required
  device: /dev/watchdog
  safety_margin: -1
