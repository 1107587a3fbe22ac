#!/usr/bin/env bash
# Writes requirements.lock from pyproject.toml, for all platforms.
# Versions that are locked stay, unless the argument is --upgrade or --upgrade-package NAME.
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/.."

work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
"${PYTHON:-python3}" -m venv "$work/venv"
"$work/venv/bin/python" -m pip install --quiet uv
cp requirements.lock "$work/lock"
"$work/venv/bin/python" scripts/requirements.py wanted |
    "$work/venv/bin/uv" pip compile --quiet --universal --generate-hashes --no-header --no-cache \
        --annotation-style line --python-version "$(<.python-version)" --output-file "$work/lock" "$@" -
{
    echo "# The versions that the tests run with, and their hashes. scripts/lock.sh writes this file."
    echo "# scripts/requirements.py follows the \"via\" comments to pick what an installation needs."
    cat "$work/lock"
} >requirements.lock

# The same versions of Patroni and of what it needs, for the machines, which have their
# distribution's Python: 3.11 on Debian 12.
printf '%s\n' 'patroni[etcd3,psycopg3]' setuptools |
    "$work/venv/bin/uv" pip compile --quiet --universal --no-cache --python-version 3.11 \
        --constraint requirements.lock --output-file "$work/pylock.toml" -
"$work/venv/bin/python" scripts/patroni_lock.py <"$work/pylock.toml" \
    >src/pgstead/modules/patroni_server/patroni.lock
