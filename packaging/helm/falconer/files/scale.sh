# Makes the membership match the release: scale.sh {shrink|match} ID=HOST:PORT:PORT;CLIENTPORT...
#
# `shrink` runs before an upgrade and only removes servers, while their pods still contribute to the quorum. `match` runs after it, and
# also adds the new servers once they have caught up. Both retry until the job's deadline.
set -uo pipefail
mode=$1
shift
wanted=("$@")

change_membership() {
    local config ids id server changes=()
    local -x FALCONER_AUTH
    FALCONER_AUTH=digest:super:$(cat /run/falconer/secret/super-password) || return
    config=$(falconer config) || return
    mapfile -t ids < <(sed -n 's/^server\.\([0-9]*\)=.*/\1/p' <<<"$config")
    for id in "${ids[@]}"; do
        ((id <= ${#wanted[@]})) || changes+=("$id")
    done
    if [[ $mode = match ]]; then
        for server in "${wanted[@]}"; do
            grep -q "^server\.${server%%=*}=.*:participant" <<<"$config" || changes+=("$server")
        done
    fi
    ((${#changes[@]} == 0)) || falconer members replace "${changes[@]}"
}

# The running servers do not have TLS yet if this upgrade enables it.
in_plaintext() (
    [[ ${ALLOW_PLAINTEXT:-} = true ]] && unset FALCONER_TLS_CA FALCONER_TLS_CERT FALCONER_TLS_KEY && "$@"
)

# Argo CD also runs this hook before the first sync. The headless service names every pod, ready or not, so a release without any name has
# no server to remove. A name server that fails must not look like that, so the cluster's own name has to resolve.
has_no_pods() { getent hosts "$CLUSTER_API" >/dev/null && ! getent hosts "$SERVERS_DOMAIN" >/dev/null; }

until change_membership || in_plaintext change_membership; do
    if [[ $mode = shrink ]] && has_no_pods && sleep 2 && has_no_pods; then
        echo "no server exists yet"
        exit 0
    fi
    sleep 2
done
