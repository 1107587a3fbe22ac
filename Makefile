# Two commands matter: `make demo` and `make test`. `make help` lists the others.
SHELL := /bin/bash
.DEFAULT_GOAL := help
.NOTPARALLEL:
.PHONY: help demo run tools dev test slow servers production virtual exhaustive machines lowest full again lint unit docs site package bench picture lock clean

VENV := $(shell scripts/setup.sh path)
BIN := $(VENV)/bin
# A cluster takes processor time while it is idle, and misses its deadlines if it gets none.
WORKERS ?= $(shell nproc)
# Each worker would otherwise compile all tests again.
PYTEST = env -u PYTHONDONTWRITEBYTECODE $(BIN)/pytest --durations=20 --junitxml=build/$@.xml $(TEST_OPTIONS)
PARALLEL = -n $(WORKERS)
# Finds names that only Linux has, in the files that can use them and run on the operator's computer.
# Without their imports, it takes seconds even with an empty cache.
AS_ON_MACOS = --platform darwin --config-file= --cache-dir .mypy_cache/darwin --check-untyped-defs \
	--follow-imports skip --ignore-missing-imports --disable-error-code={call-arg,has-type,misc} \
	$(shell grep -rlE --include '*.py' \
	'^ *(import|from) (errno|fcntl|os|psutil|resource|select|selectors|signal|socket|time)\b' src \
	| grep -vE 'pgstead/(agent|platforms/local)/') \
	src/pgstead/agent/{alerts/{delivery,notifier},backups/storage,common/{process,wait}}.py
# A sample that uses every dependency.
WITH_LOWEST := tests/acceptance/test_lifecycle.py tests/e2e/test_libvirt_macos.py \
	tests/unit/cli/test_{arguments,first_plan,help,plan_view,progress,status_watch,up,without_a_file}.py \
	tests/unit/{certificates/test_certificates,spec/test_loader,engine_store/test_{export,state}}.py \
	tests/unit/{libvirt/test_{errors,events,hosts},openstack/test_{connection,errors,observing}}.py
SHELL_FILES := .ci/run $(wildcard scripts/*.sh)

help: ## list these commands
	@awk -F ':.*## ' '/^[a-z0-9]+:.*## / {printf "make %-10s %s\n", $$1, $$2}' $(MAKEFILE_LIST)

demo: ## install what is missing and start a cluster on this machine
	@scripts/demo.sh

run: ## install what pgstead needs
	@scripts/setup.sh run

tools: ## install what `make test` needs
	@scripts/setup.sh tools

dev: ## install what all tests need
	@scripts/setup.sh dev

test: lint ## linters, types, the manual, the fast tests, and the life of one real cluster
	$(PYTEST) $(PARALLEL) -m '(not (real or slow) or quick) and not exhaustive'

lint: tools ## ruff, mypy, shellcheck
	$(BIN)/ruff check
	$(BIN)/ruff format --check
	$(BIN)/mypy
	@$(BIN)/mypy $(AS_ON_MACOS)
	@if command -v shellcheck >/dev/null; then shellcheck $(SHELL_FILES); \
	else echo "shellcheck is not installed: shell scripts are only parsed"; \
	for file in $(SHELL_FILES); do bash -n "$$file" || exit 1; done; fi

slow: dev ## the tests without servers that `make test` leaves out
	$(PYTEST) $(PARALLEL) -m 'slow and not (real or exhaustive)'

unit: dev ## only the tests without servers, fast and slow
	$(PYTEST) $(PARALLEL) -m 'not real and not exhaustive'

servers: dev ## most features with real servers, also on three hosts and on OpenStack
	$(PYTEST) $(PARALLEL) -m 'real and not (quick or alone or virtual or exhaustive)' tests/{acceptance,contract,e2e}

# With default timings, the agents take a leader that waits for a processor for a lost one.
production: dev ## the stack of docs/production.md on three hosts, with everything on
	$(PYTEST) -m 'alone and not exhaustive' tests/acceptance/production

virtual: dev ## one virtual machine on libvirt: a standalone PostgreSQL server
	$(PYTEST) -m 'virtual and not exhaustive' tests/e2e

exhaustive: dev ## kills at every step, other releases of Debian, and other variants
	$(PYTEST) $(PARALLEL) -m 'exhaustive and not (virtual or alone)'
	$(PYTEST) -m 'exhaustive and alone' tests/acceptance/production

# Emulated clusters miss their deadlines if anything runs beside them.
machines: dev ## all virtual machines and images, those of `make virtual` included
	$(PYTEST) -m virtual

lowest: dev ## the oldest dependencies that pyproject.toml allows: some fast tests, and one real cluster
	$(BIN)/python -m venv --clear $(VENV)/lowest
	$(BIN)/python scripts/requirements.py lowest >$(VENV)/lowest/wanted
	$(VENV)/lowest/bin/pip install --quiet --use-pep517 --requirement $(VENV)/lowest/wanted --editable .
	$(subst $(BIN),$(VENV)/lowest/bin,$(PYTEST)) $(PARALLEL) $(WITH_LOWEST)

full: test slow servers production exhaustive machines lowest package ## all tests

again: tools ## repeat the known flaky tests that have just failed, one after another
	@test -s build/again.txt || { echo "no test can be repeated: see the failures above"; exit 1; }
	@sed 's/^/REPEATED: /' build/again.txt
	$(PYTEST) @build/again.txt

docs: tools ## generate the reference pages of the commands and of the stack file
	$(BIN)/python scripts/command_reference.py
	$(BIN)/python scripts/reference.py

site: tools ## build the manual: open build/site/index.html in a browser
	NO_MKDOCS_2_WARNING=1 $(BIN)/mkdocs build

package: run ## build the sdist and from it the wheel into dist/, and try the wheel in a new environment
	scripts/package.sh $(BIN)/python

bench: dev ## measure the table of docs/benchmarks.md; ROWS picks some groups, and ROUNDS how often
	$(BIN)/python bench/run.py $(ROWS) $(if $(ROUNDS),--rounds $(ROUNDS))

picture: dev ## draw the docs' pictures of the console and of terminals, from real runs
	$(BIN)/python scripts/picture.py --console
	$(BIN)/python scripts/picture.py

lock: ## update requirements.lock to the newest versions
	scripts/lock.sh --upgrade

clean: ## delete caches and the virtual environment, but no stack's state
	rm -rf build dist .cache .hypothesis .mypy_cache .pytest_cache .ruff_cache .import_linter_cache
	find src tests scripts bench -name __pycache__ -type d -prune -exec rm -rf {} +
	rm -rf "$(VENV)"
