# Runs zookeeper-env.sh and java.env of ZOOCFGDIR in this shell, as ZooKeeper's zkEnv.sh does, so that their variables, limits and umask
# apply to the program that starts next.
#
# Source this file outside any function, where `declare` would make a variable local. The scripts can assign any name and shift the
# arguments, so do it early, and keep what you need in names that start with `falconer_`.
# shellcheck shell=bash

# shellcheck source-path=SCRIPTDIR source=text.sh
. "$falconer_lib/text.sh"

# Fails if the script is absent, and otherwise sets `falconer_source` to the file to run in its place. Bash would skip a line after a
# byte order mark, and everything after a syntax error. That may be the part that requires authentication.
falconer_prepare_script() {
    local text
    [[ -f $1 ]] || return 1
    falconer_source=$1 falconer_text=
    if ! falconer_is_windows_text "$1"; then
        "$BASH" -O extglob -n "$1" || exit
        return
    fi
    text=$(falconer_print_text "$1") || exit
    # The copy cannot tell where the script is.
    if [[ $text = *BASH_SOURCE* ]]; then
        echo "$1: save the file as UTF-8, without a byte order mark and carriage returns" >&2
        exit
    fi
    "$BASH" -O extglob -n <<<"$text" || exit
    falconer_source=/dev/fd/9 falconer_text=$text
}

# A script that sets PATH for Java must not hide `falconer`, or the tools of these scripts.
falconer_keep_path() { [[ :${PATH:-}: = *":$falconer_path:"* ]] || export PATH=${PATH:+$PATH:}$falconer_path; }

falconer_report_exit() {
    echo "${0##*/}: $falconer_script did not run to its end, so its settings are incomplete; nothing was started" >&2
    exit 2
}

ZOOBINDIR=$(dirname "$falconer_lib")/bin
# shellcheck disable=SC2034 # for the scripts
ZOOKEEPER_PREFIX=$ZOOBINDIR/..
ZOOCFGDIR=${ZOOCFGDIR:-/conf}
falconer_path=$PATH
set +euo pipefail
trap falconer_report_exit EXIT

# Standard input may hold the commands of zkCli.sh, and standard output gets their results.
falconer_script=$ZOOCFGDIR/zookeeper-env.sh
if falconer_prepare_script "$falconer_script"; then
    # shellcheck source=/dev/null
    . "$falconer_source" </dev/null >&2 9<<<"$falconer_text"
    falconer_keep_path
fi

[[ ${ZOOCFG:-} = */* ]] || ZOOCFG=$ZOOCFGDIR/${ZOOCFG:-zoo.cfg}
falconer_script=$ZOOCFGDIR/java.env
if falconer_prepare_script "$falconer_script"; then
    # shellcheck source=/dev/null
    . "$falconer_source" </dev/null >&2 9<<<"$falconer_text"
    falconer_keep_path
fi

trap - EXIT
unset IFS
set +a -euo pipefail
