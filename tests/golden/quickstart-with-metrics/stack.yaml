# All metrics through the load balancer, for one password.
name: quickstart
platform: {kind: local}
cluster:
  postgres: {members: 3, synchronous: {strict: true, node_count: 1}}
  etcd: {members: 3}
  load_balancer: {members: 1, metrics: {}}
