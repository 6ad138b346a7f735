# Delays the end of a pod while the quorum depends on it because other voters are not ready: stop.sh SECONDS
(($1 > 0)) || exit 0

# Kubernetes discards the output of a hook, so the reasons for waiting go to the server's log. The pod ends whatever the answer is.
falconer status --can-stop --wait "$1s" --timeout 2s 2>/proc/1/fd/2 || true
