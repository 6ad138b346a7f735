# Runs zookeeper-env.sh and java.env of ZOOCFGDIR in this shell, as ZooKeeper's zkEnv.sh does, so that their variables, limits and umask
# apply to the program that starts next.
#
# Source this file outside any function, where `declare` would make a variable local. The scripts can assign any name and shift the
# arguments, so do it early, and keep what you need in names that start with `falconer_`.
# shellcheck shell=bash

# After a syntax error bash skips the rest of the script, which may be the part that requires authentication.
falconer_check_script() {
    [[ -f $1 ]] || return 1
    "$BASH" -O extglob -n "$1" || exit
}

falconer_report_exit() {
    echo "${0##*/}: $falconer_script did not run to its end, so its settings are incomplete; nothing was started" >&2
    exit 2
}

ZOOBINDIR=$(dirname "$falconer_lib")/bin
# shellcheck disable=SC2034 # for the scripts
ZOOKEEPER_PREFIX=$ZOOBINDIR/..
ZOOCFGDIR=${ZOOCFGDIR:-/conf}
set +euo pipefail
trap falconer_report_exit EXIT

# Standard input may hold the commands of zkCli.sh, and standard output gets their results.
falconer_script=$ZOOCFGDIR/zookeeper-env.sh
if falconer_check_script "$falconer_script"; then
    # shellcheck source=/dev/null
    . "$falconer_script" </dev/null >&2
fi

[[ ${ZOOCFG:-} = */* ]] || ZOOCFG=$ZOOCFGDIR/${ZOOCFG:-zoo.cfg}
falconer_script=$ZOOCFGDIR/java.env
if falconer_check_script "$falconer_script"; then
    # shellcheck source=/dev/null
    . "$falconer_script" </dev/null >&2
fi

trap - EXIT
unset IFS
set +a -euo pipefail
