#!/usr/bin/env bash
# Submits a run to a Ray cluster and follows its log.
set -euo pipefail

usage() {
    cat <<'TEXT'
usage: cluster/submit.sh CONFIG [KEY=VALUE]... [--resume] [--run-dir DIR]

Runs `raft-ray run` with these arguments on the cluster that RAY_ADDRESS names. Paths are the cluster's; the files
of this checkout go along, so a config file or prompt may be named as it is here. Keys such as WANDB_API_KEY or
AWS_ACCESS_KEY_ID are those of the cluster's own processes: set them there before `ray start`. The status is 0 once
the job has succeeded.

environment:
  RAY_ADDRESS      the dashboard, such as http://127.0.0.1:8265
  RAY_AUTH_TOKEN   the cluster's token; or a file: RAY_AUTH_TOKEN_PATH, by default ~/.ray/auth_token

example:
  export RAY_ADDRESS=http://127.0.0.1:8265 RAY_AUTH_TOKEN=...
  cluster/submit.sh cluster data.train=/mnt/shared/train.jsonl run.dir=/mnt/shared/runs/first
TEXT
}

fail() {
    echo "error: $1" >&2
    exit 2
}

case "${1:-}" in
    -h | --help) usage && exit 0 ;;
    "") usage >&2 && exit 2 ;;
esac

cd "$(dirname "$0")/.."
[ -n "${RAY_ADDRESS:-}" ] || fail "RAY_ADDRESS is not set: export the cluster's dashboard, such as http://127.0.0.1:8265"
case "$RAY_ADDRESS" in
    http://* | https://*) ;;
    *) fail "RAY_ADDRESS=$RAY_ADDRESS: jobs go to the dashboard, such as http://127.0.0.1:8265" ;;
esac
if [ -z "${RAY_AUTH_TOKEN:-}" ] && [ ! -s "${RAY_AUTH_TOKEN_PATH:-$HOME/.ray/auth_token}" ]; then
    fail "no token: export RAY_AUTH_TOKEN, or write it to ${RAY_AUTH_TOKEN_PATH:-~/.ray/auth_token}"
fi

ray=ray
[ ! -x .venv/bin/ray ] || ray=.venv/bin/ray
command -v "$ray" >/dev/null || fail "ray is not installed here: run make env"

# Without it Ray's clients leave the token out.
export RAY_AUTH_MODE=token
# What a run does not need there; Ray leaves out what .gitignore names by itself.
excludes='"excludes": [".git", "tests", "docs"]'
# `ray job stop` would kill the driver after 3 s, before its checkpoint. It has its own limit: learner.checkpoint_grace.
environment="{$excludes, \"env_vars\": {\"RAY_JOB_STOP_WAIT_TIME_S\": \"3600\"}}"
job="raft-ray-$(date +%Y%m%d-%H%M%S)-$RANDOM"
"$ray" job submit --submission-id "$job" --working-dir . --runtime-env-json "$environment" \
    -- python -m raft_ray run "$@"
# Ray's own status is 0 also for a job that was stopped, and for one that goes on after its log broke off.
if [[ "$("$ray" job status "$job" 2>&1)" != *"'$job' succeeded"* ]]; then
    echo "error: job $job has not succeeded; see ray job status $job" >&2
    exit 1
fi
