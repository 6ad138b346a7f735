# Runs one command in the environment that the checks expect: Debian 12, as root.
name: check

on:
  workflow_call:
    inputs:
      command:
        type: string
        required: true
      minutes:
        type: number
        required: true

permissions:
  contents: read

jobs:
  check:
    runs-on: ubuntu-24.04
    timeout-minutes: ${{ inputs.minutes }}
    container:
      # The toolchain of benches/instructions.json.
      image: rust:1.95.0-bookworm
      # The tests use io_uring, network namespaces and loop devices.
      options: --privileged --init --volume /dev:/dev
    steps:
      - uses: actions/checkout@v5
        with:
          # The upgrade checks build earlier releases.
          fetch-depth: 0
          persist-credentials: false
      - uses: mamba-org/setup-micromamba@v2
        with:
          init-shell: none
      - name: Prepare the container
        run: |
          git config --global --add safe.directory "$GITHUB_WORKSPACE"
          rustup component add clippy rustfmt
          apt-get -qq update
          apt-get -qq install -y --no-install-recommends btrfs-progs python3-pip python3-venv
          .ci/install faults
      - run: ${{ inputs.command }}
