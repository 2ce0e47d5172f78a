#!/usr/bin/env bash
# Draws rehearsal.png, alternatives.png and front.png of docs/results.md from the JSON files beside it. Trains nothing.
set -euo pipefail
cd "$(dirname "$0")/../docs"
python=../.venv/bin/python

$python ../benchmarks/intervals.py rehearsal.png \
    chemistry=plain-chemistry.json,front-load-chemistry.json,front-load-chemistry-seed1.json \
    web=plain-web.json,front-load-web.json,front-load-web-seed1.json \
    trivia=plain-trivia.json,front-load-trivia.json,front-load-trivia-seed1.json \
    bank=plain-bank.json,spaced-bank.json,front-load-bank-seed1.json \
    --rows sft raft "front=RAFT, rehearsal"

# The order counts: the last two files have an SFT at another rate.
float32=front-paper.json,budgets-seed1.json,front-float32.json,front-others.json,others-seed1.json
float32+=,front-seed1.json,peers-seed0.json,peers-seed1.json
float32+=,front-load-chemistry.json,plain-chemistry.json,front-load-chemistry-seed1.json

$python ../benchmarks/intervals.py alternatives.png "chemistry=$float32" --rows \
    "front=the recipe; from 3e-4" "raft=RAFT; from 3e-4" "fixed=RAFT, λ = 0.3; 1e-4" \
    "budget_20=budget 0.2; 2e-4" "budget_05=budget 0.05; 2e-4" "budget_02=budget 0.02; 2e-4" \
    "sft=SFT; 1e-4" "wise=WiSE-FT, α = 0.5; 1e-4" "sft_fast=SFT; 2e-4" \
    "sft_rehearsal=SFT, rehearsal; 2e-4" "replay=SFT, replay; 2e-4" \
    "eaft=EAFT; 2e-4" "asft=ASFT; 2e-4" "dft=DFT; 2e-4" "trl_sdft=TRL's SDFT; 2e-4"

$python ../benchmarks/domains.py "$float32" front.json baselines.json --chart front.png \
    --titles float32 bfloat16 4-bit \
    --series budget_02,budget_05,budget_20 wise,sft,sft_fast cool_half,cool_wise,cool --labels \
    "front=the recipe" "cool=the recipe, T = 1" "cool_wise=the recipe, T = 1, α = 0.75" "cool_half=the recipe, T = 1, α = 0.5" \
    "rehearsal=RAFT, rehearsal" "decay=RAFT, rehearsal; from 3e-4" "fixed=RAFT, λ = 0.3" \
    "budget_20=budget 0.2" "budget_05=budget 0.05" "budget_02=budget 0.02" \
    "sft=SFT; 1e-4" "sft_fast=SFT; 2e-4" "sft_rehearsal=SFT, rehearsal" "replay=SFT, replay" "replay_kl=SFT, replayed KL" \
    eaft=EAFT asft=ASFT dft=DFT "trl_sdft=TRL's SDFT"
