# Runs instead of the server, so that `kubectl exec` can work on its files.
echo "The server is stopped, because the value maintenance is set."
trap 'exit 0' TERM
sleep infinity &
wait
