# The commands of everyday work. `make check` changes nothing; continuous integration asks the same, and what
# `make deny` asks without GitHub, before the tests. `make fix` writes.
SHELL := /bin/bash
CARGO ?= cargo
ONLY ?=
SEED ?= 1
SET ?=
# Further arguments for `make bench` and `make bench-sessions`.
ARGS ?=
# A directory with pgha, pgha-ctl and pgha-bench, which `make bench`, `make soak` and `make campaign` run instead.
BIN ?=
TARGET = $(or $(CARGO_TARGET_DIR),target)
BUILT = $(TARGET)/debug
# With an example among the targets, cargo gives the dependencies the features of a test build, which can then reuse them.
BUILD = $(CARGO) build --workspace --locked --example pgha-guard-test --bin pgha --bin pgha-ctl
# The major versions of PostgreSQL that `make test-versions` runs, beside that of `make test`.
VERSIONS ?= 13 14 16 17 18 19
# What `make upgrade-test` rolls this checkout out over: the newest release, 0.6.0.
FROM ?= b2dbf52a
# The processor that the parts of a release are for, amd64 or arm64; empty for this machine's.
export ARCH ?=
# The major versions of PostgreSQL that get an image, from 14 to 19.
MAJORS ?= 15
# The image of the system on which `make test-package` installs.
ON ?= debian:bookworm-slim

.DEFAULT_GOAL := help
.PHONY: help build check fix test-quick test test-full demo demo-failover bench bench-sessions soak chaos campaign upgrade-test test-versions mutants proof members-long model-long deny test-deploy
.PHONY: release programs deb rpm static images chart recipes components checksums push stage tag subjects verify test-package check-workflow docs screenshots
.NOTPARALLEL:

help:
	@echo "make build              build pgha and pgha-ctl into target/debug"
	@echo "make check              check formatting, imports, scripts and clippy"
	@echo "make fix                format, and apply clippy's suggestions"
	@echo "make deny               check the dependencies' advisories, licenses and sources; needs GitHub"
	@echo "make docs               build the manual into target/site, and check its links and search"
	@echo "make screenshots        regenerate docs/images/*.png from a real cluster"
	@echo "make release            build all release files into target/dist; ARCH=arm64 cross-compiles. Each part is a target:"
	@echo "                        deb rpm static images chart recipes components checksums; MAJORS=\"$(MAJORS)\" selects images"
	@echo "make push TO=HOST/TEAM  push the images in target/dist to a registry; its two steps are the targets stage and tag"
	@echo "make verify             check the release in target/dist against its attestation from REPO=OWNER/REPO"
	@echo "make test-package       install the package from target/dist in a container ON=$(ON), and start a cluster"
	@echo "make check-workflow     run actionlint on the workflows"
	@echo "make test-quick         run the fast unit tests; needs neither PostgreSQL nor root"
	@echo "make test               install missing packages, then run unit tests, the simulator and the main cluster tests"
	@echo "make test-full          run all other tests that CI runs"
	@echo "make demo               start three members on this machine; Ctrl-C stops them"
	@echo "make demo-failover      start the demo, kill the primary under load, and print the downtime"
	@echo "make bench ROUNDS=20    run the benchmarks; ONLY=a,b selects rows, ONLY=patroni,loaded the idle and loaded"
	@echo "                        comparison of SYSTEMS=pgha,patroni,patroni-fast (or pgha-async); ARGS=--help lists all"
	@echo "make bench-sessions     measure kept sessions: ONLY=throughput,memory,restore, with ROUNDS=5 switchovers"
	@echo "make soak MINUTES=60    run pgbench under random brief outages; SEED=1, SET=sync.mode=async"
	@echo "                        for all three, BIN=DIRECTORY runs prebuilt binaries"
	@echo "make chaos SEED=1       inject every fault into real members, ROUNDS=3 times; ONLY=a,b, SET=sync.mode=strict"
	@echo "make campaign SEED=1    overlap operator commands and faults, with many features on; SEED=1-30, JOBS=3, MINUTES=10, ONLY=a,b"
	@echo "make upgrade-test       upgrade a cluster FROM=$(FROM), a commit or tag, under load; ONLY=a,b selects scenarios"
	@echo "make test-versions      run the PostgreSQL tests with VERSIONS=\"$(VERSIONS)\""
	@echo "make test-deploy        test each installation method in containers, for an hour; ONLY=a,b selects scripts in deploy/test"
	@echo "make mutants            break each safety rule in a copy, and print which test caught it; ONLY=a,b selects"
	@echo "make proof              run what takes too long for CI: SEEDS=100000 simulations, larger models, more faults"
	@echo "make model-long         run only the larger models"

build:
	@scripts/install.sh build
	$(BUILD) --bins

comma := ,
# ONLY selects parts; `package` and `image` are other words for two of them.
PARTS = $(patsubst package,deb,$(patsubst image,images,$(subst $(comma), ,$(ONLY))))
release: programs $(or $(PARTS),deb rpm static images chart recipes components) checksums

programs:
	@scripts/programs.sh

deb rpm: programs

deb rpm chart recipes components checksums:
	@scripts/release.sh $@

static:
	@scripts/programs.sh static
	@scripts/release.sh static

images:
	@scripts/release.sh images $(MAJORS)

push stage:
	@scripts/release.sh $@ "$(TO)"

tag subjects:
	@scripts/release.sh $@

verify:
	@scripts/release.sh verify "$(REPO)"

test-package:
	@deploy/test/package.sh "$(ON)"

check-workflow:
	actionlint

check:
	@! git grep -nE '\((design|faults) M?[0-9]' -- '*.rs' || { echo 'a comment cites what is not in the repository' >&2; exit 1; }
	scripts/circles.py
	scripts/lint.sh
	$(CARGO) fmt --all --check
	$(CARGO) clippy --workspace --all-targets --locked -- -D warnings

docs:
	@scripts/docs.sh

screenshots:
	@scripts/install.sh test
	$(BUILD)
	PATH=$(abspath $(BUILT)):$$PATH pgha demo --backups -- scripts/screenshots.py

deny:
	@scripts/deny.sh check --hide-inclusion-graph

fix:
	$(CARGO) clippy --workspace --all-targets --locked --fix --allow-dirty --allow-staged
	$(CARGO) fmt --all

test-quick:
	@scripts/install.sh build
	@CARGO="$(CARGO)" scripts/test.sh quick

test:
	@scripts/install.sh test-main
	@CARGO="$(CARGO)" scripts/test.sh main

test-full:
	@scripts/install.sh test
	@CARGO="$(CARGO)" scripts/test.sh full

demo:
	@scripts/install.sh demo
	$(BUILD)
	@$(BUILT)/pgha demo --backups

demo-failover:
	@scripts/install.sh demo
	$(BUILD) --bins
	@$(BUILT)/pgha demo -- sh -c '$(BUILT)/pgha-bench failover && $(BUILT)/pgha-ctl wait && $(BUILT)/pgha-ctl status'

BUILD_RELEASE = $(if $(BIN),,$(CARGO) build --workspace --bins --release --locked)
BENCH = $(if $(BIN),PGHA_BIN_DIR=$(abspath $(BIN)) $(abspath $(BIN)),$(TARGET)/release)/pgha-bench

bench: ROUNDS ?= 20
bench:
	@scripts/install.sh bench
	$(BUILD_RELEASE)
	$(BENCH) run --rounds $(ROUNDS) $(if $(ONLY),--only $(ONLY)) $(SYSTEMS:%=--systems %) $(ARGS)

bench-sessions: ROUNDS ?= 5
bench-sessions:
	@scripts/install.sh test-main
	$(BUILD_RELEASE)
	$(if $(filter 0,$(shell id -u)),runuser -u postgres --) bench/sessions.py $(or $(BIN),$(TARGET)/release) \
		--switchovers $(ROUNDS) $(if $(ONLY),--only $(subst $(comma), ,$(ONLY))) $(SET:%=--initial %) $(ARGS)

soak: MINUTES ?= 60
soak:
	@scripts/install.sh test
	$(BUILD_RELEASE)
	$(BENCH) soak --minutes $(MINUTES) --seed $(SEED) $(SET:%=--set %)

chaos: ROUNDS ?= 3
chaos:
	@scripts/install.sh test
	$(BUILD) --bins
	$(BUILT)/pgha-nemesis --seed $(SEED) --rounds $(ROUNDS) $(if $(ONLY),--only $(ONLY)) $(SET:%=--set %)

# The distribution's pgBackRest may be older than PostgreSQL 18.
campaign:
	@scripts/install.sh test
	$(BUILD) --bin pgha-campaign
	@postgres=$$(scripts/postgres.sh 18) && tools=$$(scripts/postgres.sh sid) && \
		$(if $(BIN),PGHA_BIN_DIR=$(abspath $(BIN))) $(BUILT)/pgha-campaign --seed $(SEED) \
		--newer-postgres "$$postgres" --newer-tools "$${tools%/bin}/tools" \
		$(MINUTES:%=--minutes %) $(JOBS:%=--jobs %) $(ONLY:%=--only %)

upgrade-test:
	@scripts/install.sh demo
	$(BUILD) --bins
	@old=$$(CARGO="$(CARGO)" scripts/version.sh "$(FROM)") && \
		$(BUILT)/pgha-rollout --from "$$old" $(if $(ONLY),--only $(ONLY))

test-versions:
	@scripts/install.sh test
	@CARGO="$(CARGO)" scripts/test-versions.sh $(VERSIONS)

DEPLOY = debian adoption ansible rpm build-image image application compose major barman cascades names swarm chart kubernetes haproxy nomad marathon bosh
test-deploy:
	@for way in $(or $(subst $(comma), ,$(ONLY)),$(DEPLOY)); do \
		echo "== $$way"; deploy/test/$$way.sh || exit; \
	done

proof: SEEDS ?= 100000
proof: model-long members-long
	$(CARGO) run --release --locked -p pgha-sim -- --seeds $(SEEDS)
	$(CARGO) run --release --locked -p pgha-sim -- --mode liveness --seeds 20000
	$(CARGO) run --release --locked -p pgha-sim -- --mode links

# Those of the tests with real members that take minutes.
members-long:
	@scripts/install.sh test
	@CARGO="$(CARGO)" PGHA_TEST_DIR=$${PGHA_TEST_DIR:-/tmp} scripts/test.sh only --test members --run-ignored only

model-long:
	$(CARGO) test --release --locked -p pgha-model --test model -- --ignored

mutants:
	@scripts/install.sh test
	@scripts/mutants.sh $(ONLY)
