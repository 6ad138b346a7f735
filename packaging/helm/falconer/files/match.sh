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
        fail "the ensemble has $voters voters, which have no quorum with replicas=$REPLICAS" \
            "run \`helm upgrade\` or \`helm template | kubectl apply\` with \`--set replicas=$voters\`. Then scale down with \`helm upgrade\`, or apply the job check first"
}

# Nodes, volumes and a large tree may take any time, so the timeout begins with the quorum.
wait_for_quorum() {
    until retry 30 is_serving "$REPLICAS"; do
        check_for_missing_pods
        SECONDS=0
    done
}

voter_count() { http_get 1 /metrics | sed -n 's/^quorum_size //p'; }

finish() {
    echo "The voters match replicas=$REPLICAS."
    exit 0
}

use_servers "$REPLICAS"

if [[ ${IN_BACKGROUND:-} = true ]]; then
    wait_for_quorum
    # Helm may leave the job of a failed revision behind.
    [[ $(count_installed_servers) = "$REPLICAS" ]] || exit 0
    # A first installation must succeed even if its settings keep this job from connecting as a client.
    [[ $(voter_count) = "$REPLICAS" ]] && finish

    # The check of a following upgrade may just have removed servers. That upgrade deletes this job before it adds them again.
    sleep 20
    SECONDS=0
fi

until retry $((SECONDS + 30)) match_membership; do
    check_for_missing_pods
    ((SECONDS < TIMEOUT_SECONDS)) && continue

    has_quorum "$REPLICAS" ||
        fail "no server is ready after $TIMEOUT_SECONDS s" "$STALLED_ROLLOUT. Then repeat the upgrade, or the rollback with its revision number"
    fail_to_scale
done
finish
