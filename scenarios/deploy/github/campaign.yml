# Runs a nightly campaign in 8 shards for 5 hours, on a new seed range each night, and merges the results.
# Copy it to .github/workflows/. The last job fails if a shard found a violation or was inconclusive.
name: campaign
on:
  schedule:
    - cron: "0 1 * * *"
  workflow_dispatch:

jobs:
  shard:
    runs-on: ubuntu-latest
    timeout-minutes: 350
    strategy:
      fail-fast: false
      matrix:
        shard: [1, 2, 3, 4, 5, 6, 7, 8]
    steps:
      - uses: actions/checkout@v4
      - name: build
        run: packaging/pgo-build target/dist
      - name: run
        run: >-
          target/dist/detcd-sim run
          --campaign campaign/shard-${{ matrix.shard }}
          --seeds ${{ github.run_number }}000000000..${{ github.run_number }}999999999
          --shard ${{ matrix.shard }}/8
          --for 5h
      - name: keep the results
        if: always()
        uses: actions/upload-artifact@v4
        with:
          name: shard-${{ matrix.shard }}
          path: campaign

  summary:
    needs: shard
    if: always()
    runs-on: ubuntu-latest
    steps:
      - uses: actions/checkout@v4
      - name: build
        run: cargo build --profile dist --locked -p detcd-scenarios
      - uses: actions/download-artifact@v4
        with:
          path: campaign
          merge-multiple: true
      - name: merge
        run: target/dist/detcd-sim merge campaign/shard-*/results.jsonl
