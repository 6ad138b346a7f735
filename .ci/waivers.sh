# shellcheck shell=bash
# Sourced by .ci/run and .ci/long. FALCONER_WAIVE names the prerequisites whose tests may be skipped; see tests/README.md.

# The Rust tests have their own variable, because a plain `cargo test` must pass without root.
case ,${FALCONER_WAIVE:-}, in
    *[,\ ]root[,\ ]*) export FALCONER_ROOT_TESTS=optional ;;
    *) export FALCONER_ROOT_TESTS=${FALCONER_ROOT_TESTS:-required} ;;
esac

# No installation can provide these, and Debian 12 has Linux 6.1. `.ci/long resources` runs the same tests without this waiver.
waive_kernel_features() { export FALCONER_WAIVE=${FALCONER_WAIVE:+$FALCONER_WAIVE,}cgroup-v2,linux-6.15,locked-rings; }
