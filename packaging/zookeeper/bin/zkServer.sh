#!/bin/bash
# Starts, stops and queries a Falconer server, with the arguments, output and exit codes of ZooKeeper's script of this name.
set -euo pipefail
falconer_lib=$(dirname "$(dirname "$(realpath "$0")")")/lib
if [[ ${1:-} = --config && $# -ge 2 ]]; then
    ZOOCFGDIR=$2
    shift 2
fi
falconer_action=${1:-} falconer_config=${2:-}
# shellcheck source-path=SCRIPTDIR source=../lib/env-scripts.sh
. "$falconer_lib/env-scripts.sh"
falconer_config=${falconer_config:-$ZOOCFG}
[[ $falconer_config = */* ]] || falconer_config=$ZOOCFGDIR/$falconer_config
# `falconer serve` would read the scripts beside the configuration, so they count here too.
if [[ ! ${falconer_config%/*} -ef $ZOOCFGDIR ]]; then
    ZOOCFGDIR=${falconer_config%/*} ZOOCFG=$falconer_config
    # shellcheck source-path=SCRIPTDIR source=../lib/env-scripts.sh
    . "$falconer_lib/env-scripts.sh"
fi
export FALCONER_ENV_SCRIPTS_HAVE_RUN=true ZOO_DATADIR_AUTOCREATE_DISABLE
for falconer_name in JAVA_TOOL_OPTIONS JDK_JAVA_OPTIONS KAFKA_{HEAP,JVM_PERFORMANCE,JMX,LOG4J}_OPTS KAFKA_OPTS EXTRA_ARGS \
    SERVER_JVMFLAGS JVMFLAGS _JAVA_OPTIONS; do
    # Bash exports no array, and `+=(...)` makes one. ZooKeeper's script uses its first element.
    if [[ $(declare -p "$falconer_name" 2>/dev/null) = "declare -a"* ]]; then
        falconer_value=${!falconer_name:-}
        unset "$falconer_name"
        declare "$falconer_name=$falconer_value"
    fi
    export "${falconer_name?}"
done

lib=$falconer_lib action=$falconer_action config=$falconer_config
# shellcheck source-path=SCRIPTDIR source=../lib/common.sh
. "$lib/common.sh"
serve=(falconer serve "$config" --profile "$lib/defaults.toml")

load() {
    echo "Using config: $config" >&2
    load_settings "${serve[@]}"
}

is_wildcard() { [[ $1 = 0.0.0.0 || $1 = :: ]]; }

# ZooKeeper's AdminServer listens on all addresses, and HTTP probes depend on that. Falconer's also shows sessions and paths, so it gets
# this default only if the client port is already open on all addresses without TLS.
open_admin_port() {
    local profile
    [[ $(setting client plaintext) = true ]] && is_wildcard "$(setting client address)" || return 0
    private_file profile "$(cat "$lib/defaults.toml" && printf '[admin]\naddress = "0.0.0.0"')"
    serve[-1]=$profile
    settings=$("${serve[@]}" --check 2>/dev/null)
}

# Prints the parts of ZooKeeper's log that tests wait for, such as those with Testcontainers.
print_awaited_lines() {
    local address port
    address=$(setting client address) port=$(setting client port)
    if [[ $(setting client plaintext) = false && $(setting client tls_port) != 0 ]]; then
        port=$(setting client tls_port)
    fi
    echo "binding to port $address/$address:$port"
    if [[ $(setting admin enabled) = true ]]; then
        echo "Started AdminServer on address $(setting admin address), port $(setting admin port)"
    fi
    echo "PrepRequestProcessor (sid:0) started"
    [[ $(setting audit enabled) = true ]] || echo "ZooKeeper audit is disabled."
}

pid_file() { echo "${ZOOPIDFILE:-$(setting data dir)/zookeeper_server.pid}"; }

# Prints the id of the process that `start` created, if it still runs. The file outlives the container, and ids are reused.
running_pid() {
    local pid
    pid=$(cat "$(pid_file)" 2>/dev/null) && [[ $(cat "/proc/$pid/stat" 2>/dev/null) = "$pid (falconer) "[^Z]* ]] && echo "$pid"
}

start() {
    local pid output=${ZOO_LOG_DIR:-/logs}/zookeeper-${USER:-}-server-$HOSTNAME.out
    printf 'Starting zookeeper ... '
    if pid=$(running_pid); then
        echo "already running as process $pid."
        exit 1
    fi
    mkdir -p "$(dirname "$(pid_file)")" "${output%/*}"
    nohup "${serve[@]}" </dev/null >"$output" 2>&1 &
    echo $! >"$(pid_file)"
    sleep 1
    if ! running_pid >/dev/null; then
        echo "FAILED TO START"
        cat "$output" >&2
        exit 1
    fi
    echo STARTED
}

stop() {
    local pid
    printf 'Stopping zookeeper ... '
    if ! pid=$(running_pid); then
        echo "no zookeeper to stop (no running process in $(pid_file))"
        return
    fi
    kill "$pid"
    while running_pid >/dev/null; do sleep 0.1; done
    rm "$(pid_file)"
    echo STOPPED
}

# Prints the line `Mode:` of the server on a TLS port.
ask_tls() {
    export_client_properties "" "${CLIENT_JVMFLAGS:-}" "${SERVER_JVMFLAGS:-}" "${JVMFLAGS:-}"
    local address=$1:$2
    [[ $1 != *:* ]] || address=[$1]:$2
    falconer status --server "$address" |
        awk -v address="$address" '$2 == address && $3 ~ /^(standalone|leader|follower|observer|read-only)$/ { print "Mode: " $3 }'
}

status() {
    local address port tls=false ask=ask_plaintext mode
    address=$(setting client address) port=$(setting client port)
    if [[ $(setting client plaintext) = false ]]; then
        tls=true ask=ask_tls
        if [[ $(setting client tls_port) != 0 ]]; then
            port=$(setting client tls_port) address=$(setting client tls_address)
        fi
    fi
    if [[ -z $address ]] || is_wildcard "$address"; then address=localhost; fi
    echo "Client port found: $port. Client address: $address. Client SSL: $tls."
    mode=$("$ask" "$address" "$port" | grep '^Mode: ') || true
    if [[ -z $mode ]]; then
        echo "Error contacting service. It is probably not running."
        exit 1
    fi
    echo "$mode"
}

case $action in
    start-foreground) load; open_admin_port; print_when_ready "$(print_awaited_lines)"; exec "${serve[@]}" ;;
    start) load; open_admin_port; start ;;
    stop) load; stop ;;
    restart) load; open_admin_port; stop; start ;;
    status) load; status ;;
    version) falconer --version ;;
    print-cmd) echo "${serve[*]@Q}" ;;
    *) fail "usage: zkServer.sh [--config DIRECTORY] {start|start-foreground|stop|restart|status|version|print-cmd} [FILE]" ;;
esac
