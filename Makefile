PYTHON ?= python3
BIN := .venv/bin

# Blocks of a megabyte go back to the system when they are freed (mallopt(3)): else some tests grow to gigabytes.
test test-all second-tier third-tier phases costs uncompiled quick lowest newest: export MALLOC_MMAP_THRESHOLD_ ?= 1048576

.PHONY: demo setup compile test test-all second-tier third-tier phases costs first-programs all-programs uncompiled quick programs lint check lowest newest newest-numpy prove prove-cluster bench reference docs

SHOWN := story payments clinical cluster commerce logistics media

# The development environment if there is one, else only what the demonstration runs.
DEMO_NEEDS := $(or $(wildcard .venv/ready),.venv/demo$(if $(filter cluster --nodes --nodes=3,$(DEMO)),-nats))

demo: $(DEMO_NEEDS)  ## an order from the click to the doorstep; DEMO="--port 8081" elsewhere, DEMO="payments --nodes 3" for a system
	@$(BIN)/python -m ropewalk demo $(if $(filter $(SHOWN),$(DEMO)),,story) $(DEMO) || { [ $$? -eq 1 ] && echo 'with options: make demo DEMO="$(or $(filter $(SHOWN),$(DEMO)),story) --port 8081"'; exit 1; }

setup: .venv/ready  ## install the development tools in .venv

compile: .venv/ready  ## compile the hot modules that have changed; a failure is an error only with SKIPS=fail
	@$(call compile,$(BIN))

compile = $(1)/python -m tools.compile || { [ "$$SKIPS" != fail ] && echo "Compiling failed, so Ropewalk runs as plain Python."; }

COMPILE_LEDGER := $(BIN)/python -c 'from ropewalk.systems.payments.warmup import warm_up_payments; warm_up_payments()'

PYTEST := $(BIN)/python -m pytest -q -n 4 --dist worksteal --durations 20 --durations-min 20

# $(call prepare,PROGRAMS): install and compile side by side.
prepare = $(MAKE) --no-print-directory --jobs 3 $(1) compile .venv/collected && $(COMPILE_LEDGER)

test:  ## the first tier: cheap cases, a seed of each simulation, some stories; TEST=tests/core runs all tests there
	@$(call prepare,$(if $(TEST),all-programs,first-programs))
	$(PYTEST) $(or $(TEST),--tier first)

test-all:  ## every test, with all outside programs
	@$(call prepare,all-programs)
	$(if $(TEST),,@$(MAKE) --no-print-directory uncompiled)
	$(PYTEST) $(TEST)

second-tier: uncompiled  ## after `make programs test`: a sample of each expensive test
	$(PYTEST) --tier second $(TEST)

third-tier:  ## further seeds, sizes and variants, and the longest runs on real nodes
	@$(call prepare,all-programs)
	$(PYTEST) --tier third $(TEST)

phases:  ## for .ci/run, which passes the options of tests/harness/phases.py
	$(PYTEST) $(TEST)

costs:  ## run tests, and record the costs that decide their tiers: make costs TEST=tests/core
	@$(call prepare,all-programs)
	$(PYTEST) --measure $(TEST)

# Only root gets programs unasked. For other users, the tests' last lines say what to install.
first-programs all-programs:
	@if [ "$$(id -u)" = 0 ] && command -v apt-get > /dev/null; then $(PYTHON) tests/harness/programs.py $(if $(filter first-%,$@),--first-tier) || true; fi

uncompiled: .venv/ready  ## the tests of the compiled modules, with their source instead
	ROPEWALK_COMPILED=0 $(BIN)/python -m pytest -q -n 2 --dist worksteal tests/app/database/transactions/test_timeouts.py $$($(BIN)/python -m tools.compile --tests)

# Numba holds NumPy back in constraints.txt. Users without the extra `fast` get the newest.
newest-numpy: compile .venv/collected  ## a sample of the tests that use NumPy, with its newest release and no Numba
	$(BIN)/python -m pip install --quiet --disable-pip-version-check --upgrade --target build/numpy numpy
	PYTHONPATH=$(CURDIR)/build/numpy NUMBA_DISABLE_JIT=1 $(BIN)/python -m pytest -q -n 2 --dist worksteal --tier quick \
		tests/systems/payments --ignore tests/systems/payments/test_jit.py tests/systems/logistics \
		tests/advice/test_capacity_model.py tests/app/database/test_ranking.py tests/core/test_columns.py

quick: compile .venv/collected  ## a sample of the tests, with no outside program; TEST=tests/app for its cheap tests that start no process
	@$(COMPILE_LEDGER)
	$(BIN)/python -m pytest -q -n 2 --dist worksteal --tier $(if $(TEST),unit $(TEST),quick)

programs:  ## install the outside programs that tests need; uses sudo for Debian's packages
	@$(PYTHON) tests/harness/programs.py

# Each worker of pytest would compile the ledger and the tests itself. Errors are shown when the tests run.
.venv/collected: .venv/ready
	@$(COMPILE_LEDGER) & $(BIN)/python -m pytest -q --collect-only > /dev/null; wait
	@touch $@

lint: .venv/ready  ## format, lint, types, layers
	$(BIN)/ruff format --check .
	$(BIN)/ruff check .
	$(BIN)/mypy
	$(BIN)/lint-imports

check: lint test  ## all of it

# What is newer by now of those that these need in turn is taken as it is.
lowest:  ## every test with the oldest dependencies that pyproject.toml allows
	$(PYTHON) -m venv .venv-lowest
	$(PYTHON) -c 'import tomllib; p = tomllib.load(open("pyproject.toml", "rb"))["project"]; print(*p["dependencies"], *p["optional-dependencies"]["fast"], sep="\n")' \
		| sed 's/>=/==/' > .venv-lowest/lowest.txt
	.venv-lowest/bin/python -m pip install --quiet --disable-pip-version-check -c .venv-lowest/lowest.txt --editable '.[dev]'
	.venv-lowest/bin/python -m pytest -q -n 2 $(TEST)

# Without the extras' upper bounds too, to learn when one can be raised. Unoptimized extensions build sooner.
newest:  ## the cheap tests that start no process, with the newest release of every dependency
	$(PYTHON) -m venv --clear .venv-newest
	$(PYTHON) -c 'import tomllib; p = tomllib.load(open("pyproject.toml", "rb"))["project"]; print(*p["dependencies"], *p["optional-dependencies"]["dev"], sep="\n")' \
		| sed 's/,<[0-9.]*//' > .venv-newest/newest.txt
	$(NEWEST_INSTALL) --upgrade --upgrade-strategy eager -r .venv-newest/newest.txt
	ROPEWALK_COMPILED=0 $(NEWEST_INSTALL) --no-deps --no-build-isolation --editable .
	@CFLAGS=-O0 $(call compile,.venv-newest/bin)
	.venv-newest/bin/python -m pytest -q -n 2 --dist worksteal --tier unit $(TEST)

NEWEST_INSTALL := .venv-newest/bin/python -m pip install --quiet --disable-pip-version-check --no-compile

# Every second seed has five partitions, so these are 2,000 of them; about three hours on two cores.
prove: compile  ## simulate each system under faults: make prove SEEDS=100
	$(BIN)/python -m ropewalk prove payments --seeds $(or $(SEEDS),4000)
	$(BIN)/python -m ropewalk prove bank --seeds $(or $(SEEDS),200)
	$(BIN)/python -m ropewalk prove coordination --seeds $(or $(SEEDS),4000)
	$(BIN)/python -m ropewalk prove commerce --seeds $(or $(SEEDS),4000)
	$(BIN)/python -m ropewalk prove logistics --seeds $(or $(SEEDS),4000)
	$(BIN)/python -m ropewalk prove branches --seeds $(or $(SEEDS),200)
	$(BIN)/python -m ropewalk prove subscribers --seeds $(or $(SEEDS),200)
	$(BIN)/python -m ropewalk prove media --seeds $(or $(SEEDS),400)
	$(BIN)/python -m ropewalk prove apps --seeds $(or $(SEEDS),1000)
	$(BIN)/python -m ropewalk prove attempts --seeds $(or $(SEEDS),200)
	$(BIN)/python -m ropewalk prove tests.app.state_machine.spanning_commands.contended:app --partitions 4 --seeds $(or $(SEEDS),1000)
	$(BIN)/python -m tests.generated --seeds $(or $(SEEDS),200)
	$(BIN)/python -m tests.deploys --seeds $(or $(SEEDS),200)
	PLAN_SEEDS=1000 $(BIN)/pytest tests/app/database/evolution/test_plans.py
	$(BIN)/python -m tests.effects --seeds $(or $(SEEDS),200)
	$(BIN)/python -m tests.effects.sharded_orders --seeds $(or $(SEEDS),50)

# Fifteen minutes each. A fault needs hosts with networks of their own: Linux with `ip`, and root or user namespaces.
prove-cluster: compile  ## two hours of faults on real nodes: make prove-cluster SECONDS=60
	for system in payments coordination commerce logistics; do \
		$(BIN)/python -m ropewalk prove $$system --nodes 3 --for $(or $(SECONDS),900) --faults kill,stop,cut,clock,disk \
			--html prove-$$system.html || exit 1; \
	done
	$(BIN)/python -m ropewalk prove payments --nodes 3 --fast-failover --for $(or $(SECONDS),300) --faults kill,stop,cut
	for shape in "--nodes 1" "--nodes 3 --regions --split-to 10" "--nodes 1 --partitions 2 --workers 2 --split-to 8" \
		"--nodes 1 --workers 4 --optimistic"; do \
		$(BIN)/python -m tests.soak $$shape --for $(or $(SECONDS),600) || exit 1; \
	done
	for shape in workers "workers --routed" "nodes --routed" "workers --lone" "nodes --lone" optimistic followers upgrade; do \
		$(BIN)/python -m tests.linearizable $$shape --for $(or $(SECONDS),120) || exit 1; \
	done
	$(BIN)/python -m tests.hosting
	$(BIN)/python -m tests.hosting --lead-on-traffic

bench: compile  ## measure: a table, a JSON file and a picture
	$(BIN)/python -m benchmarks $(BENCH)

reference: .venv/ready  ## write the generated pages, the options in the written ones, and the figures
	$(BIN)/python -m tools.reference.pages docs/reference

docs: reference  ## build the manual as a site in build/site; a broken link is an error
	$(BIN)/python -m sphinx --quiet --fresh-env --fail-on-warning --conf-dir tools/site --doctree-dir build/doctrees . build/site
	@echo "Open build/site/index.html"

# $(call install,FILE): install the pinned packages of FILE, and this folder, in .venv.
# It builds no extensions, so that `make demo` starts soon.
# pip would compile every module to bytecode, which takes most of its time. Python does it for those that are imported.
PIP_INSTALL := $(BIN)/python -m pip install --quiet --disable-pip-version-check --no-compile
define install
	@$(PIP_INSTALL) --require-hashes -r $(1) \
		|| { echo "The dependencies could not be installed. Check the network and the free space, and run make again."; exit 1; }
	@ROPEWALK_COMPILED=0 $(PIP_INSTALL) --no-deps --no-build-isolation --editable .
endef

$(BIN)/pip:
	@$(PYTHON) -c 'import sys; sys.exit(sys.version_info < (3, 15) and "Ropewalk needs Python 3.15 or newer: make PYTHON=python3.15")'
	@$(PYTHON) -m venv .venv

.venv/demo .venv/demo-nats: constraints.txt pyproject.toml | $(BIN)/pip
	@echo "Installing Ropewalk and its dependencies in .venv. This is done once."
	@$(BIN)/python .ci/pins.py $(if $(filter %-nats,$@),nats) > $@.txt
	$(call install,$@.txt)
	@touch .venv/demo $@

.venv/ready: constraints.txt pyproject.toml | $(BIN)/pip
	@echo "Installing Ropewalk, its extras and the development tools in .venv. This takes a minute or two, and is done once."
	$(call install,constraints.txt)
	@$(BIN)/python -m compileall -qq -j 0 .venv/lib || true  # Some packages ship files that are not meant to compile.
	@touch $@
