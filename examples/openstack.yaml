# The quickstart's cluster on servers of an OpenStack cloud: `pgstead up examples/openstack.yaml`
# This platform is experimental: see docs/tested.md.
# `pgstead doctor examples/openstack.yaml` looks at credentials, names and quotas.
name: shop
platform:
  kind: openstack
  # in clouds.yaml; without it, what the OS_* variables say
  cloud: production
  image: debian-12
  flavor: m1.small
  network: internal
  # the members of each kind are spread over them
  availability_zones: [zone-1, zone-2, zone-3]
  # who reaches PostgreSQL, and where pgstead itself is run
  allowed_networks: [10.20.0.0/16]
  key_pair: administrators
  admin: {user: admin}
cluster:
  postgres:
    members: 3
    # for another version than the image's own, from PostgreSQL's apt repository:
    # version: 18
    # package_source: postgresql
    synchronous: {strict: true, node_count: 1}
    machine: {flavor: m1.large, data_size: 50, volume_type: ssd}
    allowed_networks: [10.20.0.0/16]
  etcd:
    members: 3
    machine: {volume_type: ssd}
  load_balancer:
    members: 2
  machines:
    chrony:
      enabled: true
      pools: [{url: 2.debian.pool.ntp.org, options: [iburst]}]
