# Functions shared by the scripts in ../bin.
# shellcheck shell=bash

# shellcheck source-path=SCRIPTDIR source=text.sh
. "$(dirname "${BASH_SOURCE[0]}")/text.sh"

fail() {
    echo "${0##*/}: $*" >&2
    exit 2
}

warn() { echo "${0##*/}: warning: $*" >&2; }

is_on() { [[ ${1,,} =~ ^(yes|true|1)$ ]]; }
is_off() { [[ ${1,,} =~ ^(no|false|0)$ ]]; }

# own_directories USER DIRECTORY...: takes over volumes, which the container engine may have created for root.
own_directories() {
    local directory
    for directory in "${@:2}"; do
        [[ -n $directory ]] || continue
        mkdir -p "$directory"
        find -H "$directory" ! -user "$1" -exec chown --no-dereference "$1" {} +
    done
}

# exec_as USER COMMAND...
exec_as() { HOME=/home/$1 exec setpriv --reuid "$1" --regid "$1" --init-groups "${@:2}"; }

# private_file VARIABLE TEXT: stores TEXT in a file that has no name and is inherited by child processes, and sets VARIABLE to a path
# that opens it. Nothing is left behind, and the root file system may be read-only.
private_file() {
    local file descriptor
    file=$(mktemp -p /dev/shm 2>/dev/null || mktemp) || fail "cannot create a file in /dev/shm or ${TMPDIR:-/tmp}"
    exec {descriptor}<>"$file"
    rm "$file"
    printf '%s\n' "$2" >&"$descriptor"
    printf -v "$1" /proc/self/fd/%s "$descriptor"
}

# Passes FALCONER_PEER_SECRET or FALCONER_PEER_SECRET_FILE to child processes as the property `zookeeper.peerSecretFile`.
export_peer_secret() {
    local secret=${FALCONER_PEER_SECRET:-} path=${FALCONER_PEER_SECRET_FILE:-} LC_ALL=C
    [[ -n $secret$path ]] || return 0
    [[ -z $secret || -z $path ]] || fail "set either FALCONER_PEER_SECRET or FALCONER_PEER_SECRET_FILE, not both"
    if [[ -n $path ]]; then
        [[ -f $path && -r $path ]] || fail "FALCONER_PEER_SECRET_FILE: $path is not a file that user $EUID can read"
        secret=$(<"$path")
    fi
    ((${#secret} >= 32)) || fail "the peer secret has ${#secret} bytes but needs at least 32; use \`head -c 32 /dev/urandom | base64\`"
    # Docker and Kubernetes mount secrets world-readable by default, which the server rejects. Any other file is used in place, so that
    # the server reloads it.
    if [[ -z $path || $(stat -L -c %a "$path") != *0 ]]; then
        private_file path "$secret"
    fi
    export JDK_JAVA_OPTIONS="${JDK_JAVA_OPTIONS:-} -Dzookeeper.peerSecretFile=$path"
    unset FALCONER_PEER_SECRET FALCONER_PEER_SECRET_FILE
}

# Validates the configuration of the given `falconer serve` command, and sets `settings` to the effective settings in TOML.
load_settings() {
    local errors
    export_peer_secret
    settings=$("$@" --check 2>/dev/null) && return
    errors=$("$@" --check 2>&1 >/dev/null) || true
    echo "$errors" >&2
    [[ ! $errors =~ peerSecretFile|peer_secret_file ]] || fail "in a container, set FALCONER_PEER_SECRET to the same random string on every server"
    exit 2
}

# setting SECTION KEY: prints an effective setting without its quotes.
setting() { sed -n "/^\[$1\]$/,/^\[/ s/^$2 = \"\?\([^\"]*\)\"\?$/\1/p" <<<"$settings"; }

# print_when_ready LINES: has the server print LINES once its client port is open, unless its log is JSON.
print_when_ready() {
    local prefix="for readiness checks: "
    [[ $(setting log format) = json ]] || export FALCONER_READY_TEXT=$prefix${1//$'\n'/$'\n'$prefix}
}

# ask_plaintext HOST PORT [SECONDS]: prints the response to `srvr`, which needs neither authentication nor a whitelist.
ask_plaintext() { printf srvr | timeout "${3:-5}" nc "$1" "$2"; }

# export_client_properties FILE OPTIONS...: passes the TLS and SASL properties in the given JVM options to `falconer` client commands.
# As in ZooKeeper's client, the keys of the properties file FILE, which may be empty, override them.
export_client_properties() {
    local file=$1 text words word properties='' jaas='' section=Client
    # The user's own file for `falconer` replaces the options.
    [[ -n $file || -z ${FALCONER_CLIENT_CONFIG:-} ]] || return 0
    [[ -z $file ]] || export FALCONER_CLIENT_CONFIG=$file
    read -rd '' -a words <<<"${JAVA_TOOL_OPTIONS:-} ${JDK_JAVA_OPTIONS:-} ${*:2} ${_JAVA_OPTIONS:-}" || true
    for word in "${words[@]//\\/\\\\}"; do
        case $word in
            -Djava.security.auth.login.config=*) jaas=${word#*=} ;;
            -Dzookeeper.sasl.clientconfig=*) section=${word#*=} ;&
            -Dzookeeper.client.secure=* | -Dzookeeper.ssl.* | -Dzookeeper.sasl.client=*) properties+=${word#-D}$'\n' ;;
        esac
    done
    # Java also accepts a second `=` before the file, and a URL.
    jaas=${jaas#=}
    jaas=${jaas#file:}
    # JVMFLAGS often names the server's JAAS file. Without a section for clients, ZooKeeper's client does not use SASL.
    if [[ -n $jaas ]] && grep -qsE "^[[:space:]]*${section}[[:space:]]*(\{|$)" "$jaas"; then
        properties+=java.security.auth.login.config=$jaas$'\n'
    fi
    [[ -n $properties && $file != *.toml ]] || return 0
    if [[ -n $file ]]; then
        # In the middle of a file, a byte order mark would hide the first key, which often turns TLS on.
        text=$(falconer_print_text "$file") || fail "cannot read $file"
        # A section marks Falconer's own format, which replaces the options.
        if grep -qa '^[[:space:]]*\[' <<<"$text"; then return 0; fi
        properties+=$text
    fi
    private_file FALCONER_CLIENT_CONFIG "$properties"
    export FALCONER_CLIENT_CONFIG
}
