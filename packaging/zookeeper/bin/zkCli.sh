#!/bin/bash
# Runs one command, or else those on standard input, with the options, grammar and exit codes of ZooKeeper's script of this name.
set -euo pipefail
falconer_lib=$(dirname "$(dirname "$(realpath "$0")")")/lib falconer_arguments=("$@")
# shellcheck source-path=SCRIPTDIR source=../lib/env-scripts.sh
. "$falconer_lib/env-scripts.sh"
set -- "${falconer_arguments[@]}"
# shellcheck source-path=SCRIPTDIR source=../lib/common.sh
. "$falconer_lib/common.sh"

usage="usage: zkCli.sh [-server HOST:PORT,...] [-timeout MILLISECONDS] [-client-configuration FILE] [COMMAND [ARGUMENT...]]"
options=() client_file=
while [[ ${1:-} = -* ]]; do
    [[ $1 != @(-waitforconnection|-r) ]] || { shift; continue; }
    # An empty variable must not select the default server, or turn TLS off.
    [[ -n ${2:-} ]] || fail "$usage"
    case $1 in
        -server) export FALCONER_SERVER=$2 ;;
        -client-configuration) client_file=$2 ;;
        -timeout)
            [[ ${2:-} =~ ^[1-9][0-9]*$ ]] || fail "$usage"
            options=(--timeout $((($2 + 999) / 1000)))
            ;;
        *) fail "$usage" ;;
    esac
    shift 2
done
export_client_properties "$client_file" "${CLIENT_JVMFLAGS:-}" "${JVMFLAGS:-}"
# ZooKeeper's client sets a hard quota whether or not the server enforces it.
export FALCONER_FORCE_QUOTA=true
# The login of Bitnami's image.
if is_on "${ZOO_ENABLE_AUTH:-}" && [[ -n ${ZOO_CLIENT_USER:-} ]]; then
    [[ -z ${ZOO_CLIENT_PASSWORD_FILE:-} ]] || ZOO_CLIENT_PASSWORD=$(<"$ZOO_CLIENT_PASSWORD_FILE")
    export FALCONER_SASL=${FALCONER_SASL:-$ZOO_CLIENT_USER:${ZOO_CLIENT_PASSWORD:-}}
fi

# Health checks use `quit` to see whether the server responds.
[[ ${1:-} != quit ]] || exec falconer shell --zkcli "${options[@]}" -- ls / >/dev/null
exec falconer shell --zkcli "${options[@]}" -- "$@"
