# `make demo` and `make test` do all the set-up by themselves. `make install` installs what running Conclave takes; the tools for
# checking and testing it come with the first target that needs them.
# `make help` lists the targets, from the comment after each one.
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

# An environment of another interpreter is out of date, whatever its age.
ifneq ($(shell scripts/install "$(PYTHON)" "$(VENV)" --fits && echo fits),fits)
  .PHONY: $(VENV)/.installed $(VENV)/.tools
endif

##@ Install and try
.PHONY: install tools demo demo-stop clean help

install: $(VENV)/.installed ## create .venv with what Conclave needs to run (PYTHON, VENV)

$(VENV)/.installed: pyproject.toml
	scripts/install "$(PYTHON)" "$(VENV)"
	touch $@

tools: $(VENV)/.tools ## add the tools for checks and tests

$(VENV)/.tools: pyproject.toml
	scripts/install "$(PYTHON)" "$(VENV)" dev
	touch $(VENV)/.installed $@

demo: install ## start a cluster of three nodes on this machine
	$(BIN)/python scripts/demo.py start

demo-stop: ## stop that cluster
	@if [ -x $(BIN)/python ]; then $(BIN)/python scripts/demo.py stop; fi

clean: ## remove .venv, build results and caches
	rm -rf $(VENV) build dist site .mypy_cache .ruff_cache .pytest_cache .hypothesis .import_linter_cache

help: ## list the targets
	@awk -F ':.*## ' '/^##@ / { print "\n" substr($$0, 5) } /^[a-z-]+:.*## / { printf "  %-18s%s\n", $$1, $$2 }' Makefile

##@ Check and test
.PHONY: test test-long test-ui check docs screenshots

test: tools ## run the checks and the tests
	scripts/test

test-long: tools ## run the slow tests that `make test` leaves out, and those of real nodes with the default workers
	scripts/servers
	$(BIN)/pytest -q -n 2 -m long
	VAULT_WORKERS= $(BIN)/pytest -q -n 2 -m "not long" tests/e2e/processes

test-ui: tools ## run all tests of the web interface, also in Chromium
	scripts/servers
	$(BIN)/pytest -q -n 2 --dist loadfile tests/api/ui tests/e2e/ui

check: tools ## run scripts/check, the gate for a commit
	scripts/check

docs: tools ## build the manual
	scripts/docs

screenshots: tools ## regenerate the pictures of the web interface
	scripts/servers
	$(BIN)/python -m tests.e2e.ui.screenshots

##@ Simulate and inject faults
.PHONY: simulate chaos kills failover soak orphans seals steady revocations fuzz-import

simulate: tools ## run more seeds of the simulator (SEEDS or HOURS)
	$(BIN)/python -m tests.simulator $(if $(HOURS),--hours $(HOURS),--seeds $(SEEDS))
	$(BIN)/python -m tests.simulator --nodes $(if $(HOURS),--hours $$(awk 'BEGIN { print $(HOURS) / 20 }'),--seeds $$(( ($(SEEDS) + 19) / 20 )))
	$(BIN)/python -m tests.simulator --workers $(if $(HOURS),--hours $$(awk 'BEGIN { print $(HOURS) / 20 }'),--seeds $$(( ($(SEEDS) + 19) / 20 )))
	$(BIN)/python -m tests.simulator --stores $(if $(HOURS),--hours $$(awk 'BEGIN { print $(HOURS) / 20 }'),--seeds $$(( ($(SEEDS) + 19) / 20 )))
	$(BIN)/python -m tests.simulator --standbys $(if $(HOURS),--hours $$(awk 'BEGIN { print $(HOURS) / 20 }'),--seeds $$(( ($(SEEDS) + 19) / 20 )))

chaos: tools ## inject random faults into real nodes (MINUTES, WORKERS, SEED, STORE, PLANT)
	$(if $(STORE),scripts/servers)
	scripts/chaos --minutes $(MINUTES) $(if $(WORKERS),--workers $(WORKERS)) $(if $(SEED),--seed $(SEED)) \
		$(if $(STORE),--store $(STORE)) $(if $(PLANT),--plant $(PLANT))

kills: tools ## kill random nodes (KILLS)
	$(BIN)/python -m tests.e2e.processes --kills $(KILLS)

failover: tools ## lose the leader in each way, and check the time to recover (ROUNDS)
	$(BIN)/python -m tests.e2e.processes --failover $(ROUNDS)

soak: tools ## check that memory, descriptors and disk level off under load (MINUTES, by default 30)
	$(BIN)/python -m tests.e2e.soak $(if $(filter-out file,$(origin MINUTES)),--minutes $(MINUTES))

orphans: tools ## look for orphaned accounts after faults (ROUNDS, ACCOUNTS)
	PATH=$$(scripts/programs providers consul=1.7 mongodb=8 nomad=1.11):$$PATH \
	$(BIN)/python -m tests.e2e.processes --orphans $(ROUNDS) --accounts $(ACCOUNTS)

seals: tools ## migrate and interrupt each automatic seal (ROUNDS, SEALS)
	$(BIN)/python -m tests.e2e.seals --rounds $(ROUNDS) $(SEALS)

steady: tools ## check that busy cores cause no election (STEADY_MINUTES, BURNERS)
	$(BIN)/python -m tests.e2e.processes --steady $(STEADY_MINUTES) --burners $(BURNERS)

revocations: tools ## check that every worker denies a revoked token
	REVOCATION_ROUNDS=10000 $(BIN)/pytest -q tests/workers/test_three_nodes.py -k revoked

fuzz-import: tools ## damage snapshots of Vault at each layer, and read them (MINUTES, SEED)
	$(BIN)/python -m tests.migration.fuzz --minutes $(MINUTES) $(if $(SEED),--seed $(SEED))

##@ Test with other programs
.PHONY: test-vault test-import test-terraform test-acme test-kubernetes test-providers test-stores test-events replay pki-roles

test-vault: tools ## test with Vault's client, agent and proxy
	tests/e2e/vault/run

test-import: tools ## import from Vault and OpenBao, also with kills (SEED)
	IMPORT_SEED="$(SEED)" tests/e2e/importing/run

test-terraform: tools ## test with Terraform
	tests/e2e/terraform/run

test-acme: tools ## test with ACME clients
	tests/e2e/acme/run

test-kubernetes: tools ## test with a Kubernetes API server
	tests/e2e/kubernetes/run

test-providers: tools ## test with moto, Consul, Nomad and MongoDB, beside Vault
	tests/e2e/providers/run

test-stores: tools ## test nodes on PostgreSQL and etcd
	tests/e2e/stores/run

test-events: tools ## test events, webhooks, reports, the audit chain, traces and the dashboard
	tests/e2e/events/run

replay: tools ## compare responses with Vault's and OpenBao's
	$(BIN)/python -m tests.compat.replay --vault "$$(scripts/programs vault vault=2.0.1)/vault"

pki-roles: tools ## try random pki roles and requests, also on OpenBao
	$(BIN)/python -m tests.engines.pki.random_roles

##@ Test deployments
.PHONY: test-chart test-compose test-systemd test-setup

test-chart: tools ## validate the Helm chart and run its pods (VALUES)
	CHART_VALUES="$(VALUES)" tests/e2e/chart/run

test-compose: tools ## run the containers of both compose files
	tests/e2e/compose/run raft
	tests/e2e/compose/run postgresql

test-systemd: tools ## run the service under systemd
	tests/e2e/deploy/systemd

test-setup: tools ## run the set-up tutorial on three machines
	tests/e2e/deploy/setup

##@ Measure (all but the first two also update docs/reference/performance.md)
.PHONY: bench bench-check bench-goals bench-distance bench-standby bench-idle bench-peer bench-failover bench-engines bench-workers bench-growth bench-floors bench-barrier bench-namespaces bench-search bench-lists bench-import bench-agent bench-signer bench-stores bench-events stress

WITH_VAULT = PATH="$$(scripts/programs vault vault=2.0.1):$$PATH"
SOME_OR_RECORD = $(if $(FIGURES),--operations $(FIGURES),--record)
# A missed goal fails the target, but its figures are on the page.
THEN_PAGES = $(1); status=$$?; $(BIN)/python -m bench.pages && exit $$status

bench: tools ## measure each layer and each operation
	scripts/bench
	scripts/bench --large

bench-check: tools ## fail if a layer has become slower
	$(BIN)/python -m bench.check

bench-goals: tools ## compare the headline operations with Vault and OpenBao; fail if a goal is missed (FIGURES)
	scripts/bench --help >/dev/null
	$(call THEN_PAGES,$(WITH_VAULT) $(BIN)/python -m bench.comparisons.goals $(SOME_OR_RECORD))

bench-distance: tools ## compare with Vault and OpenBao, with 1 ms between the nodes (FIGURES)
	scripts/bench --help >/dev/null
	$(WITH_VAULT) $(BIN)/python -m bench.comparisons.distance $(SOME_OR_RECORD)
	$(BIN)/python -m bench.pages

bench-standby: tools ## compare the leader's CPU for writes through a standby with the last release's; fail if a goal is missed (FIGURES)
	scripts/bench --help >/dev/null
	$(call THEN_PAGES,$(BIN)/python -m bench.comparisons.standby $(SOME_OR_RECORD))

bench-idle: tools ## compare a node's start, idle memory and idle CPU with the last release's; fail if a goal is missed
	$(call THEN_PAGES,$(BIN)/python -m bench.idle --record)

bench-peer: tools ## compare the other requests, and restarts, with Vault and OpenBao
	$(WITH_VAULT) scripts/bench --record --peer
	$(WITH_VAULT) scripts/bench --record --peer --large
	$(BIN)/python -m bench.pages

bench-failover: tools ## measure each kind of failover (ROUNDS)
	$(BIN)/python -m bench.failover --record --rounds $(ROUNDS)
	$(BIN)/python -m bench.pages

bench-engines: tools ## measure logins, certificates, signatures and database credentials
	scripts/servers wrk
	$(BIN)/python -m bench.logins --record
	$(BIN)/python -m bench.certificates --record
	$(BIN)/python -m bench.certificate_store --record --sizes 1000000
	$(BIN)/python -m bench.signatures --record --rounds 3
	$(BIN)/python -m bench.accounts --record --expiring 10000 --leases 1000000
	$(BIN)/python -m bench.pages

bench-workers: tools ## measure 1 to 16 workers
	scripts/bench --help >/dev/null
	$(BIN)/python -m bench.workers --record
	$(BIN)/python -m bench.pages

bench-growth: tools ## measure more secrets, connections, nodes, bytes and leases (GROWTH)
	scripts/bench --record --growth $(GROWTH)
	$(BIN)/python -m bench.pages

bench-floors: tools ## measure where a request's time goes
	scripts/bench --record --floors
	$(BIN)/python -m bench.pages

bench-barrier: tools ## measure the barrier and each layer above it; fail if it is too much slower than AES-GCM
	scripts/bench --help >/dev/null
	$(call THEN_PAGES,$(BIN)/python -m bench.barrier --record)

bench-namespaces: tools ## compare one namespace with many
	$(BIN)/python -m bench.namespaces --record
	$(BIN)/python -m bench.pages

bench-search: tools ## measure search and paged listings with 100,000 secrets
	$(BIN)/python -m bench.search --record
	$(BIN)/python -m bench.pages

bench-lists: tools ## compare pages of a large and a small folder; fail if they differ by more than a factor of two
	scripts/servers wrk
	$(call THEN_PAGES,$(BIN)/python -m bench.comparisons.lists --record)

bench-import: tools ## measure the import of 100,000 secrets and 100,000 tokens
	scripts/servers wrk
	$(BIN)/python -m bench.importing --record
	$(BIN)/python -m bench.pages

bench-agent: tools ## compare the agent's memory with OpenBao's
	$(BIN)/python -m bench.agent --record
	$(BIN)/python -m bench.pages

bench-signer: tools ## compare Kubernetes' token requests with the signer and with a key file
	scripts/servers wrk
	PATH="$$(scripts/programs kubernetes kubernetes-server=1.34 kubernetes-client=1.34 kubernetes-helm=4 etcd):$$PATH" \
		$(BIN)/python -m bench.signer --record
	$(BIN)/python -m bench.pages

bench-stores: tools ## compare with Vault on PostgreSQL and etcd, and start nodes with 1,000,000 secrets
	scripts/servers wrk
	$(WITH_VAULT) $(BIN)/python -m bench.stores --record
	$(BIN)/python -m bench.pages

bench-events: tools ## measure events, read times and the audit chain; fail if a figure exceeds its limit (FIGURES)
	scripts/servers wrk
	$(BIN)/python -m bench.observing $(if $(FIGURES),--figures $(FIGURES),--record)
	$(BIN)/python -m bench.pages

stress: tools ## measure large data sets; fail if a figure exceeds its limit
	scripts/bench --record --stress
	$(BIN)/python -m bench.pages
