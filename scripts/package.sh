#!/usr/bin/env bash
# package.sh BUILDER: builds the sdist and, from it, the wheel into dist/. Then it installs the wheel
# as a user would, with the newest dependencies, and runs commands outside the checkout.
# BUILDER is the Python that has the locked hatchling; $PYTHON names another one to install with.
set -euo pipefail
builder=$(realpath --no-symlinks "$1")
cd "$(dirname "${BASH_SOURCE[0]}")/.."
dist=$PWD/dist

work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
rm -rf "$dist"
"$builder" -m hatchling build --target sdist --directory "$dist"
"$builder" -m pip wheel --quiet --no-deps --no-build-isolation --wheel-dir "$dist" "$dist"/*.tar.gz

cd "$work"
"${PYTHON:-$builder}" -m venv venv
venv/bin/pip install --quiet --use-pep517 "$dist"/*.whl
venv/bin/pgstead --version
venv/bin/pgstead init
venv/bin/pgstead validate
venv/bin/pgstead render --output rendered # reads the templates and the agent's sources
venv/bin/python -c 'import pgstead; print(pgstead.open("pgstead.yaml"))'
ls venv/lib/python3*/site-packages/pgstead/py.typed
