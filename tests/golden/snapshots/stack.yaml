# An etcd that no Patroni uses, with snapshots in a bucket.
name: snapshots
platform: {kind: memory}
backup:
  repository:
    s3:
      bucket: shop
      endpoint: https://s3.example.org
      key: the-key
      secret: the-secret
      ca_certificate: <authority of the server>
certificate_authorities: {ca: {}}
modules:
  keys:
    source: etcd-server
    name: keys-1
    ip: 192.168.121.4
    ca: ca
    authentication_bootstrap: {bootstrap: true, root_password: root-password}
    cluster:
      initial_token: keys
      initial_members: [{ip: 192.168.121.4, name: keys-1}]
