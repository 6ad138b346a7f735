# Runs the continuous backup: backup.sh OPTION...
#
# The container outlives every failure, because a restore needs `kubectl exec`. A directory holds the backup of one ensemble, so each
# later ensemble gets /backup/since-TIME. No directory is ever renamed: an upload may be reading it.
set -u
shopt -s nullglob
export FALCONER_AUTH

# Succeeds if the options and the TLS files are valid.
is_configured() { falconer backup "$@" --help && falconer whoami; } &>/dev/null

trap 'kill $(jobs -p); wait; exit 0' TERM

while true; do
    directories=(/backup/data /backup/since-*)
    directory=${directories[-1]}

    FALCONER_AUTH=digest:super:$(</run/falconer/secret/super-password)
    falconer backup --follow="$directory" "$@" &
    wait $!
    exit_code=$?

    # With a valid configuration, code 2 means that the directory belongs to another ensemble.
    if ((exit_code == 2)) && [[ -e $directory/coverage.json ]] && is_configured "$@"; then
        echo "warning: the servers do not continue the backup in $directory. It is kept, and a new backup begins beside it" >&2
        mkdir -m 700 "/backup/since-$(date -u +%Y%m%dT%H%M%SZ)"
    fi

    sleep 5 &
    wait $!
done
