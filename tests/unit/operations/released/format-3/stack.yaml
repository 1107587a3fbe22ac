name: released
platform: {kind: memory}
backup: {repository: {folder: /srv/backups}}
cluster:
  postgres:
    members: 2
    roles: {shop: }
    databases: {shop: }
    upgrade: {fallback: 1d}
  etcd: {members: 1}
  load_balancer: {members: 1, pooler: {}, metrics: {}}
