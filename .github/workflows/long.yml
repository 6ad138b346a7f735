name: long

on:
  schedule:
    - cron: "17 2 * * 0"
  workflow_dispatch:

permissions:
  contents: read

jobs:
  list:
    runs-on: ubuntu-24.04
    outputs:
      parts: ${{ steps.list.outputs.parts }}
    steps:
      - uses: actions/checkout@v5
      # The Kubernetes cluster needs cgroup v1, which these runners do not have.
      - id: list
        run: echo "parts=$(.ci/long --list | jq -Rnc '[inputs | split(" ")[0]] - ["kubernetes"]')" >>"$GITHUB_OUTPUT"

  part:
    needs: list
    strategy:
      fail-fast: false
      matrix:
        part: ${{ fromJSON(needs.list.outputs.parts) }}
    uses: ./.github/workflows/check.yml
    with:
      command: .ci/long ${{ matrix.part }}
      minutes: 240
