# Starts a server.
set -euo pipefail

# The settings are part of the pod, so a change reaches it only in its turn. The server list is not, so scaling restarts no pod.
config=/dev/shm/falconer.toml
(umask 077 && printf '%s\n' "$CHART_SETTINGS" >$config)
[[ ! -e /run/falconer/passwords/settings.toml ]] || cat /run/falconer/passwords/settings.toml >>$config
sed -n '/^\[\[ensemble.servers/,$p' /etc/falconer/falconer.toml >>$config

# The super user's digests are computed here, because Helm has no function for them.
digest() { falconer digest super --algorithm "$DIGEST_ALGORITHM" <"/run/falconer/secret/$1"; }
property=$(digest super-password)
if [[ -e /run/falconer/secret/second-super-password ]]; then
    second=$(digest second-super-password)
    property+=,${second#*=}
fi
export JDK_JAVA_OPTIONS=-Dzookeeper.$property

exec falconer serve $config --id "$SERVER_ID" "$@"
