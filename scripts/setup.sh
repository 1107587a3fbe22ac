#!/usr/bin/env bash
# Makes this checkout ready to use: the servers from the distribution's packages, and a
# virtual environment with pgstead in it. Installs only what is missing; asks nothing.
#
#   setup.sh path   prints where the virtual environment is, or would be
#   setup.sh run    what `pgstead up` needs
#   setup.sh tools  the same, and what `make test` needs
#   setup.sh dev    the same, and what all tests need: for virtual machines too, where it can
#                   be installed; tests that lack something are skipped, and say what
set -euo pipefail
umask 022 # the servers' unprivileged user must be able to read the interpreter

root=$(cd "$(dirname "${BASH_SOURCE[0]}")/.." && pwd -P)

say() { printf 'setup: %s\n' "$*" >&2; }

die() {
    say "$1"
    [[ -z ${2:-} ]] || printf '  hint: %s\n' "$2" >&2
    exit 1
}

# Whether a command succeeds for a user without any rights. As an ordinary user the
# servers run as that user, so the question is whether it succeeds at all.
as_nobody() {
    if ((EUID == 0)); then
        setpriv --reuid=65534 --regid=65534 --clear-groups -- "$@" 2>/dev/null
    else
        "$@" 2>/dev/null
    fi
}

venv_path() {
    local own=$root/.venv
    if as_nobody test -x "$root" && { [[ ! -d $own ]] || as_nobody test -x "$own/bin/python"; }; then
        echo "$own"
    else
        echo "/var/lib/pgstead/venvs/$(printf %s "$root" | sha256sum | cut -c1-16)"
    fi
}

# Prints the first Python on the PATH that is new enough, and that the servers' user can run.
find_python() {
    local candidate
    while read -r candidate; do
        as_nobody "$candidate" -c "import os, sys
assert sys.version_info >= (${python_version/./, })
print(os.path.realpath(sys.executable))" && return
    done < <(type -ap "python$python_version" python3)
    return 1
}

has_program() { PATH="$PATH:/usr/sbin:/usr/local/sbin" command -v "$1" >/dev/null; }

missing_packages() {
    compgen -G '/usr/lib/postgresql/*/bin/postgres' >/dev/null || has_program postgres || echo postgresql
    has_program etcd || echo etcd-server
    has_program etcdctl || echo etcd-client
    has_program haproxy || echo haproxy
    has_program pgbackrest || echo pgbackrest # backups
    has_program gpg-agent || echo gpg gpg-agent # tests that sign an apt repository
    has_program nft || echo nftables # drills that cut a leader off
    "$python" -c 'import ensurepip' 2>/dev/null || echo "${python##*/}-venv"
}

# test_packages KIND: what the tests of `tools` or `dev` lack.
test_packages() {
    [[ $(uname -m) == x86_64 ]] && command -v apt-get >/dev/null || return 0
    "$python" "$root/scripts/packages.py" "$1"
}

# Prints the words to put before a command that needs root; fails when there are none.
elevate() {
    if ((EUID == 0)); then
        echo env
    elif ! command -v sudo >/dev/null; then
        return 1
    elif sudo -n true 2>/dev/null; then
        echo sudo -n
    elif [[ -t 0 && -z ${CI:-} ]]; then
        echo sudo # asks for the password, on a terminal only
    else
        return 1
    fi
}

apt_install() {
    local -a become=("${@:1:become_words}") packages=("${@:become_words+1}")
    local -a quiet=(DEBIAN_FRONTEND=noninteractive NEEDRESTART_SUSPEND=1)
    local -a apt=(apt-get -qq -o DPkg::Lock::Timeout=300 -o Dpkg::Use-Pty=0)
    "${become[@]}" env "${quiet[@]}" "${apt[@]}" update </dev/null >&2 ||
        say "apt-get update failed; going on with the lists that are there"
    "${become[@]}" env "${quiet[@]}" "${apt[@]}" install --yes --no-install-recommends \
        "${packages[@]}" </dev/null >&2
}

# install_packages WORD [KIND]: installs what `WORD_packages` prints.
install_packages() {
    local -a packages become
    read -r -d '' -a packages < <("$1_packages" "${@:2}") || true
    ((${#packages[@]})) || return 0
    if ! command -v apt-get >/dev/null; then
        say "missing: ${packages[*]} (this machine has no apt-get; install them by its own means)"
    elif read -r -a become < <(elevate); then
        say "installing ${packages[*]}"
        become_words=${#become[@]} apt_install "${become[@]}" "${packages[@]}"
    else
        say "missing: ${packages[*]}, and $(id -un) may not install packages"
        say "  an administrator runs: apt-get install --no-install-recommends ${packages[*]}"
        [[ $1 != missing ]] ||
            say "  or, without root, unpack them for yourself: $venv/bin/pgstead doctor --fix"
    fi
}

# What an installed environment depends on: any change installs anew.
fingerprint() {
    { cat "$root/pyproject.toml" "$root/requirements.lock" && "$python" -V && echo "$root"; } | sha256sum
}

make_venv() {
    local place=$venv/.pgstead-place
    [[ $venv == "$root/.venv" ]] || say "others cannot read $root: the virtual environment is $venv"
    # Its scripts name its place, and its packages are built for one version of Python.
    if [[ ! -x $venv/bin/pip || ! $venv/bin/python -ef $python ]] ||
        [[ -f $place && $(cat "$place") != "$venv" ]]; then
        mkdir -p "$(dirname "$venv")"
        "$python" -m venv --clear "$venv" || die "cannot make a virtual environment in $venv" \
            "apt-get install ${python##*/}-venv"
    fi
    echo "$venv" >"$place"
}

# pip resolves nothing, and fetches no build tools of its own: they would have no hashes.
pip_install() {
    PIP_DISABLE_PIP_VERSION_CHECK=1 PIP_NO_INPUT=1 "$venv/bin/python" -m pip install --quiet \
        --use-pep517 --no-deps --no-build-isolation "$@" </dev/null >&2
}

# install_locked PART: installs that part of requirements.lock, and checks its hashes.
install_locked() {
    local list=$venv/.pgstead-requirements
    "$python" "$root/scripts/requirements.py" "$1" >"$list" &&
        pip_install --require-hashes --requirement "$list"
}

install_venv() {
    local kind=$1 stamp=$venv/.pgstead-$1
    [[ -f $stamp && $(cat "$stamp") == "$(fingerprint)" ]] && return
    make_venv
    say "installing pgstead into $venv"
    rm -f "$venv"/.pgstead-{run,dev}
    install_locked build
    install_locked "$kind"
    pip_install --editable "$root"
    as_nobody "$venv/bin/python" -c 'import patroni' ||
        die "an unprivileged user cannot run $venv/bin/python" "check the modes of its folders"
    fingerprint >"$venv/.pgstead-run" # the tests' needs include those of a run
    fingerprint >"$stamp"
}

# An editable installation is compiled when it first runs, and each time anew where Python is told
# to write no bytecode: 0.2 s of each command.
compile_sources() {
    "$venv/bin/python" -m compileall -q "$root/src" || say "not compiled: commands begin later"
}

# The extra `libvirt` is built against the system's library, so only where that is.
install_bindings() {
    [[ -e /usr/include/libvirt/libvirt.h ]] || return 0
    ! "$venv/bin/python" -c 'import libvirt, pycdlib' 2>/dev/null || return 0
    say "installing libvirt's Python bindings"
    install_locked libvirt || say "they could not be built: tests that need them are skipped"
}

# Other major versions of PostgreSQL than Debian 12 has, to upgrade to.
install_newer_postgresql() {
    local version
    has_program micromamba || return 0
    for version in 17 18; do
        [[ ! -x $venv/postgresql-$version/bin/postgres ]] || continue
        say "installing PostgreSQL $version"
        micromamba create --yes --quiet --prefix "$venv/postgresql-$version" --override-channels \
            --channel conda-forge "postgresql=$version" </dev/null >&2 ||
            say "it could not be installed: tests of major upgrades are skipped"
    done
}

# An S3 server for backups. Debian has none; conda-forge has SeaweedFS.
install_s3() {
    [[ ! -x $venv/bin/weed ]] && ! has_program weed || return 0
    if ! has_program micromamba; then
        say "missing: weed (SeaweedFS), which micromamba would install: the test with an S3 server is skipped"
        return
    fi
    say "installing SeaweedFS"
    if micromamba create --yes --quiet --prefix "$venv/s3" --override-channels --channel conda-forge \
        seaweedfs </dev/null >&2; then
        ln -sf ../s3/bin/weed "$venv/bin/weed"
    else
        say "it could not be installed: the test with an S3 server is skipped"
    fi
}

# Prometheus tests the alert rules. Debian's package would start a server, so it is only unpacked.
install_prometheus() {
    local archive
    [[ ! -x $venv/bin/promtool ]] && ! has_program promtool || return 0
    command -v apt-get >/dev/null && archive=$(mktemp -d) || return 0
    say "unpacking Prometheus"
    (cd "$archive" && apt-get -qq download prometheus </dev/null && dpkg -x prometheus_*.deb . &&
        mv usr/bin/{prometheus,promtool} "$venv/bin/") >&2 ||
        say "it could not be unpacked: tests of alert rules are skipped"
    rm -rf "$archive"
}

# Alertmanager is only unpacked too. Debian's build reads its templates from one fixed folder.
install_alertmanager() {
    local archive name=prometheus-alertmanager templates=/usr/share/prometheus/alertmanager
    local -a become=()
    [[ ! -x $venv/bin/$name || ! -f $templates/default.tmpl ]] && ! has_program $name || return 0
    command -v apt-get >/dev/null && archive=$(mktemp -d) || return 0
    say "unpacking Alertmanager"
    (cd "$archive" && apt-get -qq download $name </dev/null && dpkg -x "$name"_*.deb . &&
        read -r -a become < <(elevate) &&
        "${become[@]}" install -D -m 644 -t $templates .$templates/*.tmpl &&
        mv usr/bin/{$name,amtool} "$venv/bin/") >&2 ||
        say "it could not be unpacked, which needs root: tests with Alertmanager are skipped"
    rm -rf "$archive"
}

# node's driver for PostgreSQL: Debian 12's version and a new one, which verify servers differently.
install_node_pg() {
    local version
    has_program npm || return 0
    for version in 8.8.0 8.23.1; do
        [[ ! -d $venv/node-pg/$version/node_modules/pg ]] || continue
        say "installing node's pg $version"
        npm install --silent --no-save --ignore-scripts --prefix "$venv/node-pg/$version" "pg@$version" \
            </dev/null >&2 || say "it could not be installed: tests with drivers are skipped"
    done
}

# OpenStack's services have an environment of their own, in the user's cache.
install_openstack() {
    PYTHONPATH=$root/tests "$venv/bin/python" -m support.openstack install ||
        say "OpenStack's services could not be installed: tests that need them are skipped"
}

main() {
    venv=$(venv_path)
    [[ $1 != path ]] || { echo "$venv" && return; }
    [[ $1 =~ ^(run|tools|dev)$ ]] || die "unknown: $1" "setup.sh path, run, tools or dev"
    python_version=$(<"$root/.python-version")
    python=$(find_python) ||
        die "the PATH has no Python $python_version or newer that an unprivileged user can run" \
            "docs/install.md says how to get it"
    install_packages missing
    install_venv "${1/tools/dev}"
    compile_sources
    [[ $1 != run ]] || return 0
    install_packages test "$1" || say "tests are skipped where they lack something"
    install_bindings
    [[ $1 == dev ]] || return 0
    install_alertmanager
    { install_s3 && install_newer_postgresql; } &
    { install_prometheus && install_node_pg; } &
    install_openstack
    wait
}

if [[ ${1:-run} != path && $(uname -s) != Linux ]]; then
    die "the demo and the tests run servers on this computer, which needs Linux" \
        "to manage other machines from here, install the command: pipx install ."
fi

# One setup at a time for a checkout; `path` only reads. flock -o: nothing that is started keeps the lock.
if [[ ${1:-run} != path && -z ${PGSTEAD_SETUP_LOCKED:-} ]]; then
    PGSTEAD_SETUP_LOCKED=1 exec flock -o "$root" "${BASH_SOURCE[0]}" "${1:-run}"
fi
main "${1:-run}"
