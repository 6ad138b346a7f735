#!/bin/bash
# Runs in the guest of packaging/try-boot, once multi-user.target is reached. The last line of a successful run is "fine".
set -Eeuo pipefail
trap 'echo "line $LINENO failed: $BASH_COMMAND"; journalctl --no-pager -n 30 -u falconer' ERR

step() { echo "== $1"; }
property() { systemctl show --value -p "$1" falconer; }
eventually() { for _ in {1..60}; do "$@" && return; sleep 1; done; false; }
status_is() { [[ $(property StatusText) = "$1"* ]]; }
logged() { journalctl -q -u falconer _PID="$(property MainPID)" | grep -q "$1"; }
task() { dirname "$(grep -lx "$1" /proc/"$(property MainPID)"/task/*/comm)"; }
cpus() { sed -n 's/^Cpus_allowed_list:\t//p' "$(task "$1")/status"; }
is_on() { [ "$(cpus "$1")" = "$2" ]; }

# check_placement NODE
check_placement() {
    local thread all=()
    for thread in pipeline apply shard-{0..13}; do all+=("$(cpus "$thread")"); done
    echo "pinned to ${all[*]}; background on $(cpus admin)"
    [ "$(printf '%s\n' "${all[@]}" | sort -n | xargs)" = "$(echo {0..15})" ]
    ((all[0] / 8 == $1 && all[1] / 8 == $1))
    grep -q " prefer:$1 " "$(task pipeline)/numa_maps"
    logged "the tree is on NUMA node $1"
}

step "boot without a quorum"
systemctl is-active falconer
eventually status_is "Not ready: no leader"
[[ $(falconer status --ready --timeout 20s || true) = *"is not ready"* ]]

step "reload, restart and upgrade without a quorum"
timeout 120 systemctl reload falconer
eventually logged reloaded
for command in "systemctl restart falconer" "dpkg -i /root/falconer_1.0_amd64.deb"; do
    before=$(property MainPID)
    # shellcheck disable=SC2086 # a command is several words
    timeout 300 $command >/dev/null
    systemctl is-active falconer
    [ "$(property MainPID)" != "$before" ]
done

step "affinities and memory policy"
cp /root/standalone.toml /etc/falconer/falconer.toml
systemctl restart falconer
eventually status_is Ready
falconer status --ready --timeout 20s
pipeline=$(cpus pipeline) background=$(cpus admin)
check_placement $((pipeline / 8))

step "the cpuset changes"
systemctl set-property --runtime falconer AllowedCPUs="$(echo {0..15} | tr ' ' '\n' | grep -vx "$pipeline" | xargs)"
eventually logged 'no longer pinned.*pipeline'
[[ $(cpus apply) =~ ^[0-9]+$ ]]
systemctl set-property --runtime falconer AllowedCPUs=0-15
eventually is_on pipeline "$pipeline"
eventually is_on admin "$background"

step "only the other node's memory is allowed"
systemctl set-property --runtime falconer AllowedMemoryNodes=$((1 - pipeline / 8))
systemctl restart falconer
eventually status_is Ready
check_placement $((1 - pipeline / 8))
echo fine
