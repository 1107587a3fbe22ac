name: released
platform: {kind: memory}
backup: {repository: {folder: /srv/backups}}
alerts: {command: "true"}
cluster:
  postgres:
    members: 3
    roles: {shop: }
    databases: {shop: }
    upgrade: {fallback: 1d}
  etcd: {members: 3}
  load_balancer: {members: 1, pooler: {}, metrics: {}}
