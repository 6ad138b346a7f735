#!/bin/bash
# Runs one command, or else `falconer shell`, with the options of ZooKeeper's script of this name.
set -euo pipefail
# shellcheck source-path=SCRIPTDIR source=../lib/common.sh
. "$(dirname "$(realpath "$0")")/../lib/common.sh"

usage="usage: zkCli.sh [-server HOST:PORT,...] [-timeout MILLISECONDS] [-client-configuration FILE] [COMMAND [ARGUMENT...]]"
options=()
while [[ ${1:-} = -* ]]; do
    case $1 in
        -waitforconnection | -r) shift; continue ;;
        -server) export FALCONER_SERVER=${2:-} ;;
        -client-configuration) export FALCONER_CLIENT_CONFIG=${2:-} ;;
        -timeout)
            [[ ${2:-} =~ ^[1-9][0-9]*$ ]] || fail "$usage"
            options=(--timeout $((($2 + 999) / 1000)))
            ;;
        *) fail "$usage" ;;
    esac
    shift 2 || fail "$usage"
done
read_env_scripts CLIENT_JVMFLAGS JVMFLAGS
export_client_properties "${CLIENT_JVMFLAGS:-}" "${JVMFLAGS:-}"
# ZooKeeper's client sets a hard quota whether or not the server enforces it.
export FALCONER_FORCE_QUOTA=true
# The login of Bitnami's image.
if is_on "${ZOO_ENABLE_AUTH:-}" && [[ -n ${ZOO_CLIENT_USER:-} ]]; then
    [[ -z ${ZOO_CLIENT_PASSWORD_FILE:-} ]] || ZOO_CLIENT_PASSWORD=$(<"$ZOO_CLIENT_PASSWORD_FILE")
    export FALCONER_SASL=${FALCONER_SASL:-$ZOO_CLIENT_USER:${ZOO_CLIENT_PASSWORD:-}}
fi

[[ $# -gt 0 ]] || exec falconer shell --zkcli "${options[@]}"
[[ $1 != quit ]] || exec falconer shell "${options[@]}" <<<"ls /" >/dev/null

# Scripts parse the output of these commands, so it has ZooKeeper's form.
command=(falconer "$1" "${options[@]}" "${@:2}")
case $1:$# in
    ls:2) names=$("${command[@]}") && echo "[${names//$'\n'/, }]" ;;
    get:2) "${command[@]}" | cat && echo ;;
    create:*) path=$("${command[@]}") && echo "Created $path" >&2 ;;
    deleteall:*) "${command[@]}" --yes ;;
    *) exec "${command[@]}" ;;
esac
