# A Patroni member on two networks, with fluent-bit's configuration from git.
name: kvm-patroni
platform: {kind: memory}
certificate_authorities: {postgres: {}}
modules:
  postgres_1:
    source: kvm-patroni-server
    name: postgres-1
    image: debian-12
    os_size: 20
    data_size: 100
    libvirt_networks:
      - network_name: inside
        network_id: ""
        prefix_length: 24
        ip: 192.168.21.21
        gateway: 192.168.21.1
        dns_servers: [192.168.21.1]
    macvtap_interfaces:
      - {interface: ens4, prefix_length: "24", ip: 192.168.22.21, mac: "52:54:00:DE:E3:61"}
    cloud_init_volume_pool: default
    ssh_admin_public_key: ssh-ed25519 AAAA admin
    patroni_version: "4.1.6"
    package_source: postgresql
    ca: postgres
    postgres:
      version: "16"
      params: [{key: shared_buffers, value: 2GB}]
      superuser_password: made-up one
      replicator_password: made-up two
      allowed_networks: [192.168.21.0/24]
    etcd:
      endpoints: ["192.168.21.200:2379"]
      username: patroni
      password: made-up three
    patroni:
      scope: patroni
      watchdog: i6300esb
      watchdog_safety_margin: 5
      is_synchronous: false
      asynchronous_settings: {maximum_lag_on_failover: 16777216}
    fluentbit:
      enabled: true
      patroni_tag: patroni.logs
      node_exporter_tag: exporter.logs
      metrics: {enabled: true, port: 2020}
      forward:
        domain: logs.local
        port: 28080
        hostname: postgres-1.local
        shared_key: made-up four
        ca_cert: <authority of logs>
    fluentbit_dynamic_config:
      enabled: true
      source: git
      git:
        repo: ssh://git@git.local/logs.git
        ref: main
        path: postgres
        trusted_gpg_keys: [<a public key>]
        auth:
          client_ssh_key: <a private key>
          client_ssh_user: git
          server_ssh_fingerprint: ssh-ed25519 AAAA
