# Managed by pgstead: what is changed here is put back.
name: "etcd-1"
data-dir: "@{path:/var/lib/etcd}"

listen-peer-urls: "https://10.0.0.1:2380"
listen-client-urls: "https://10.0.0.1:2379"
initial-advertise-peer-urls: "https://10.0.0.1:2380"
advertise-client-urls: "https://10.0.0.1:2379"

initial-cluster: etcd-1=https://10.0.0.1:2380,etcd-2=https://10.0.0.2:2380,etcd-3=https://10.0.0.3:2380  # bootstrap only
initial-cluster-token: "shop"  # bootstrap only
initial-cluster-state: new  # bootstrap only

# A member that comes back after a partition must not unseat a working leader.
pre-vote: true
heartbeat-interval: 100
election-timeout: 500

quota-backend-bytes: 8589934592
auto-compaction-mode: "periodic"
auto-compaction-retention: "1h"

# Off unless said, as soon as there is a configuration file.
enable-grpc-gateway: true
bcrypt-cost: 4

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
