name: shop
platform:
  kind: hosts
  hosts: {db1: 10.0.0.11, db2: 10.0.0.12, db3: 10.0.0.13}
backup: {repository: {folder: /srv/backups}}
cluster:
  postgres: {version: 15, allowed_networks: [10.0.0.0/24]}
