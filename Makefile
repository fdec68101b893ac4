# `make demo` and `make test` do all the set-up by themselves. `make install` installs what running Conclave takes; the tools for
# checking and testing it come with the first target that needs them.
# Without PYTHON, scripts/install keeps the environment's interpreter, or chooses one for a new environment.
PYTHON ?=
VENV := .venv
BIN := $(VENV)/bin
SEEDS ?= 300
MINUTES ?= 10
KILLS ?= 50
ROUNDS ?= 10
STEADY_MINUTES ?= 30
BURNERS ?= 6
GROWTH ?= secrets=1000,10000,100000,1000000 connections=1,4,16,64,256,1024 nodes=1,3,5 values=100,1000,10000,65536 leases=100,10000,100000,1000000

.PHONY: install tools demo demo-stop test test-long check docs simulate replay pki-roles chaos kills failover orphans seals steady test-acme test-vault test-terraform test-kubernetes test-chart test-compose test-systemd test-setup bench bench-peer bench-growth bench-floors bench-agent bench-check stress clean

# An environment of another interpreter is out of date, whatever its age.
ifneq ($(shell scripts/install "$(PYTHON)" "$(VENV)" --fits && echo fits),fits)
  .PHONY: $(VENV)/.installed $(VENV)/.tools
endif

install: $(VENV)/.installed

$(VENV)/.installed: pyproject.toml
	scripts/install "$(PYTHON)" "$(VENV)"
	touch $@

tools: $(VENV)/.tools

$(VENV)/.tools: pyproject.toml
	scripts/install "$(PYTHON)" "$(VENV)" dev
	touch $(VENV)/.installed $@

demo: install
	$(BIN)/python scripts/demo.py start

demo-stop:
	@if [ -x $(BIN)/python ]; then $(BIN)/python scripts/demo.py stop; fi

test: tools
	scripts/test

test-long: tools
	scripts/servers
	$(BIN)/pytest -q -n 2 -m long

check: tools
	scripts/check

docs: tools
	scripts/docs

simulate: tools
	$(BIN)/python -m tests.simulator $(if $(HOURS),--hours $(HOURS),--seeds $(SEEDS))
	$(BIN)/python -m tests.simulator --nodes $(if $(HOURS),--hours $$(awk 'BEGIN { print $(HOURS) / 20 }'),--seeds $$(( ($(SEEDS) + 19) / 20 )))
	$(BIN)/python -m tests.simulator --workers $(if $(HOURS),--hours $$(awk 'BEGIN { print $(HOURS) / 20 }'),--seeds $$(( ($(SEEDS) + 19) / 20 )))

replay: tools
	$(BIN)/python -m tests.compat.replay --vault "$$(scripts/programs vault vault=2.0.1)/vault"

pki-roles: tools
	$(BIN)/python -m tests.engines.pki.random_roles

chaos: tools
	scripts/chaos --minutes $(MINUTES) $(if $(WORKERS),--workers $(WORKERS)) $(if $(SEED),--seed $(SEED))

kills: tools
	$(BIN)/python -m tests.e2e.processes --kills $(KILLS)

failover: tools
	$(BIN)/python -m tests.e2e.processes --failover $(ROUNDS)

orphans: tools
	$(BIN)/python -m tests.e2e.processes --orphans $(ROUNDS)

seals: tools
	$(BIN)/python -m tests.e2e.seals --rounds $(ROUNDS) $(SEALS)

steady: tools
	$(BIN)/python -m tests.e2e.processes --steady $(STEADY_MINUTES) --burners $(BURNERS)

test-acme: tools
	tests/e2e/acme/run

test-vault: tools
	tests/e2e/vault/run

test-terraform: tools
	tests/e2e/terraform/run

test-kubernetes: tools
	tests/e2e/kubernetes/run

test-chart: tools
	CHART_VALUES="$(VALUES)" tests/e2e/chart/run

test-compose: tools
	tests/e2e/compose/run

test-systemd: tools
	tests/e2e/deploy/systemd

test-setup: tools
	tests/e2e/deploy/setup

bench: tools
	scripts/bench

bench-peer: tools
	scripts/bench --peer
	$(BIN)/python -m bench.pages

bench-growth: tools
	scripts/bench --name growth --growth $(GROWTH)
	$(BIN)/python -m bench.pages

bench-floors: tools
	scripts/bench --floors
	$(BIN)/python -m bench.pages

bench-agent: tools
	$(BIN)/python -m bench.agent

.PHONY: bench-workers revocations
bench-workers: tools
	scripts/bench --help >/dev/null
	$(BIN)/python -m bench.workers
	$(BIN)/python -m bench.pages

revocations: tools
	REVOCATION_ROUNDS=10000 $(BIN)/pytest -q tests/workers/test_three_nodes.py -k revoked

.PHONY: bench-namespaces
bench-namespaces: tools
	$(BIN)/python -m bench.namespaces

bench-check: tools
	$(BIN)/python -m bench.check

stress: tools
	scripts/bench --stress
	$(BIN)/python -m bench.pages

clean:
	rm -rf $(VENV) build dist site .mypy_cache .ruff_cache .pytest_cache .hypothesis .import_linter_cache
