# The image that every node of a cluster runs. From the top of the repository:
#   docker build -f cluster/Dockerfile -t raft-ray:gpu .
#   docker build -f cluster/Dockerfile -t raft-ray:cpu --build-arg VARIANT=cpu .
ARG VARIANT=gpu

# A devel image: vLLM and DeepSpeed compile some of their GPU operations when they are first used.
FROM nvidia/cuda:13.0.1-devel-ubuntu24.04 AS base-gpu

FROM debian:bookworm-slim AS base-cpu

FROM base-${VARIANT} AS image
ARG VARIANT
ARG PYTHON=3.14
ARG TORCH_INDEX=https://download.pytorch.org/whl/cpu
ENV PATH=/opt/venv/bin:$PATH PIP_NO_CACHE_DIR=1 PIP_DISABLE_PIP_VERSION_CHECK=1 RAY_AUTH_MODE=token
# Ray and vLLM would send usage statistics to their makers.
ENV RAY_USAGE_STATS_ENABLED=0 VLLM_NO_USAGE_STATS=1
# vLLM's operations for the CPU need libnuma, and Ray's launcher sets workers up by the head's ssh and rsync.
RUN apt-get update \
    && apt-get install -y --no-install-recommends ca-certificates g++ git libnuma1 openssh-client rsync wget \
    && rm -rf /var/lib/apt/lists/*
# Neither distribution has this version of Python, so uv installs it where every user can read it.
COPY --from=ghcr.io/astral-sh/uv:0.14 /uv /usr/local/bin/uv
RUN UV_PYTHON_INSTALL_DIR=/opt/python uv venv --seed --managed-python --python "$PYTHON" /opt/venv
# KubeRay 1.3 and Ray's launcher start login shells, which Debian gives a PATH of its own.
RUN echo 'PATH=/opt/venv/bin:$PATH' > /etc/profile.d/raft-ray.sh
WORKDIR /opt/raft-ray

# Requirements first, so that a change of the code does not install them again.
COPY requirements requirements
RUN if [ "$VARIANT" = cpu ]; then \
        pip install --no-deps --extra-index-url "$TORCH_INDEX" "$(grep '^torch==' requirements/cpu.lock)"; \
    fi \
    && pip install --no-deps -r "requirements/$VARIANT.lock"
# For Ray's autoscaler on AWS, which could not install it without root.
RUN pip install --no-deps boto3==1.45.8 botocore==1.45.8 s3transfer==0.19.5

# Only the program: a checkout often holds tables, runs and keys too.
COPY pyproject.toml README.md LICENSE ./
COPY raft_ray raft_ray
COPY actors actors
COPY configs configs
RUN pip install --no-deps --no-build-isolation -e .

# KubeRay runs as this user; the image holds no secrets and needs no root. Ray's launcher mounts the token file of a
# machine's first user, whose number this is; in Ubuntu's image somebody else has it.
RUN (userdel --remove ubuntu || true) && useradd --create-home --uid 1000 --user-group ray && chown -R ray /opt/raft-ray
USER ray
CMD ["raft-ray", "doctor"]
