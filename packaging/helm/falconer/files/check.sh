# Runs before an upgrade or a rollback. Rejects a change that would harm the running servers, and then removes the servers that the
# release no longer has, while their pods still contribute to the quorum.

# Longer than DNS caches keep the previous address of a pod.
settle_seconds=45

check_settings() {
    local error file=/dev/shm/settings.toml
    printf '%s\n' "$CONFIGURATION" >$file
    error=$(falconer serve $file --id 1 --check 2>&1 >/dev/null) && return

    # This pod lacks the servers' volumes and variables, and the Secrets that the upgrade creates.
    case $error in
        */run/falconer/*"No such file"* | */var/lib/falconer/*"No such file"*) return ;;
        *"unknown key"* | *"bad value"*) ;;
        *) [[ $HAS_EXTRA_SOURCES = true ]] && return ;;
    esac
    fail "the servers would not start: $(sed "s,^falconer: ,,; s,$file:[0-9]*: ,,g" <<<"$error")" "nothing was changed; correct the values and repeat the upgrade"
}

check_backup_options() {
    local error
    # The options before --help are validated.
    error=$(falconer backup ${BACKUP_KEEP:+"--keep=$BACKUP_KEEP"} --every="$BACKUP_EVERY" --help 2>&1) ||
        fail "the backup would not start: $(head -n 1 <<<"${error#error: }")" "nothing was changed; correct backup.keep or backup.every"
}

check_secrets() {
    local file files=(secret/{peer-secret,super-password})
    # An upgrade that begins the move to TLS may also create the certificate.
    [[ ${ALLOW_PLAINTEXT:-} = false ]] && files+=(tls/{tls.crt,tls.key,ca.crt})

    for file in "${files[@]}"; do
        [[ -e /run/falconer/$file ]] ||
            fail "the Secret with the key ${file#*/} does not exist, or lacks that key" "nothing was changed; check existingSecret and tls.secretName"
    done
}

# The headless service names every running pod, ready or not. A name server that fails must not look like a release without pods, so the
# cluster's own name has to resolve.
has_no_pods() { getent hosts "$CLUSTER_API" >/dev/null && ! getent hosts "$SERVERS_DOMAIN" >/dev/null; }

# Succeeds if the surplus servers never became voters, as after a failed installation.
can_shrink_without_quorum() {
    local status
    has_no_pods && return

    status=$(use_servers "$installed_replicas" && falconer status --json --timeout 3s)
    grep -q '"epoch":' <<<"$status" || return
    ! grep -q '"epoch":[1-9]' <<<"$status" || [[ -z $(surplus_servers <<<"$status") ]]
}

# Kubernetes replaces the pods from the last to the first, and stops a ready one whatever the state of those before it. Prints the pods
# that would be down at that moment, and fails if the others are not a quorum.
can_restart() {
    local id unready=() down=()
    for id in $(seq "$kept_replicas"); do
        if is_ready "$id"; then down=("${unready[@]}"); else unready+=("$NAME-$id"); fi
    done

    echo "${down[*]}"
    ((${#down[@]} == 0 || kept_replicas - ${#down[@]} - 1 > kept_replicas / 2))
}

remove_surplus_servers() {
    local config surplus
    if ! config=$(as_super config); then
        # An upgrade that does not scale may be the one that lets clients connect again.
        ((REPLICAS >= installed_replicas))
        return
    fi

    mapfile -t surplus < <(surplus_servers <<<"$config")
    change_members "${surplus[@]}"
}

check_settings
[[ -z ${BACKUP_EVERY:-} ]] || check_backup_options

# Argo CD also runs this hook before the first sync.
[[ ! -e $installed/falconer.toml ]] && has_no_pods && exit 0

installed_replicas=$(count_installed_servers) || installed_replicas=$REPLICAS
kept_replicas=$((REPLICAS < installed_replicas ? REPLICAS : installed_replicas))
use_servers "$kept_replicas"

# Servers that Helm saw ready may only be hidden by a DNS cache, which must not skip the checks below.
wait_seconds=$((REPLICAS < installed_replicas || READY_REPLICAS > 0 ? settle_seconds : 5))
if ! retry $wait_seconds is_serving "$installed_replicas"; then
    if ((REPLICAS < installed_replicas)) && ! can_shrink_without_quorum; then
        fail "cannot remove servers, because no server is ready" "nothing was changed; first repair the release with replicas=$installed_replicas"
    fi
    echo "No server is ready. $STALLED_ROLLOUT"
    exit 0
fi

check_secrets

if [[ $IS_ROLLING = true ]] && ! grep -sqxF "$PODS_CHECKSUM" $installed/pods-checksum && ! retry $settle_seconds can_restart; then
    fail "restarting the servers would lose the quorum, because these pods are not ready: $output" \
        "nothing was changed. If this change repairs them, repeat it with --no-hooks and replicas=$installed_replicas, and at once run \`kubectl delete pod --namespace $NAMESPACE $output\`"
fi

if ((REPLICAS > installed_replicas)); then
    retry $settle_seconds has_super_rights || fail_to_scale
fi
retry "$TIMEOUT_SECONDS" remove_surplus_servers || fail_to_scale
