#!/bin/bash
# The entry point of the ZooKeeper-compatible image. Turns the ZOO_* variables into zoo.cfg and myid, unless these files exist, and
# runs the given command.
set -euo pipefail
# shellcheck source-path=SCRIPTDIR source=../lib/common.sh
. "$(dirname "$(realpath "$0")")/../lib/common.sh"

directories=("$ZOO_DATA_DIR" "$ZOO_DATA_LOG_DIR" "$ZOO_LOG_DIR")
mkdir -p "${directories[@]}"

# A server does not run as root. It first takes over the volumes, which the container engine may have created for root.
if [[ $EUID = 0 && ${1:-} = zkServer.sh ]]; then
    find -H "${directories[@]}" ! -user zookeeper -exec chown --no-dereference zookeeper {} +
    HOME=~zookeeper exec setpriv --reuid zookeeper --regid zookeeper --init-groups "$0" "$@"
fi

print_configuration() {
    local lists
    # One entry per word. Unlike an unquoted expansion, `read` leaves a `*` alone.
    read -rd '' -a lists <<<"${ZOO_SERVERS:-server.1=localhost:2888:3888;2181}" || true
    printf '%s\n' "${lists[@]}"
    printf '%s=%s\n' \
        admin.enableServer "$ZOO_ADMINSERVER_ENABLED" \
        autopurge.purgeInterval "$ZOO_AUTOPURGE_PURGEINTERVAL" \
        autopurge.snapRetainCount "$ZOO_AUTOPURGE_SNAPRETAINCOUNT" \
        dataDir "$ZOO_DATA_DIR" \
        dataLogDir "$ZOO_DATA_LOG_DIR" \
        initLimit "$ZOO_INIT_LIMIT" \
        maxClientCnxns "$ZOO_MAX_CLIENT_CNXNS" \
        standaloneEnabled "$ZOO_STANDALONE_ENABLED" \
        syncLimit "$ZOO_SYNC_LIMIT" \
        tickTime "$ZOO_TICK_TIME"
    [[ -z ${ZOO_4LW_COMMANDS_WHITELIST:-} ]] || printf '4lw.commands.whitelist=%s\n' "$ZOO_4LW_COMMANDS_WHITELIST"
    # Last, because the last line with a key counts.
    read -rd '' -a lists <<<"${ZOO_CFG_EXTRA:-}" || true
    printf '%s\n' "${lists[@]}"
}

# create FILE TEXT: writes a file that does not exist yet. A container that is killed meanwhile leaves no partial file.
create() {
    [[ ! -f $1 ]] || return 0
    [[ -w ${1%/*} ]] || fail "cannot create $1: user $EUID cannot write to ${1%/*}; mount the file, or a writable volume there"
    printf '%s\n' "$2" >"$1.new"
    sync "$1.new"
    mv "$1.new" "$1"
}

create "$ZOO_CONF_DIR/zoo.cfg" "$(print_configuration)"
create "$ZOO_DATA_DIR/myid" "${ZOO_MY_ID:-1}"
export_peer_secret
exec "$@"
