# Delays the end of a pod while the quorum depends on it because other voters are not ready: stop.sh SECONDS
#
# Waiting cannot help if there is no leader, or if every quorum includes this server.
while ((SECONDS < $1)) && ! answer=$(falconer status --can-stop --timeout 2s 2>&1) && [[ $answer = *"are not ready"* ]]; do
    # Kubernetes discards the output of a hook, so this goes to the server's log.
    [[ $answer = "${logged:-}" ]] || echo "$answer Waiting up to $1 s." >/proc/1/fd/2
    logged=$answer
    sleep 1
done
