# What check.sh and match.sh share. The job's environment describes the release as it is about to be.
set -uo pipefail

# The release's ConfigMap.
installed=/run/falconer/installed

count_installed_servers() { grep -sc '^\[\[ensemble.servers' $installed/falconer.toml; }

host() { echo "$NAME-$1.$SERVERS_DOMAIN"; }

# Directs `falconer` commands to the first $1 servers.
use_servers() {
    FALCONER_SERVER=$(seq --separator , --format "$(host %g):2181" "$1")
    export FALCONER_SERVER
}

# Prints an error and its remedy, and ends the job without a retry. Helm would escape a line break.
fail() {
    local error=${1//$'\n'/; }
    [[ $error = *[.?] ]] || error+=.
    echo "error: $error ${2^}"
    exit 1
}

# The metrics port needs no credentials, which the upgrade may be changing.
http_get() { curl --silent --fail --noproxy '*' --max-time 3 "http://$(host "$1"):7000$2"; }

is_ready() { http_get "$1" /readyz >/dev/null; }

# Succeeds if one of the first $1 servers is ready.
has_quorum() {
    local id
    for id in $(seq "$1"); do
        is_ready "$id" && return
    done
    return 1
}

as_super() {
    local -x FALCONER_AUTH
    FALCONER_AUTH=digest:super:$(cat /run/falconer/secret/super-password) || return
    falconer "$@" && return

    # The running servers do not have TLS yet if this upgrade enables it.
    [[ ${ALLOW_PLAINTEXT:-} = true ]] && env -u FALCONER_TLS_CA -u FALCONER_TLS_CERT -u FALCONER_TLS_KEY falconer "$@"
}

# Like has_quorum, but also works if a network policy closes the metrics port.
is_serving() { has_quorum "$1" || as_super config --timeout 3; }

# Prints the ids of the servers that the input lists and the release does not.
surplus_servers() { grep -oP 'server\.\K\d+(?==)' | sort -nu | grep -vxFf <(seq "$REPLICAS"); }

# Runs a command until it succeeds or the job is $1 seconds old, and leaves its last output in `output`.
retry() {
    local deadline=$(($1 < TIMEOUT_SECONDS ? $1 : TIMEOUT_SECONDS))
    until output=$("${@:2}" 2>&1); do
        ((SECONDS < deadline)) || return
        sleep 2
    done
}

has_super_rights() {
    local identities
    identities=$(as_super whoami) || return
    grep -q '^super' <<<"$identities" && return
    echo "the servers reject the super-password in the Secret, which they read only at startup"
    return 1
}

# Takes the arguments of `falconer members replace`.
change_members() {
    (($# > 0)) || return 0
    has_super_rights && as_super members replace --wait $((SECONDS < TIMEOUT_SECONDS ? TIMEOUT_SECONDS - SECONDS : 1)) "$@"
}

fail_to_scale() {
    local remedy="see \`kubectl exec --namespace $NAMESPACE $NAME-1 -- falconer status\`"
    if [[ $output = *"reject the super-password"* ]]; then
        remedy="run \`kubectl rollout restart statefulset,deployment --namespace $NAMESPACE --selector $RELEASE_SELECTOR\`"
    fi
    fail "cannot change the membership to $REPLICAS servers: $output" "$remedy, and then repeat the upgrade"
}
