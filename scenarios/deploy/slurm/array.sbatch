#!/bin/bash
# Runs a campaign in 64 shards of 8 cores for 8 hours: sbatch scenarios/deploy/slurm/array.sbatch
# Build on a machine like the compute nodes, and submit from the root of the repository. DETCD_CAMPAIGN is a directory
# that all nodes share; submitting again with the same one resumes. DETCD_SIM is the path of detcd-sim.
#SBATCH --job-name=detcd-campaign
#SBATCH --array=1-64
#SBATCH --cpus-per-task=8
#SBATCH --mem-per-cpu=256M
#SBATCH --time=08:30:00
#SBATCH --requeue
#SBATCH --open-mode=append
#SBATCH --output=detcd-campaign-%A-%a.txt
set -eu

# Build once, before submitting: packaging/pgo-build target/dist
detcd_sim=${DETCD_SIM:-target/dist/detcd-sim}
campaign=${DETCD_CAMPAIGN:-campaign-$SLURM_ARRAY_JOB_ID}

exec "$detcd_sim" run \
    --campaign "$campaign/shard-$SLURM_ARRAY_TASK_ID" \
    --seeds 0..1000000000 \
    --shard "$SLURM_ARRAY_TASK_ID/$SLURM_ARRAY_TASK_COUNT" \
    --for 8h \
    --jobs "$SLURM_CPUS_PER_TASK"
