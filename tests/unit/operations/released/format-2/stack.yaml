name: released
platform: {kind: memory}
cluster:
  postgres: {members: 3, synchronous: {strict: true, node_count: 1}}
  etcd: {members: 3}
  load_balancer: {members: 1}
