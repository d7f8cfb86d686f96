# `make` without a target lists the everyday ones. Everything runs in .venv, which is created on first use.
# A line "##@ GROUP TITLE" begins a section, which `make help-GROUP` lists.
SHELL := /bin/bash
.DEFAULT_GOAL := help

PY := .venv/bin/python
SOURCES := $(wildcard node operator tests bench scripts/release scripts/site scripts/install_locked.py)
# Parallel test processes: more than the cores, because tests also wait. 0 runs all tests in one process, for a debugger.
WORKERS := 4
# SHARD=2/4 runs the second quarter of the test files.
SHARD := 1/1
PYTEST = $(PY) -m pytest -n $(WORKERS) --dist worksteal --shard=$(SHARD)
# One more process, for the tests in tests/waiting.txt. WAITING_WORKER= runs them among the others.
WAITING_WORKER = $(if $(filter-out 0,$(WORKERS)),-n $$(($(WORKERS) + 1)) --waiting-worker)
# Which threads `make test-races` pauses at random: see tests/support/thread_jitter/sitecustomize.py.
WHO := others
# JITTER=1 pauses threads in the same way in `make failover` and `make quiet`.
STRESS = $(if $(JITTER),PYTHONPATH=tests:$(CURDIR)/tests/support/thread_jitter KINGBUS_STUMBLING=others,PYTHONPATH=tests) $(PY)
# The number of seeds that `make soak` runs.
SEEDS := 100000
# Many container images set this, which would make every process that a test starts recompile all of Kingbus.
unexport PYTHONDONTWRITEBYTECODE

##@ everyday Everyday

.PHONY: demo
demo: ## run a source, three nodes and a replica on this machine, and kill the leader (ARGS="--flavor mariadb")
	@scripts/venv demo
	.venv/bin/kingbus demo $(ARGS)

# With ARGS, the selected tests fetch what they need. The first run compiles the tests once, and not in every worker.
.PHONY: test
test: WORKERS := 3
test: venv ## the unit tests, and the main features once on real parts; ARGS="tests/unit -k gtid" selects any tests, WORKERS=0 runs one at a time
	$(if $(ARGS),,PYTHONPATH=tests $(PY) -m support.tools.fetch --quick)
	@$(if $(ARGS)$(wildcard tests/unit/__pycache__),,echo "Compiling the tests"; $(PY) -m pytest --part quick --collect-only >/dev/null || true)
	$(PYTEST) $(or $(ARGS),--part quick)

.PHONY: test-unit
test-unit: venv ## the unit tests, which need no servers
	$(PYTEST) --slice tests/unit $(ARGS)

.PHONY: test-rest
test-rest: venv servers programs ## the other tests that CI runs: every fault and special case, on real parts
	$(PYTEST) $(WAITING_WORKER) --part rest $(ARGS)

.PHONY: lint
lint: venv ## ruff on all code; mypy --strict and the import layers on node/ and operator/
	$(PY) -m ruff check $(SOURCES)
	$(PY) -m ruff format --check $(SOURCES)
	$(PY) -m mypy node operator
	.venv/bin/lint-imports

.PHONY: format
format: venv ## apply the fixes and formatting of ruff
	$(PY) -m ruff check --fix $(SOURCES)
	$(PY) -m ruff format $(SOURCES)

.PHONY: docs
docs: venv ## regenerate the reference pages, the expected command output and the Raft scenarios
	KINGBUS_WRITE_GOLDEN=1 $(PY) -m pytest -q tests/unit/cli tests/unit/admin/test_http_reference.py tests/unit/docs/test_*_reference.py tests/simulation/test_stories.py

.PHONY: site
site: ## build the manual as a site that works offline, in build/site; a broken link fails
	@scripts/venv site
	@rm -rf build/site build/doctrees
	.venv/bin/sphinx-build --quiet --nitpicky --fail-on-warning --conf-dir scripts/site --doctree-dir build/doctrees docs build/site
	@echo "Open file://$(CURDIR)/build/site/index.html"

.PHONY: e2e
e2e: venv servers ## test on a real Kubernetes: E2E_USE_KUBECONFIG=1, kind, or a local one (root); ARGS="-k drain"
	PYTHONPATH=tests $(PY) -m e2e.run test $(ARGS)

.PHONY: clean
clean: ## remove caches and build products (keeps .venv and the servers)
	rm -rf build dist .pytest_cache .mypy_cache .ruff_cache .hypothesis .import_linter_cache
	find . -name __pycache__ -not -path './.venv/*' -prune -exec rm -rf {} +

##@ help More targets

# Lists the sections of the groups that match the regular expression $(1).
list_targets = awk -F ':.*\#\# ' -v groups='^($(1))$$' ' \
	/^\#\#@ / {split($$0, words, " "); shown = words[2] ~ groups; sub(/^[^ ]+ [^ ]+ /, ""); if (shown) printf "\n%s\n", $$0; next} \
	shown && /^[a-z0-9-]+:.*\#\# / {printf "  make %-17s %s\n", $$1, $$2}' $(MAKEFILE_LIST)

.PHONY: help
help: ## list the everyday targets
	@$(call list_targets,everyday|help)

.PHONY: help-tests
help-tests: ## list the other tests, and those of one part
	@$(call list_targets,tests)

.PHONY: help-stress
help-stress: ## list the long runs with faults
	@$(call list_targets,stress)

.PHONY: help-bench
help-bench: ## list the benchmarks
	@$(call list_targets,bench)

.PHONY: help-build
help-build: ## list the targets for set-up, generated files and releases
	@$(call list_targets,build)

.PHONY: help-all
help-all: ## list all targets
	@$(call list_targets,.*)

##@ build Set-up, which the other targets do when they need it

.PHONY: venv
venv: ## create .venv with the locked dependencies and an editable install
	@scripts/venv

.PHONY: servers
servers: venv ## fetch MySQL and MariaDB into a cache directory outside the tree
	$(PY) -m kingbus_node.demo.servers

.PHONY: programs
programs: venv ## fetch everything else that tests run (Kubernetes, helm, an S3 server and more) into the same cache
	PYTHONPATH=tests $(PY) -m support.tools.fetch

##@ tests The other tests

.PHONY: test-all
test-all: venv servers programs ## `test` and `test-rest`, with every flavour and size
	$(PYTEST) $(ARGS)

##@ tests Tests of one part

.PHONY: test-kube
test-kube: venv programs ## test the operator against a real kube-apiserver and etcd
	$(PY) -m pytest tests/operator $(ARGS)

.PHONY: test-deploy
test-deploy: venv programs ## test the chart with helm
	$(PY) -m pytest tests/packaging $(ARGS)

.PHONY: test-clients
test-clients: venv servers ## test every client, including those that must be built (needs go, mvn and npm)
	$(PY) -m pytest tests/clients --all-clients --timeout=900 $(ARGS)

.PHONY: test-conda
test-conda: venv servers ## run `kingbus demo` on conda-forge's Python (ARGS="--flavor mariadb")
	PYTHONPATH=tests $(PY) -m support.tools.conda_python $(ARGS)

.PHONY: test-pods
test-pods: venv servers programs ## test the deployed operator with real nodes as pods (root only)
	$(PY) -m pytest tests/operator/test_real_pods.py --on-request --timeout=1800 $(ARGS)

.PHONY: test-image
test-image: venv ## build the image with buildah and run it as Kubernetes would (root only)
	$(PY) -m pytest tests/packaging/test_image.py --on-request --timeout=1800 $(ARGS)

.PHONY: test-big
test-big: venv servers ## send 1 GiB transactions and a file over 4 GiB through a cluster (needs 25 GB of disk)
	$(PY) -m pytest -s tests/integration/cluster/test_big_transactions.py tests/integration/serve/test_files_beyond_4_gib.py --on-request --timeout=3600 $(ARGS)

.PHONY: e2e-up
e2e-up: venv ## start a Kubernetes that later runs of `make e2e` reuse
	PYTHONPATH=tests $(PY) -m e2e.run up

.PHONY: e2e-down
e2e-down: venv ## remove that Kubernetes
	PYTHONPATH=tests $(PY) -m e2e.run down

##@ stress Long runs with faults

.PHONY: chaos
chaos: venv servers ## inject one or two faults at a time into a cluster under load (ARGS="--minutes 30 --seed 7 --flavor mariadb")
	PYTHONPATH=tests $(PY) -m stress.chaos $(ARGS)

.PHONY: test-kills
test-kills: venv servers ## kill, pause and partition a real cluster, comparing all data after each round (ARGS="--rounds 20")
	PYTHONPATH=tests $(PY) -m stress.chaos --kills --rounds 20 $(ARGS)

.PHONY: failover
failover: venv servers ## lose sources under random work and binlog formats, and compare all rows of all servers (ARGS="--rounds 50 --release mysql-8.0")
	$(STRESS) -m stress.failovers $(ARGS)

.PHONY: hosts
hosts: venv ## follow the README on hosts with systemd and ssh, and inject faults under a client of HAProxy (root only; ARGS="--rounds 50 --flavor mariadb")
	PYTHONPATH=tests $(PY) -m stress.hosts $(ARGS)

.PHONY: leader-changes
leader-changes: venv servers ## change the cluster's leader 200 times under account changes, DDL and writes (ARGS="--release mariadb-10.11")
	$(STRESS) -m stress.leader_changes $(ARGS)

.PHONY: quiet
quiet: venv servers ## run a protected source under load for an hour, with harmless stalls; no client may see an error (JITTER=1 ARGS="--flavor mariadb")
	$(STRESS) -m stress.quiet $(ARGS)

.PHONY: restarts
restarts: venv servers ## restart the source under load without a drain; no restart may pass for a crash (ARGS="--rounds 50 --flavor mariadb")
	PYTHONPATH=tests $(PY) -m stress.restarts $(ARGS)

.PHONY: switches
switches: venv servers ## restart, switch and fail over the source under real CDC clients and a model reader (needs go, mvn and npm; ARGS="--rounds 50 --flavor mariadb")
	PYTHONPATH=tests $(PY) -m stress.switches $(ARGS)

.PHONY: settings
settings: venv servers ## give the source random settings, and compare an application's answers after each kind of takeover (ARGS="--release mariadb-10.11")
	$(STRESS) -m stress.settings $(ARGS)

.PHONY: archives
archives: venv servers ## make uploads to an S3 server fail, and kill leaders meanwhile (ARGS="--rounds 30 --flavor mariadb")
	PYTHONPATH=tests $(PY) -m stress.archive_uploads $(ARGS)

.PHONY: restores
restores: venv servers ## undo mistakes, and restore servers and tables to 50 random points, with kills, and compare with the source (ARGS="--flavor mariadb")
	PYTHONPATH=tests $(PY) -m stress.restores $(ARGS)

.PHONY: undos
undos: venv servers ## undo random mistakes after random later work, and compare with a model and a twin (ARGS="--seeds 20 --release mariadb-10.11")
	PYTHONPATH=tests $(PY) -m stress.undos $(ARGS)

.PHONY: copies
copies: venv servers ## back up, restore and verify random schemas and values (ARGS="--rounds 20 --release mysql-8.4")
	PYTHONPATH=tests $(PY) -m stress.copies $(ARGS)

# The duration of `make differential` and `make hostile`.
MINUTES := 10
.PHONY: differential
differential: venv servers ## compare dumps, logins, idle sessions and heartbeats at a source and a node (MINUTES=30)
	PYTHONPATH=tests $(PY) -m stress.differential --minutes $(MINUTES) $(ARGS)

.PHONY: hostile
hostile: venv servers ## run malformed sources, clients and API servers against Kingbus (MINUTES=30 ARGS="--seed 7")
	PYTHONPATH=tests $(PY) -m stress.hostile --minutes $(MINUTES) $(ARGS)

.PHONY: fuzz
fuzz: venv ## run the property tests with new examples, for longer
	$(PY) -m pytest tests/unit --hypothesis-profile=fuzz --timeout=0 -m fuzz $(ARGS)

.PHONY: test-races
test-races: venv servers $(if $(ARGS),,programs) ## look for races by pausing threads at random (WHO=tests pauses those of the tests)
	PYTHONPATH=tests/support/thread_jitter KINGBUS_STUMBLING=$(WHO) $(PYTEST) --timeout=900 $(ARGS)

.PHONY: soak
soak: venv ## run both simulators on many seeds; with ARGS, only that of Raft (SEEDS=100000 ARGS="--first 5000 --jobs 2")
	$(PY) -m tests.simulation --seeds $(SEEDS) $(ARGS)
	$(if $(ARGS),,$(MAKE) soak-failover)

.PHONY: soak-failover
soak-failover: venv ## run the failover simulator on many seeds (SEEDS=50000 ARGS="--jobs 2"); ARGS="--seed 7" prints one history
	PYTHONPATH=tests $(PY) -m simulation.failover --seeds $(SEEDS) $(ARGS)

.PHONY: guards
guards: venv ## remove each guard of failover in turn, and list those that no test or seed notices (ARGS="--only promotion.py")
	PYTHONPATH=tests nice $(PY) -m simulation.guards $(ARGS)

.PHONY: explore
explore: venv ## check the Raft core in every order of events, within small bounds
	$(PY) -m tests.simulation.explore

##@ bench Benchmarks

.PHONY: bench-quick
bench-quick: venv servers ## scanning, ingest and serving, compared with reading from the source
	PYTHONPATH=tests $(PY) -m bench.quick $(ARGS)

.PHONY: bench-live
bench-live: venv ## semi-sync commits and reader lag, compared with MySQL alone (ARGS="--help")
	PYTHONPATH=tests $(PY) -m bench.live $(ARGS)

.PHONY: bench-managed
bench-managed: venv servers ## the leader's CPU time per commit with 10 managed servers, compared with 2 (root only)
	PYTHONPATH=tests $(PY) -m bench.managed_servers $(ARGS)

.PHONY: bench-serve
bench-serve: venv servers ## readers that catch up, compared with reading from the source (ARGS="--help")
	PYTHONPATH=tests $(PY) -m bench.serve $(ARGS)

.PHONY: bench-filters
bench-filters: venv servers ## bytes and catching up for a user with a table filter, compared with mysqld (ARGS="--help")
	PYTHONPATH=tests $(PY) -m bench.filters $(ARGS)

.PHONY: bench-startup
bench-startup: venv ## the CPU time of a node's start, compared with importing its libraries
	PYTHONPATH=tests $(PY) -m bench.startup $(ARGS)

.PHONY: bench-pass-through
bench-pass-through: venv servers ## mysqldump through a node, compared with mysqldump at the source
	PYTHONPATH=tests $(PY) -m bench.passthrough $(ARGS)

.PHONY: bench-raft
bench-raft: venv servers ## consensus and catch-up, compared with no Raft (ARGS="--megabytes 256")
	PYTHONPATH=tests $(PY) -m bench.raft $(ARGS)

.PHONY: bench-failover
bench-failover: venv servers ## how long a replica waits when the leader changes (ARGS="--rounds 20")
	PYTHONPATH=tests $(PY) -m bench.failover $(ARGS)

.PHONY: bench-promotion
bench-promotion: venv servers ## how long writes stop in a switchover, and in a failover compared with Group Replication (ARGS="--help")
	PYTHONPATH=tests $(PY) -m bench.promotion $(ARGS)

.PHONY: bench-takeover
bench-takeover: venv servers ## how long writes stop when a standby takes over, compared with a switchover (ARGS="--help")
	PYTHONPATH=tests $(PY) -m bench.takeover $(ARGS)

.PHONY: bench-appliers
bench-appliers: venv servers ## a replica's rate with more parallel workers, compared with the server's default (root only)
	PYTHONPATH=tests $(PY) -m bench.appliers $(ARGS)

.PHONY: bench-rewind
bench-rewind: venv servers ## rejoin --rewind with 10 MB and 1 GB of tables, compared with --rebuild (ARGS="--flavor mariadb")
	PYTHONPATH=tests $(PY) -m bench.rewind $(ARGS)

.PHONY: bench-undo
bench-undo: venv servers ## binlogs undo of 1,000 rows in 10 MB and 1 GB, also with --spare, and of a million rows compared with a dump (ARGS="--help")
	PYTHONPATH=tests $(PY) -m bench.undo $(ARGS)

.PHONY: bench-archive
bench-archive: venv servers ## backups, restores, comparisons, and what an archive costs (ARGS="backup tables restore memory --gigabytes 1")
	PYTHONPATH=tests $(PY) -m bench.archive $(ARGS)

.PHONY: bench-age
bench-age: venv servers ## requests, CPU and memory on an archive of a year, compared with a tenth of that (ARGS="--help")
	PYTHONPATH=tests $(PY) -m bench.age $(ARGS)

.PHONY: bench-search
bench-search: venv servers ## binlogs search, compared with mysqlbinlog -v | grep (ARGS="--megabytes 10000 --memory-only")
	PYTHONPATH=tests $(PY) -m bench.search $(ARGS)

.PHONY: bench-heartbeats
bench-heartbeats: venv servers ## whether hundreds of readers delay Raft heartbeats (ARGS="--readers 500")
	PYTHONPATH=tests $(PY) -m bench.heartbeats $(ARGS)

.PHONY: bench-operator
bench-operator: venv programs ## one operator managing hundreds of clusters (ARGS="--clusters 200")
	PYTHONPATH=tests $(PY) -m bench.many_clusters $(ARGS)

.PHONY: bench-sites
bench-sites: venv servers ## a cluster across three distant sites, compared with plain TCP (root only)
	PYTHONPATH=tests $(PY) -m bench.sites $(ARGS)

##@ build Generated files

.PHONY: lock
lock: venv ## regenerate requirements/*.txt from pyproject.toml (ARGS=--upgrade for newer versions)
	scripts/lock $(ARGS)

.PHONY: crds
crds: venv ## regenerate crds/*.yaml from the operator's model
	$(PY) scripts/pod-schema > operator/kingbus_operator/api/pods.json
	$(PY) -m kingbus_operator.main crd > crds/binlogclusters.yaml
	$(PY) scripts/manifests --no-helm

.PHONY: manifests
manifests: venv programs ## regenerate the manifests that are copied or rendered from others
	$(PY) scripts/manifests

.PHONY: outputs
outputs: venv servers ## rewrite stale command output in the manual from real runs (ARGS=tests/integration/docs)
	KINGBUS_WRITE_GOLDEN=1 $(PYTEST) -k "$$(PYTHONPATH=tests $(PY) -m support.outputs)" $(ARGS)

.PHONY: pictures
pictures: venv servers ## regenerate the screenshots of the status page (root only)
	KINGBUS_PICTURES=docs/pictures $(PY) -m pytest -n0 tests/integration/admin/test_status_page.py

.PHONY: compatibility
compatibility: venv servers ## regenerate docs/reference/compatibility.md by testing all clients and sources
	$(PY) -m pytest tests/clients tests/integration --all-clients --timeout=900 -n 2 --dist loadfile --compatibility docs/reference/compatibility.md $(ARGS)

##@ build Releases

DIST := dist
.PHONY: dist
dist: venv ## build the wheel and the source distribution in dist/
	@PYTHONPATH=tests $(PY) -m scripts.release.build --only-python $(DIST)

.PHONY: image
image: venv ## build the container image with Docker, or with buildah as root (ARGS="--archive kingbus.tar")
	PYTHONPATH=tests $(PY) -m scripts.release.image $(ARGS)

.PHONY: release
release: venv ## build all release files in dist/ (root only; see scripts/release/README.md)
	@PYTHONPATH=tests $(PY) -m scripts.release.build $(DIST) $(ARGS)
