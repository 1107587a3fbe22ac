# Two commands matter: `make demo` and `make test`. `make help` lists the others.
SHELL := /bin/bash
.DEFAULT_GOAL := help
.PHONY: help demo run dev test long virtual e2e again images lint unit docs bench drill picture lock clean

VENV := $(shell scripts/setup.sh path)
BIN := $(VENV)/bin
# Tests wait for servers part of their time: two more than there are processors.
WORKERS ?= $(shell echo $$(($$(nproc) + 2)))
ROUNDS ?= 10
SHELL_FILES := .ci/run $(wildcard scripts/*.sh)

help: ## list these commands
	@awk -F ':.*## ' '/^[a-z0-9]+:.*## / {printf "make %-9s %s\n", $$1, $$2}' $(MAKEFILE_LIST)

demo: ## install what is missing and start a cluster on this machine
	@scripts/demo.sh

run: ## install what pgstead needs
	@scripts/setup.sh run

dev: ## install what the tests need
	@scripts/setup.sh dev

test: lint ## linters, types and tests, with real servers
	$(BIN)/pytest -n $(WORKERS) --dist loadfile --no-loadscope-reorder

lint: dev ## ruff, mypy, shellcheck
	$(BIN)/ruff check
	$(BIN)/ruff format --check
	$(BIN)/mypy
	MYPYPATH=bench $(BIN)/mypy bench scripts
	@if command -v shellcheck >/dev/null; then shellcheck $(SHELL_FILES); \
	else echo "shellcheck is not installed: shell scripts are only parsed"; \
	for file in $(SHELL_FILES); do bash -n "$$file" || exit 1; done; fi

e2e: long virtual ## long tests: restores, OpenStack, virtual machines that boot; skips what cannot run here

long: dev
	$(BIN)/pytest -n $(WORKERS) --dist loadfile --no-loadscope-reorder -m long

virtual: dev
	$(BIN)/pytest -m virtual --timeout 1800 --durations=10 tests/e2e/test_virtual_{systems,cluster,etcd,backup}.py

again: dev ## run the tests that failed last time, one after another
	env -u PGSTEAD_LONG_UNTIL -u PGSTEAD_VIRTUAL_UNTIL \
	$(BIN)/python scripts/again.py --timeout 1800 -m 'long or not long'

images: dev ## tests that build images, and run servers from container images on virtual machines
	$(BIN)/pytest -m virtual --timeout 1200 tests/e2e/test_image.py tests/e2e/test_container_images.py

unit: dev ## fast tests, without servers
	$(BIN)/pytest -n $(WORKERS) --dist loadfile --no-loadscope-reorder tests/unit

docs: dev ## write docs/stack-file.md from the models
	$(BIN)/python scripts/reference.py

bench: dev ## measure how fast pgstead is; also writes build/bench.json
	$(BIN)/python bench/run.py

drill: dev ## measure outages with different failover timings; also writes a page for each to build/
	$(BIN)/python bench/drill.py --rounds $(ROUNDS)

picture: dev ## draw the docs' pictures of the console and of terminals, from real runs
	$(BIN)/python scripts/picture.py --console
	$(BIN)/python scripts/picture.py

lock: ## update requirements.lock
	scripts/lock.sh

clean: ## delete caches and the virtual environment, but no stack's state
	rm -rf build dist .cache .hypothesis .mypy_cache .pytest_cache .ruff_cache .import_linter_cache
	find src tests scripts bench -name __pycache__ -type d -prune -exec rm -rf {} +
	rm -rf "$(VENV)"
