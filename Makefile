# Everything starts from `make demo` and `make test`. Both build .venv first (two to five minutes, once).
#
# Variables:
#   PYTHON       the interpreter that .venv is made with; by default the system's Python 3.11 if it has venv and headers,
#                else python3.11, or python3 if that is at least 3.11
#   BYTECODE     `make BYTECODE=` compiles no package beforehand; what make's commands import is compiled then.
#   TORCH_INDEX  an extra package index that holds torch's CPU build. Where the ordinary index has it already,
#                an index that cannot be reached does no harm; `make TORCH_INDEX=` leaves it out.
#   JOBS         test processes side by side; each starts a Ray of its own and takes up to 6 GiB. 0 is no process but
#                make's own, for a debugger.

# Distributions build Python with profile-guided optimisation and pyenv does not; most of a short run is imports.
SYSTEM_PYTHON = test -f /usr/include/python3.11/Python.h && /usr/bin/python3.11 -c 'import ensurepip' 2>/dev/null
PYTHON ?= $(shell $(SYSTEM_PYTHON) && echo /usr/bin/python3.11 || command -v python3.11 || command -v python3)
BYTECODE ?= --compile-bytecode
TORCH_INDEX ?= https://download.pytorch.org/whl/cpu

TESTS ?= tests/integration tests/unit
JOBS ?= 2

# Every process of a run imports the code anew: without bytecode files it would compile it anew, too.
unexport PYTHONDONTWRITEBYTECODE

VENV := .venv
BIN := $(VENV)/bin
LOCK := requirements/cpu.lock
GPU_LOCK := requirements/gpu.lock
# Beside the environment, for the test of what exports say to it.
OLD_LOCK := requirements/transformers4.lock
# Beside it as well, for the tests of trackers and embedders.
EXTRAS_LOCK := requirements/extras.lock
# Other trainers that raft-ray is measured against, beside it as well.
PEERS_LOCK := benchmarks/peers/peers.lock
DOCS_LOCK := requirements/docs.lock
STAMP := $(VENV)/.installed
# A file's tests share fixtures, so they stay together; files begin in the order of the folders, which puts the short
# unit tests last, where they fill what the long files leave.
PYTEST := $(BIN)/python -m pytest -n $(JOBS) --dist loadfile --no-loadscope-reorder
PIP := $(BIN)/python -m pip --disable-pip-version-check install -qq --no-deps
# $(1): what to install; $(2): uv's own options. uv fetches packages side by side, and compiles them so. It does not read
# pip's configuration, which may name a mirror. Files are copied: nltk refuses those that a cache has as well.
define install
$(BIN)/uv pip install --quiet --link-mode copy --python $(BIN)/python --no-deps $(2) $(1) || \
	{ echo 'uv could not install them; pip does it, which takes longer'; $(PIP) $(1); }
endef

.PHONY: help demo bench results docs api-test test test-all unit integration faults-test cluster-test stage1-test compare-test chaos lint types format env lock browser s3-server clean

help:
	@echo 'make demo         fine-tune a 135M model on chemistry facts with RAFT and SFT, and write the report'
	@echo 'make bench        measure raft-ray and TRL in turn'
	@echo 'make results      compare the methods on three tables; DATA=FOLDER has the data sets'
	@echo 'make docs         build the manual into build/site'
	@echo 'make test         unit and integration tests'
	@echo 'make test-all     all tests: these and the suites below'
	@echo 'make unit         unit tests only'
	@echo 'make faults-test  processes killed, interrupted or hung; actors that come and go; runs that go on'
	@echo 'make cluster-test jobs on clusters that are started as users do; nodes that join and die'
	@echo 'make stage1-test  stage 1 on engines, behind a server, killed and resumed'
	@echo 'make compare-test the comparison of all methods, other trainers, and our numbers against those of lm-eval'
	@echo 'make api-test     the examples and other programs that call raft_ray.api'
	@echo 'make chaos        50 random kills in one long run; SEED=1 for others'
	@echo 'make lint types   ruff and mypy'
	@echo 'make format       let ruff rewrite the code, and generate docs/configuration.md'
	@echo 'make env          only build .venv'
	@echo 'make clean        remove .venv, caches and builds; runs/ stays'

# Few facts and a short evaluation, so that a first result comes soon.
DEMO := data.train=domain:chemistry:16 data.test=domain:chemistry:16 "run.baselines=[sft]" run.dir=runs/demo
DEMO += learner.epochs=10 sync.max_staleness=3 eval.ifeval_rows=0 eval.general_rows=20 eval.general_max_new_tokens=64
demo: env
	$(BIN)/python -m raft_ray run auto $(DEMO) $(ARGS)

bench: env
	$(BIN)/python benchmarks/speed.py $(ARGS)

results: env
	$(BIN)/python benchmarks/full_results.py $(DATA) $(ARGS)

docs: env
	NO_MKDOCS_2_WARNING=1 PYTHONPATH=$(VENV)/docs $(BIN)/python -m mkdocs build --strict

test: env browser
	$(PYTEST) $(TESTS) $(ARGS)

test-all: env browser s3-server
	$(PYTEST) tests $(ARGS)

unit: env
	$(PYTEST) tests/unit $(ARGS)

integration: env browser
	$(PYTEST) tests/integration $(ARGS)

faults-test: env
	$(PYTEST) tests/faults $(ARGS)

cluster-test: env s3-server
	$(PYTEST) tests/cluster $(ARGS)

stage1-test: env
	$(PYTEST) tests/stage1 $(ARGS)

compare-test: env
	$(PYTEST) tests/comparison $(ARGS)

api-test: env
	$(PYTEST) tests/api $(ARGS)

# Names of the first release.
.PHONY: elastic-test resume-test chaos-test
resume-test: faults-test
elastic-test chaos-test: faults-test cluster-test

SEED ?= 0
chaos: env
	PYTHONPATH=tests/support $(BIN)/python benchmarks/chaos.py --seed $(SEED) $(ARGS)

lint: env
	$(BIN)/ruff check .
	$(BIN)/ruff format --check .

types: env
	$(BIN)/mypy

format: env
	$(BIN)/ruff check --fix-only .
	$(BIN)/ruff format .
	$(BIN)/python -m raft_ray.config.manual_page > docs/configuration.md

env: $(STAMP)

# torch goes first and by itself, so that only this one package is looked for in TORCH_INDEX.
$(STAMP): $(LOCK) $(OLD_LOCK) $(EXTRAS_LOCK) $(PEERS_LOCK) $(DOCS_LOCK) pyproject.toml
	@$(PYTHON) -c 'import sys; sys.exit(sys.version_info < (3, 11))' || \
		{ echo 'error: $(PYTHON) is older than Python 3.11; set it with make PYTHON=/path/to/python3.11' >&2; exit 1; }
	test -x $(BIN)/pip || $(PYTHON) -m venv $(VENV)
	@echo 'installing torch and the packages of $(LOCK): two to five minutes, 4 GB'
	$(PIP) $(if $(BYTECODE),,--no-compile) --retries 1 $(if $(TORCH_INDEX),--extra-index-url $(TORCH_INDEX)) \
		$$(grep '^torch==' $(LOCK))
	@$(BIN)/python -c 'from importlib.metadata import version; import sys; sys.exit("+cpu" not in version("torch"))' || \
		{ echo "error: pip found no CPU build of torch; give an index that has one with make TORCH_INDEX=..." >&2; exit 1; }
	$(PIP) uv
	@$(call install,-r $(LOCK),$(BYTECODE))
	@$(call install,--upgrade --target $(VENV)/transformers4 -r $(OLD_LOCK),$(BYTECODE))
	@$(call install,--upgrade --target $(VENV)/extras -r $(EXTRAS_LOCK))
	@$(call install,--upgrade --target $(VENV)/peers -r $(PEERS_LOCK))
	@$(call install,--upgrade --target $(VENV)/docs -r $(DOCS_LOCK))
	$(PIP) --no-build-isolation -e .
	@touch $@

# Run in an environment that was resolved by hand (see CONTRIBUTING.md).
lock:
	$(BIN)/python requirements/lock.py cpu > $(LOCK).new && mv $(LOCK).new $(LOCK)
	PATH=$(CURDIR)/$(BIN):$$PATH python requirements/lock.py gpu > $(GPU_LOCK).new
	PATH=$(CURDIR)/$(BIN):$$PATH python requirements/overlaps.py $(GPU_LOCK).new && mv $(GPU_LOCK).new $(GPU_LOCK)
	PATH=$(CURDIR)/$(BIN):$$PATH python requirements/lock.py extras > $(EXTRAS_LOCK).new && \
		mv $(EXTRAS_LOCK).new $(EXTRAS_LOCK)

# The report's test opens it in a real browser.
browser:
	@if command -v chromedriver >/dev/null && command -v chromium >/dev/null; then :; \
	elif command -v apt-get >/dev/null && [ "$$(id -u)" = 0 ]; then \
		apt-get update -qq && apt-get install -y -qq --no-install-recommends chromium chromium-driver >/dev/null; \
	else \
		echo 'error: the report is tested in a browser: install chromium and chromium-driver (chromedriver)' >&2; exit 1; \
	fi

# Checkpoints in a bucket are tested against MinIO.
s3-server: env
	@if command -v minio >/dev/null || test -x $(VENV)/s3/bin/minio; then :; \
	elif conda=$$(command -v micromamba || command -v mamba || command -v conda); then \
		$$conda create -q -y -p $(CURDIR)/$(VENV)/s3 --override-channels -c conda-forge minio-server; \
	else \
		echo 'error: the tests need an S3 server: install minio, or micromamba to fetch it' >&2; exit 1; \
	fi

clean:
	rm -rf $(VENV) build dist .pytest_cache .ruff_cache .mypy_cache .hypothesis
	find raft_ray actors tests -name __pycache__ -type d -prune -exec rm -rf {} +
