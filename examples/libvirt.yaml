# The quickstart's cluster on virtual machines: `pgstead up examples/libvirt.yaml`
# This platform is experimental: see docs/tested.md.
# `pgstead doctor` says what the hosts need; `pgstead image build` makes an image.
name: shop
platform:
  kind: libvirt
  # several hosts need a network that bridges to their LAN: see docs/libvirt.md
  uri: qemu:///system
  # a volume of a pool, or a file; `pgstead image build` in this folder writes this one
  image: ./pgstead.qcow2
  # pgstead creates this pool; to use one that exists, name it and remove `pools`
  pool: pgstead-shop
  pools: {pgstead-shop: {path: /var/lib/libvirt/images/pgstead-shop}}
  network: default
  # pgstead reserves the machines' addresses in the network's DHCP
  addresses: 192.168.122.10-192.168.122.40
  admin: {user: admin}
cluster:
  postgres:
    members: 3
    # for another version than the image's own, from PostgreSQL's apt repository:
    # version: 18
    # package_source: postgresql
    synchronous: {strict: true, node_count: 1}
    machine: {vcpus: 4, memory: 8192, data_size: 50}
    allowed_networks: [192.168.122.0/24]
    # a virtual machine whose Patroni hangs is reset by its own device; Debian 12's cloud image
    # lacks its driver, and needs softdog
    watchdog: i6300esb
  etcd:
    members: 3
    machine: {vcpus: 2, memory: 2048}
  load_balancer:
    members: 2
  machines:
    chrony:
      enabled: true
      pools: [{url: 2.debian.pool.ntp.org, options: [iburst]}]
    node_exporter: {enabled: true}
