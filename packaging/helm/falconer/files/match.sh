# Runs after the pods have changed, and makes the release's servers the voters. New servers first catch up.

match_membership() {
    local config id changes
    config=$(as_super config) || return

    mapfile -t changes < <(surplus_servers <<<"$config")
    for id in $(seq "$REPLICAS"); do
        grep -q "^server\.$id=.*:participant" <<<"$config" || changes+=("$id=$(host "$id"):2888:3888;2181")
    done
    change_members "${changes[@]}"
}

# Fails the job if the quorum needs servers that have no pod. A job that kept waiting would remove them as soon as they return.
check_for_missing_pods() {
    local voters
    has_quorum "$REPLICAS" && return

    voters=$(falconer status --json --timeout 3s | surplus_servers | tail -n 1)
    ((REPLICAS > ${voters:-0} / 2)) ||
        fail "the ensemble has $voters voters, which have no quorum with replicas=$REPLICAS" "upgrade with \`--set replicas=$voters\`, and then scale down"
}

use_servers "$REPLICAS"
until retry $((SECONDS + 30)) match_membership; do
    check_for_missing_pods
    ((SECONDS < TIMEOUT_SECONDS)) && continue

    has_quorum "$REPLICAS" ||
        fail "no server is ready after $TIMEOUT_SECONDS s" "$STALLED_ROLLOUT. Then repeat the upgrade, or the rollback with its revision number"
    fail_to_scale
done
echo "The voters match replicas=$REPLICAS."
