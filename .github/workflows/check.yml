# Runs one command in the environment that the checks expect: Debian 12, as root, with the toolchains of .ci/toolchains.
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
      image: rust:1.100.1-bookworm
      # The tests use io_uring, network namespaces and loop devices.
      options: --privileged --init --volume /dev:/dev
    env:
      # These depend on the runner's kernel and on Docker's network.
      FALCONER_WAIVE: linux-6.15,locked-rings,ipv6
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
          apt-get -qq install -y --no-install-recommends btrfs-progs
          .ci/install faults
          .ci/toolchains
          echo "$PWD/target/toolchains/bin" >>"$GITHUB_PATH"
      # Under cgroup v2, a cgroup with processes cannot pass the memory controller to its children.
      - name: Allow memory limits
        run: |
          mkdir /sys/fs/cgroup/init
          for pid in $(cat /sys/fs/cgroup/cgroup.procs); do echo "$pid" >/sys/fs/cgroup/init/cgroup.procs || true; done
          echo +memory >/sys/fs/cgroup/cgroup.subtree_control
      - run: ${{ inputs.command }}
