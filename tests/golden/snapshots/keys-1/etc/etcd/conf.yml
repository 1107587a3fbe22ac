# Managed by pgstead: what is changed here is put back.
name: "keys-1"
data-dir: "@{path:/var/lib/etcd}"

listen-peer-urls: "https://192.168.121.4:2380"
listen-client-urls: "https://192.168.121.4:2379,https://127.0.0.1:2379"
initial-advertise-peer-urls: "https://192.168.121.4:2380"
advertise-client-urls: "https://192.168.121.4:2379"

initial-cluster: keys-1=https://192.168.121.4:2380  # bootstrap only
initial-cluster-token: "keys"  # bootstrap only
initial-cluster-state: new  # bootstrap only

# A member that comes back after a partition must not unseat a working leader.
pre-vote: true
heartbeat-interval: 100
election-timeout: 1000

quota-backend-bytes: 8589934592
auto-compaction-mode: "revision"
auto-compaction-retention: "1000"

# Off unless said, as soon as there is a configuration file.
enable-grpc-gateway: true
bcrypt-cost: 10

client-transport-security:
  cert-file: "@{path:/etc/etcd/tls/server.crt}"
  key-file: "@{path:/etc/etcd/tls/server.key}"
  client-cert-auth: true
  trusted-ca-file: "@{path:/etc/etcd/tls/ca.crt}"
peer-transport-security:
  cert-file: "@{path:/etc/etcd/tls/server.crt}"
  key-file: "@{path:/etc/etcd/tls/server.key}"
  client-cert-auth: true
  trusted-ca-file: "@{path:/etc/etcd/tls/ca.crt}"

logger: zap
log-level: info
log-outputs: [stderr]
