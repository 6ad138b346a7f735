# Runs the continuous backup: backup.sh OPTION...
#
# The container outlives every failure, because a restore needs `kubectl exec`. A directory holds the backup of one ensemble, so each
# later ensemble gets /backup/since-TIME. No directory is ever renamed: an upload may be reading it.
set -u
shopt -s nullglob
errors=/dev/shm/errors

trap 'kill $(jobs -p); wait; exit 0' TERM

while true; do
    directories=(/backup/data /backup/since-*)
    directory=${directories[-1]}

    FALCONER_AUTH=digest:super:$(</run/falconer/secret/super-password) falconer backup --follow="$directory" "$@" 2> >(tee $errors >&2) &
    wait $!
    sleep 5 &
    wait $!

    if grep -q 'use a new directory' $errors; then
        echo "warning: the servers do not continue the backup in $directory. It is kept, and a new backup begins beside it" >&2
        mkdir -m 700 "/backup/since-$(date -u +%Y%m%dT%H%M%SZ)"
    fi
done
