#!/bin/bash
# The entry point of the ZooKeeper-compatible image. Turns the ZOO_* variables into zoo.cfg and myid, unless these files exist, and
# runs the given command.
set -euo pipefail
lib=$(dirname "$(realpath "$0")")/../lib
# shellcheck source-path=SCRIPTDIR source=../lib/common.sh
. "$lib/common.sh"
# shellcheck source-path=SCRIPTDIR source=../lib/other-images.sh
. "$lib/other-images.sh"
# shellcheck source-path=SCRIPTDIR source=../lib/volumes.sh
. "$lib/volumes.sh"

# Whether the container has been given Keeper's configuration or Keeper's volume.
is_keeper() {
    local config=/etc/clickhouse-keeper
    [[ -n ${KEEPER_CONFIG:-} || -n $(find -L $config -type f ! -path $config/keeper_config.xml -print -quit 2>/dev/null) ]] ||
        { [[ -f $config/keeper_config.xml ]] && ! cmp -s $config/keeper_config.xml "$lib/keeper_config.xml"; } ||
        mountpoint -q /var/lib/clickhouse || [[ -d /var/lib/clickhouse/coordination ]]
}

# ClickHouse's operators set no command, so Keeper's replaces the default one.
if [[ $* = "zkServer.sh start-foreground" ]] && is_keeper; then
    set -- clickhouse-keeper
fi
# These commands need no zoo.cfg.
if [[ ${1:-} = @(zkCli.sh|cub|zookeeper-shell) || ${1:-} = *clickhouse-keeper?(-client) || (${1:-} = falconer && ! -w $ZOO_DATA_DIR) ]]; then
    exec "$@"
fi

read_file_variables
adopt_other_volumes
export ZOO_DATA_LOG_DIR=${ZOO_DATA_LOG_DIR:-$ZOO_DATA_DIR}
# A server does not run as root.
if [[ $EUID = 0 && ${1:-} = zkServer.sh ]]; then
    own_directories zookeeper "$ZOO_DATA_DIR" "$ZOO_DATA_LOG_DIR" "$ZOO_LOG_DIR"
    exec_as zookeeper "$0" "$@"
fi
mkdir -p "$ZOO_DATA_DIR" "$ZOO_DATA_LOG_DIR" ${ZOO_LOG_DIR:+"$ZOO_LOG_DIR"}
choose_log_directory

print_configuration() {
    local lists
    echo "$servers"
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
    echo "$other_settings"
    # Last, because the last line with a key counts.
    read -rd '' -a lists <<<"${ZOO_CFG_EXTRA:-}" || true
    printf '%s\n' "${lists[@]}"
}

# create FILE TEXT: writes a file that does not exist yet. A container that is killed meanwhile leaves no partial file. Other users cannot
# read one that has a password.
create() {
    [[ ! -f $1 ]] || return 0
    [[ -w ${1%/*} ]] || fail "cannot create $1: user $EUID cannot write to ${1%/*}; mount the file, or a writable volume there"
    : >"$1.new"
    [[ ! ${2,,} =~ (password|digest)= ]] || chmod o= "$1.new"
    printf '%s\n' "$2" >"$1.new"
    sync "$1.new"
    mv "$1.new" "$1"
}

config=$ZOO_CONF_DIR/zoo.cfg
servers=$(print_servers)
other_settings=$(print_other_settings)
if [[ -f $config ]]; then
    # The official image documents that the file wins over its form of ZOO_SERVERS.
    [[ -z ${ZOOKEEPER_SERVERS:-}${ZOO_SERVERS:-} || ${ZOO_SERVERS:-} = *=* ]] || check_existing "$config" "$(grep '^server' <<<"$servers")"
    check_existing "$config" "$other_settings"
fi
write_users
create "$config" "$(print_configuration)"
id=${ZOOKEEPER_SERVER_ID:-${ZOO_SERVER_ID:-}}
create "$ZOO_DATA_DIR/myid" "${ZOO_MY_ID:-${id:-1}}"
if [[ -n $id && $(tr -d '[:space:]' <"$ZOO_DATA_DIR/myid") != "$id" ]] && (($(grep -c '^server\.' "$config") > 1)); then
    fail "the variables set the server id $id, but $ZOO_DATA_DIR/myid has another; check that this is the right volume"
fi
warn_about_volumes "$config"
export_peer_secret
exec "$@"
