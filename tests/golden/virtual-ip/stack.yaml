# Two load balancers with a port of the user's choice, which share a virtual address.
name: pair
platform: {kind: memory}
certificate_authorities: {pair: {}}
modules:
  lb-1:
    source: postgres-load-balancer
    name: lb-1
    ip: 10.0.0.11
    ca: pair
    virtual_ip: 10.0.0.100/24
    haproxy: &haproxy
      members: [{name: postgres-1, ip: 10.0.0.21}, {name: postgres-2, ip: 10.0.0.22}]
      port: 5000
      read_only: {enabled: true, port: 5001}
      timeouts: {idle: 24h}
      checks: {fall: 3, shutdown_sessions_on_marked_down: true}
  lb-2:
    source: postgres-load-balancer
    name: lb-2
    ip: 10.0.0.12
    ca: pair
    virtual_ip: 10.0.0.100/24
    haproxy: *haproxy
