# `make` alone prints what there is. Everything runs in .venv, which is made on first use.
SHELL := /bin/bash
.DEFAULT_GOAL := help

PY := .venv/bin/python
SOURCES := $(wildcard node operator tests bench)
# Processes that tests run in: they mostly wait for servers. 0: all in one, as a debugger likes it.
WORKERS := 3
# Whose threads stop at random in `make test-stumbling`: see tests/stumbling/sitecustomize.py.
WHO := others
# How many seeds `make soak` plays.
SEEDS := 100000
# Many images set this. Each of the thousands of processes that tests start would compile all of Kingbus anew.
unexport PYTHONDONTWRITEBYTECODE

.PHONY: help
help: ## this text
	@awk -F ':.*## ' '/^[a-z-]+:.*## / {printf "  make %-12s %s\n", $$1, $$2}' $(MAKEFILE_LIST)

.PHONY: venv
venv: ## the virtual environment .venv, with locked dependencies and an editable install
	@scripts/venv

.PHONY: lock
lock: venv ## requirements/*.txt again from pyproject.toml (ARGS=--upgrade for newer versions)
	scripts/lock $(ARGS)

.PHONY: lint
lint: venv ## ruff, mypy --strict, import layers
	$(PY) -m ruff check $(SOURCES)
	$(PY) -m ruff format --check $(SOURCES)
	$(PY) -m mypy $(SOURCES)
	.venv/bin/lint-imports

.PHONY: format
format: venv ## what ruff can put right by itself
	$(PY) -m ruff check --fix $(SOURCES)
	$(PY) -m ruff format $(SOURCES)

.PHONY: servers
servers: venv ## real MySQL and MariaDB servers for demo and tests, into a cache folder outside the tree
	$(PY) -m kingbus_node.demo.servers

.PHONY: programs
programs: venv # what some tests run and nobody sells ready: built with Go once (minutes), then found in the cache
	PYTHONPATH=tests $(PY) -m kube.binaries
	PYTHONPATH=tests $(PY) -m tools.helm

# Whoever chooses tests has what they need already, or needs none of it.
.PHONY: test
test: venv servers $(if $(ARGS),,programs) ## the tests, of the slowest a slice; ARGS="tests/unit -k gtid" chooses, WORKERS=0 runs one at a time
	$(PY) -m pytest -n $(WORKERS) --dist worksteal $(or $(ARGS),--slice)

.PHONY: test-all
test-all: venv servers programs ## with all that is marked `long`: about 80 minutes on two cores
	$(PY) -m pytest -n $(WORKERS) --dist worksteal $(ARGS)

.PHONY: crds
crds: venv ## crds/*.yaml again from the operator's model
	$(PY) scripts/pod-schema > operator/kingbus_operator/api/pods.json
	$(PY) -m kingbus_operator.api.crd > crds/binlogclusters.yaml
	$(PY) scripts/manifests --no-helm

.PHONY: test-kube
test-kube: venv programs ## the operator against a real kube-apiserver and etcd
	$(PY) -m pytest tests/kube $(ARGS)

.PHONY: test-clients
test-clients: venv servers ## every client and replica, those too that have to be built first (needs go, mvn and npm)
	$(PY) -m pytest tests/clients --all-clients --timeout=900 $(ARGS)

.PHONY: compatibility
compatibility: venv servers ## docs/compatibility.md again, from a run of all clients, replicas and kinds of sources
	$(PY) -m pytest tests/clients tests/integration --all-clients --timeout=900 -n 2 --dist loadfile --compatibility docs/compatibility.md $(ARGS)

.PHONY: test-pods
test-pods: venv servers programs ## the deployed operator with real nodes as pods, on a real kube-apiserver (root only)
	$(PY) -m pytest tests/kube/check_real_pods.py --timeout=1800 $(ARGS)

.PHONY: manifests
manifests: venv programs ## the manifests that are copies or renderings of others (scripts/manifests)
	$(PY) scripts/manifests

.PHONY: test-deploy
test-deploy: venv programs ## the chart, by helm
	$(PY) -m pytest tests/deploy $(ARGS)

DIST := dist
.PHONY: dist
dist: venv ## the wheel, for pip, pipx and uv, and the source distribution, in dist/
	@PYTHONPATH=tests $(PY) -m tools.release --only-python $(DIST)

.PHONY: release
release: venv ## all files of a release, in dist/ (root only; REGISTRY=registry.example.com/team, ARGS="--base …": docs/releasing.md)
	@PYTHONPATH=tests $(PY) -m tools.release $(DIST) $(ARGS)

.PHONY: image
image: venv ## the container image; without Docker by Debian's buildah, as root (ARGS="--archive kingbus.tar")
	PYTHONPATH=tests $(PY) -m tools.image $(ARGS)

.PHONY: test-image
test-image: venv ## the image, built by Debian's buildah and run as Kubernetes would run it (root only)
	$(PY) -m pytest tests/deploy/check_image.py --timeout=1800 $(ARGS)

.PHONY: e2e
e2e: venv servers ## everything on a real Kubernetes: E2E_USE_KUBECONFIG=1, or kind, or one made here (root); ARGS="-k drain"
	PYTHONPATH=tests $(PY) -m e2e.run test $(ARGS)

.PHONY: e2e-up e2e-down
e2e-up: venv ## a Kubernetes that stays: `make e2e` uses it, and is done sooner
	PYTHONPATH=tests $(PY) -m e2e.run up

e2e-down: venv ## its end
	PYTHONPATH=tests $(PY) -m e2e.run down

.PHONY: docs
docs: venv ## docs/cli.md, docs/http.md, what commands print, and the stories of Raft, from the code
	KINGBUS_WRITE_GOLDEN=1 $(PY) -m pytest -q tests/unit/cli tests/unit/admin/test_reference.py tests/simulation/test_stories.py

.PHONY: pictures
pictures: venv servers ## docs/pictures: the status page of a real cluster, as a browser shows it (root only)
	KINGBUS_PICTURES=docs/pictures $(PY) -m pytest -n0 tests/integration/test_the_status_page.py

.PHONY: fuzz
fuzz: venv ## the property tests, for longer
	$(PY) -m pytest tests/unit --hypothesis-profile=fuzz --timeout=0 -m fuzz $(ARGS)

.PHONY: chaos
chaos: venv servers ## faults of a real cluster under load, one or two at a time, all compared after each (ARGS="--minutes 30 --seed 7 --flavor mariadb")
	PYTHONPATH=tests $(PY) -m chaos $(ARGS)

.PHONY: failover
failover: venv servers ## sources lost, frozen, cut off under load, and leaders with them; what clients saw must be there (ARGS="--rounds 100 --flavor mariadb")
	PYTHONPATH=tests $(PY) -m failover $(ARGS)

.PHONY: archives
archives: venv servers ## uploads to a real S3 server that go wrong, and leaders lost at each step of them (ARGS="--rounds 30 --flavor mariadb")
	PYTHONPATH=tests $(PY) -m servers.storing $(ARGS)

.PHONY: switches
switches: venv servers ## the source changes twenty times, under load, leaders killed meanwhile (ARGS="--rounds 50 --flavor mariadb")
	PYTHONPATH=tests $(PY) -m servers.switches $(ARGS)

.PHONY: restores
restores: venv servers ## a server is restored to 50 random moments and GTIDs, and compared with the source of then (ARGS="--flavor mariadb")
	PYTHONPATH=tests $(PY) -m servers.restores $(ARGS)

# How long `make differential` and `make hostile` go on.
MINUTES := 10
.PHONY: differential
differential: venv servers ## the same random dump requests to a real source and to a node, and every difference (MINUTES=30 ARGS="--seed 7")
	PYTHONPATH=tests $(PY) -m servers.differential --minutes $(MINUTES) $(ARGS)

.PHONY: hostile
hostile: venv servers ## sources, clients and API servers that speak the protocol and lie, for as long as you like (MINUTES=30 ARGS="--seed 7")
	PYTHONPATH=tests $(PY) -m hostile.run --minutes $(MINUTES) $(ARGS)

.PHONY: test-stumbling
test-stumbling: venv servers $(if $(ARGS),,programs) ## what depends on who is first: tests with threads that stop at random (WHO=tests: the tests' own)
	PYTHONPATH=tests/stumbling KINGBUS_STUMBLING=$(WHO) $(PY) -m pytest -n $(WORKERS) --dist worksteal --timeout=900 $(ARGS)

.PHONY: test-big
test-big: venv servers ## transactions of 1 GiB through a cluster, a file beyond 4 GiB, and the memory that they take (25 GB of disk)
	$(PY) -m pytest -s tests/integration/check_big_transactions.py tests/integration/check_files_beyond_4_gib.py --timeout=3600 $(ARGS)

.PHONY: soak
soak: venv ## the simulator, for as long as one likes: make soak SEEDS=100000 (ARGS="--first 5000 --jobs 2")
	$(PY) -m tests.simulation --seeds $(SEEDS) $(ARGS)

.PHONY: explore
explore: venv ## the consensus core in every order of events, within small bounds (minutes)
	$(PY) -m tests.simulation.explore

.PHONY: demo
demo: venv ## a real source, three nodes and a real replica on this machine, the leader killed (ARGS="--flavor mariadb --check")
	.venv/bin/kingbus demo $(ARGS)

.PHONY: bench-quick
bench-quick: venv servers ## scanner, ingest and serving speed, each beside the same read straight from the source
	$(PY) -m bench.quick $(ARGS)

.PHONY: bench-live
bench-live: venv ## semi-sync commits and lag to live readers, beside MySQL alone (ARGS="--must-reach", ARGS="--help")
	PYTHONPATH=tests $(PY) -m bench.live $(ARGS)

.PHONY: bench-raft
bench-raft: venv servers ## consensus of three nodes and catching up with a real source, beside the same without Raft (ARGS="--megabytes 256")
	$(PY) -m bench.raft $(ARGS)

.PHONY: bench-failover
bench-failover: venv servers ## how long a replica waits when the leader is killed, or hands over (ARGS="--rounds 20")
	$(PY) -m bench.failover $(ARGS)

.PHONY: bench-heartbeats
bench-heartbeats: venv servers ## whether hundreds of readers move the leader's heartbeats (ARGS="--readers 500")
	PYTHONPATH=tests $(PY) -m servers.heartbeats $(ARGS)

.PHONY: bench-operator
bench-operator: venv programs ## one operator for hundreds of clusters, on a real kube-apiserver (ARGS="--clusters 200")
	PYTHONPATH=tests $(PY) -m kube.many $(ARGS)

.PHONY: bench-promotion
bench-promotion: venv servers ## how long nobody can write while another server takes the source's place, and what a commit costs (ARGS="--rounds 20")
	$(PY) -m bench.promotion $(ARGS)

.PHONY: bench-archive
bench-archive: venv servers ## a restore beside mysqlbinlog | mysql; ingest, commits and failover with an archive and without (ARGS="restore")
	PYTHONPATH=tests $(PY) -m servers.archive_speed $(ARGS)

.PHONY: bench-sites
bench-sites: venv servers ## a cluster of three sites far apart, beside plain TCP over the same lines (root only; ARGS="--megabytes 100")
	PYTHONPATH=tests $(PY) -m sites.speed $(ARGS)

.PHONY: clean
clean: ## caches and build products (.venv and the servers stay)
	rm -rf build dist .pytest_cache .mypy_cache .ruff_cache .hypothesis .import_linter_cache
	find . -name __pycache__ -not -path './.venv/*' -prune -exec rm -rf {} +
