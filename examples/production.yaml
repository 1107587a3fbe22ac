# A cluster on three hosts, with backups and alerts. docs/production.md explains each step.
# Put in your own hosts, networks and bucket, and set S3_KEY, S3_SECRET and ALERTS_WEBHOOK.
name: shop
production: true                         # drills need --yes-really
platform:
  kind: hosts
  user: admin
  hosts: {db1: 10.0.0.11, db2: 10.0.0.12, db3: 10.0.0.13}
cluster:
  postgres:
    allowed_networks: [10.0.0.0/8]       # your applications, and the computers that run pgstead
  load_balancer:
    allow_from: [10.0.0.0/8]
    # virtual_ip: 10.0.0.100             # recommended: a free address in the hosts' network
backup:
  repository:                            # not on these hosts; or a shared directory, or sftp
    s3:
      bucket: shop
      endpoint: https://s3.example.org
      key: ${env:S3_KEY}
      secret: ${env:S3_SECRET}
alerts: {webhook: "${env:ALERTS_WEBHOOK}"}
