#!/bin/bash
# Usage: handmade_hosts.sh RENDERED PROXY
# Sets up db1, db2 and db3 by ssh, as somebody would who knows every step: with the files that
# `pgstead render` wrote to the folder RENDERED. Ends with the first write by way of HAProxy.
# The passwords are in ROOT_PASSWORD, PATRONI_PASSWORD and APP_PASSWORD.
set -euo pipefail
rendered=$1 proxy=$2

install_on() {
    ssh "db$1" sudo env "http_proxy=$proxy" "https_proxy=$proxy" sh -s <<'SCRIPT'
set -e
export DEBIAN_FRONTEND=noninteractive
printf '#!/bin/sh\nexit 101\n' >/usr/sbin/policy-rc.d
chmod +x /usr/sbin/policy-rc.d
mkdir -p /etc/postgresql-common
echo 'create_main_cluster = false' >/etc/postgresql-common/createcluster.conf
apt-get -q update >/dev/null
apt-get -q -y -o Dpkg::Options::=--force-confold install \
    postgresql-15 etcd-server etcd-client haproxy python3-venv >/dev/null
rm /usr/sbin/policy-rc.d
python3 -m venv /opt/patroni
/opt/patroni/bin/pip -q install 'patroni[etcd3,psycopg3]>=4.0.4'
SCRIPT
    for kind in etcd postgres load-balancer; do
        tar -C "$rendered/$kind-$1" --exclude=etc/systemd -c etc |
            ssh "db$1" sudo tar -C / -x --no-same-owner --no-overwrite-dir
    done
    ssh "db$1" sudo sh -s <<'SCRIPT'
set -e
unit() {
    cat >"/etc/systemd/system/$1.service" <<UNIT
[Service]
User=$2
ExecStart=$3
Restart=always
RuntimeDirectory=$4
LimitNOFILE=65536
[Install]
WantedBy=multi-user.target
UNIT
}
unit etcd etcd "/usr/bin/etcd --config-file /etc/etcd/conf.yml" etcd
unit patroni postgres "/opt/patroni/bin/patroni /etc/patroni" postgresql
unit haproxy haproxy "/usr/sbin/haproxy -W -db -f /etc/haproxy/haproxy.cfg" haproxy
install -d -o postgres -m 700 /var/lib/postgresql/data /var/lib/patroni
install -d -o etcd -m 700 /var/lib/etcd
chown -R etcd /etc/etcd
chown -R postgres /etc/patroni
chown -R haproxy /etc/haproxy
sed -i 's|/usr/lib/postgresql/bin|/usr/lib/postgresql/15/bin|' /etc/patroni/patroni.yml
systemctl daemon-reload
systemctl enable -q --now etcd
SCRIPT
}

each() { for number in 1 2 3; do "$@" "$number" & done; wait; }

each install_on
tls="--cacert=/etc/etcd/tls/ca.crt --cert=/etc/etcd/tls/server.crt --key=/etc/etcd/tls/server.key"
# The passwords go through standard input: arguments are seen by every user of the host.
ssh db1 sudo sh -s <<SCRIPT
set -e
export ETCDCTL_API=3
control() { etcdctl --endpoints=https://10.99.0.11:2379 $tls "\$@" >/dev/null; }
until control endpoint health 2>/dev/null; do sleep 0.1; done
printf '%s\n' '$ROOT_PASSWORD' | control user add root --interactive=false
control role add root
control user grant-role root root
printf '%s\n' '$PATRONI_PASSWORD' | control user add patroni --interactive=false
control role add patroni
control role grant-permission patroni --prefix=true readwrite /service/shop/
control user grant-role patroni patroni
control auth enable
SCRIPT
start() { ssh "db$1" sudo systemctl enable -q --now patroni haproxy; }
each start

in_time() { ((SECONDS < 300)) || { echo "timed out waiting for $1" >&2 && exit 1; }; }

leader=
while [ -z "$leader" ]; do
    in_time "a leader"
    for host in db1 db2 db3; do
        said=$(ssh "$host" sudo -u postgres psql -h /run/postgresql -Atc \
            "'select pg_is_in_recovery()'" 2>/dev/null) || continue
        [ "$said" != f ] || leader=$host
    done
done
ssh "$leader" sudo -u postgres psql -q -h /run/postgresql <<SQL
set synchronous_commit = local;
create role app login password '$APP_PASSWORD';
create database app owner app;
SQL
export PGPASSWORD=$APP_PASSWORD PGCONNECT_TIMEOUT=3
until psql -q "host=10.99.0.11,10.99.0.12,10.99.0.13 port=5000 dbname=app user=app" \
    -c 'create table written (id int)' 2>/dev/null; do
    in_time "the first write"
    sleep 0.1
done
