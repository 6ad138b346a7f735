#!/bin/bash
# The entry point of the ZooKeeper-compatible image. Turns the ZOO_* variables into zoo.cfg and myid, unless these files exist, and
# runs the given command.
set -euo pipefail
# shellcheck source-path=SCRIPTDIR source=../lib/common.sh
. "$(dirname "$(realpath "$0")")/../lib/common.sh"
# shellcheck source-path=SCRIPTDIR source=../lib/other-images.sh
. "$(dirname "$(realpath "$0")")/../lib/other-images.sh"

directories=("$ZOO_DATA_DIR" "$ZOO_DATA_LOG_DIR" "$ZOO_LOG_DIR")
mkdir -p "${directories[@]}"

# A server does not run as root. It first takes over the volumes, which the container engine may have created for root.
if [[ $EUID = 0 && ${1:-} = zkServer.sh ]]; then
    find -H "${directories[@]}" ! -user zookeeper -exec chown --no-dereference zookeeper {} +
    HOME=~zookeeper exec setpriv --reuid zookeeper --regid zookeeper --init-groups "$0" "$@"
fi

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

# create FILE TEXT: writes a file that does not exist yet. A container that is killed meanwhile leaves no partial file.
create() {
    [[ ! -f $1 ]] || return 0
    [[ -w ${1%/*} ]] || fail "cannot create $1: user $EUID cannot write to ${1%/*}; mount the file, or a writable volume there"
    printf '%s\n' "$2" >"$1.new"
    sync "$1.new"
    mv "$1.new" "$1"
}

# Prints the root and the mount point of the file system that holds a directory.
mount_of() { findmnt --noheadings --first-only --direction backward --output FSROOT,TARGET --target "$1" 2>/dev/null || true; }

# Returns success if the directory is lost with the container: it is on the root file system, or on an anonymous volume.
is_transient() { [[ $(mount_of "$1") =~ (\ /|/[0-9a-f]{64}/_data\ .*)$ ]]; }

# Client commands may run with any environment.
if [[ ${1:-} = zkCli.sh ]]; then
    exec "$@"
fi
servers=$(print_servers)
other_settings=$(print_other_settings)
if [[ -f $ZOO_CONF_DIR/zoo.cfg ]]; then
    [[ -z ${ZOOKEEPER_SERVERS:-} ]] || check_existing "$ZOO_CONF_DIR/zoo.cfg" "$(grep '^server' <<<"$servers")"
    check_existing "$ZOO_CONF_DIR/zoo.cfg" "$(unset "${!ZOO_@}" && print_other_settings 2>/dev/null)"
fi
if is_transient "$ZOO_DATA_LOG_DIR" && ! is_transient "$ZOO_DATA_DIR" && grep -qxF "dataLogDir=$ZOO_DATA_LOG_DIR" <(
    cat "$ZOO_CONF_DIR/zoo.cfg" 2>/dev/null || print_configuration
); then
    echo "${0##*/}: warning: $ZOO_DATA_DIR is a volume but $ZOO_DATA_LOG_DIR is not. A new container would lack the log and refuse to" \
        "start. Mount a volume there, or set ZOO_DATA_LOG_DIR=$ZOO_DATA_DIR before the first start" >&2
fi
create "$ZOO_CONF_DIR/zoo.cfg" "$(print_configuration)"
create "$ZOO_DATA_DIR/myid" "${ZOO_MY_ID:-${ZOOKEEPER_SERVER_ID:-${ZOO_SERVER_ID:-1}}}"
export_peer_secret
exec "$@"
