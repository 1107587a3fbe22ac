# versions ASK SOCKET VENV PACKAGE...: prints the versions of HAProxy, Patroni and the packages.
#
# ASK is the text of haproxy_version.py. SOCKET (HAProxy's) and VENV (Patroni's) may be empty.
. ../packages/show.sh
ask=$1 socket=$2 venv=$3
shift 3
[ -z "$socket" ] || python3 -IS -c "$ask" "$socket"
[ -z "$venv" ] || for one in "$venv"/lib/python3*/site-packages/patroni-*.dist-info; do
    one=${one##*/patroni-}
    echo "venv ${one%.dist-info}"
done
for one; do show "$one"; done
