# Starts a server. The super user's digest is computed here, because Helm has no function for it.
set -euo pipefail
digest=$(falconer digest super --algorithm "$DIGEST_ALGORITHM" </run/falconer/secret/super-password)
export JDK_JAVA_OPTIONS=-Dzookeeper.$digest
exec falconer serve /etc/falconer/falconer.toml --id "$SERVER_ID" "$@"
