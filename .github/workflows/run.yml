name: run

on:
  pull_request:
  push:
    branches: [main]

permissions:
  contents: read

concurrency:
  group: run-${{ github.ref }}
  cancel-in-progress: ${{ github.event_name == 'pull_request' }}

jobs:
  run:
    uses: ./.github/workflows/check.yml
    with:
      command: .ci/run
      minutes: 90
