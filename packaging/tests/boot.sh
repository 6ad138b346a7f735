#!/bin/bash
# Runs in the guest of packaging/try-boot, once multi-user.target is reached. The last line of a successful run is "fine".
set -Eeuo pipefail
trap 'echo "line $LINENO failed: $BASH_COMMAND"; journalctl --no-pager -n 30 -u falconer' ERR

step() { echo "== $1"; }
property() { systemctl show --value -p "$1" falconer; }
eventually() { for _ in {1..60}; do "$@" && return; sleep 1; done; false; }
status_is() { [[ $(property StatusText) = "$1"* ]]; }
logged() { journalctl -q -u falconer _PID="$(property MainPID)" | grep -q "$1"; }
# A thread may exit while its files are read.
grep_tasks() { grep -s "${@:2}" /proc/"$(property MainPID)"/task/*/"$1" || true; }
task() { dirname "$(grep_tasks comm -lx "$1")"; }
cpus() { sed -n 's/^Cpus_allowed_list:\t//p' "$(task "$1")/status"; }
is_on() { [ "$(cpus "$1")" = "$2" ]; }
sum() { awk '{ total += $1 } END { print total + 0 }'; }
mib_on_node() { echo $(($(grep -v file= /proc/"$(property MainPID)"/numa_maps | grep -oP " N$1=\K\d+" | sum) / 256)); }
pages_moved() { grep_tasks sched -ohP '^numa_pages_migrated *: *\K\d+' | sum; }
pages_scanned() { grep -oP '^numa_pte_updates \K\d+' /proc/vmstat; }
restart() { systemctl restart falconer; eventually status_is Ready; }

# check_placement NODE
check_placement() {
    local thread all=()
    for thread in pipeline apply shard-{0..12} scrub; do all+=("$(cpus "$thread")"); done
    echo "pinned to ${all[*]}; background on $(cpus admin)"
    [ "$(printf '%s\n' "${all[@]}" | sort -n | xargs)" = "$(echo {0..15})" ]
    is_on snapshots "$(cpus scrub)"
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
restart
falconer status --ready --timeout 20s
pipeline=$(cpus pipeline) background=$(cpus admin) spare=$(cpus scrub)
check_placement $((pipeline / 8))

step "the cpuset changes"
systemctl set-property --runtime falconer AllowedCPUs="$(echo {0..15} | tr ' ' '\n' | grep -vx "$pipeline" | xargs)"
eventually logged 'no longer pinned.*pipeline'
[[ $(cpus apply) =~ ^[0-9]+$ ]]
systemctl set-property --runtime falconer AllowedCPUs=0-15
eventually is_on pipeline "$pipeline"
eventually is_on admin "$background"
eventually is_on scrub "$spare"

step "only the other node's memory is allowed"
systemctl set-property --runtime falconer AllowedMemoryNodes=$((1 - pipeline / 8))
restart
check_placement $((1 - pipeline / 8))
systemctl set-property --runtime falconer AllowedMemoryNodes=0-1

step "memory policies are forbidden"
filter=/run/systemd/system/falconer.service.d/filter.conf
mkdir -p "$(dirname $filter)"
for calls in mbind "mbind set_mempolicy get_mempolicy"; do
    printf '[Service]\nSystemCallErrorNumber=EPERM\nSystemCallFilter=~%s\n' "$calls" >$filter
    systemctl daemon-reload
    restart
    falconer-loadgen mixed --keys 100 --connections 2 --warmup 0 --ops 100 --quiet
done
logged "allow the set_mempolicy system call"
rm $filter
systemctl daemon-reload

step "the tree stays on its node while the other one reads it"
restart
home=$(($(cpus pipeline) / 8))
other=$((1 - home))
scanned=$(pages_scanned)
# Values of this size are outside the heap's own mapping, like the index.
falconer-loadgen read --keys 2000 --size 8000 --connections 26 --outstanding 2 --warmup 0 --duration 30 --keep --quiet
echo "$(mib_on_node $home) MiB on node $home, $(mib_on_node $other) MiB on node $other, $(pages_moved) pages moved"
# Automatic balancing was at work, if only on the load generator.
(($(pages_scanned) > scanned))
# The values take 4,000 pages. A few others may move, because the log's writer starts before the policy is set.
(($(pages_moved) < 100))

step "the tree outgrows its node"
# The kernel takes as many huge pages as the node has room for.
echo 512 >/sys/devices/system/node/node$home/hugepages/hugepages-2048kB/nr_hugepages
before=$(mib_on_node $other)
falconer-loadgen read --root /more --keys 12000 --size 3000 --connections 4 --warmup 0 --ops 100 --keep --quiet
echo "$(mib_on_node $home) MiB on node $home, $(mib_on_node $other) MiB on node $other"
(($(mib_on_node $other) > before + 10))
echo fine
