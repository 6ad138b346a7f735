# Translates the variables of Confluent's and Bitnami's ZooKeeper images into zoo.cfg lines, and names the variables without effect.
# shellcheck shell=bash

# The zoo.cfg key of each variable, by its name after ZOOKEEPER_ (Confluent) or ZOO_ (Bitnami).
declare -A KEYS=(
    [4LW_COMMANDS_WHITELIST]=4lw.commands.whitelist [ADMIN_ENABLE_SERVER]=admin.enableServer [ENABLE_ADMIN_SERVER]=admin.enableServer
    [ADMIN_SERVER_PORT]=admin.serverPort [ADMIN_SERVER_PORT_NUMBER]=admin.serverPort
    [AUTOPURGE_PURGE_INTERVAL]=autopurge.purgeInterval [AUTOPURGE_INTERVAL]=autopurge.purgeInterval
    [AUTOPURGE_SNAP_RETAIN_COUNT]=autopurge.snapRetainCount [AUTOPURGE_RETAIN_COUNT]=autopurge.snapRetainCount
    [CLIENT_PORT]=clientPort [PORT_NUMBER]=clientPort [CLIENT_PORT_ADDRESS]=clientPortAddress [SECURE_CLIENT_PORT]=secureClientPort
    [TICK_TIME]=tickTime [INIT_LIMIT]=initLimit [SYNC_LIMIT]=syncLimit [SNAP_COUNT]=snapCount [SNAPCOUNT]=snapCount
    [MAX_CLIENT_CNXNS]=maxClientCnxns [MAX_CNXNS]=maxCnxns [MIN_SESSION_TIMEOUT]=minSessionTimeout [MAX_SESSION_TIMEOUT]=maxSessionTimeout
    [RECONFIG_ENABLED]=reconfigEnabled [STANDALONE_ENABLED]=standaloneEnabled [PEER_TYPE]=peerType
    [QUORUM_LISTEN_ON_ALL_IPS]=quorumListenOnAllIPs [LISTEN_ALLIPS_ENABLED]=quorumListenOnAllIPs [SERVER_CNXN_FACTORY]=serverCnxnFactory
    [AUTH_PROVIDER_SASL]=authProvider.sasl [AUTH_PROVIDER_X509]=authProvider.x509 [AUTH_PROVIDER_1]=authProvider.1 [SSL_QUORUM]=sslQuorum
)
for name in SSL_:ssl. SSL_QUORUM_:ssl.quorum.; do
    for key in {KEYSTORE:keyStore,TRUSTSTORE:trustStore}\ {LOCATION:location,PASSWORD:password,TYPE:type}; do
        store=${key% *} part=${key#* }
        KEYS[${name%:*}${store%:*}_${part%:*}]=${name#*:}${store#*:}.${part#*:}
    done
    for key in CLIENT_AUTH:clientAuth CIPHER_SUITES:ciphersuites ENABLED_PROTOCOLS:enabledProtocols PROTOCOL:protocol \
        HOSTNAME_VERIFICATION:hostnameVerification; do
        KEYS[${name%:*}${key%:*}]=${name#*:}${key#*:}
    done
done

# The variables that the entry point reads itself.
OFFICIAL='^ZOO_(MY_ID|SERVERS|CFG_EXTRA|(CONF|DATA|DATA_LOG|LOG)_DIR|ADMINSERVER_ENABLED|AUTOPURGE_(PURGEINTERVAL|SNAPRETAINCOUNT))$'
# Kubernetes defines these for a service whose name starts with zookeeper or zoo.
SERVICE_LINK='_SERVICE_(HOST|PORT)|_PORT_[0-9]+_(TCP|UDP)'
MEMBERSHIP_OR_SECURITY='SERVERS|SERVER_[0-9]|_ID$|PEER|QUORUM|GROUP|WEIGHT|DYNAMIC|AUTH|SASL|SSL|TLS|SECURE|ACL|JAAS|KERBEROS|PASSWORD|USER|DIGEST'

is_on() { [[ ${1,,} =~ ^(yes|true|1)$ ]]; }

# number_servers FIRST_ID SEPARATORS LIST: prints a server.N line for each HOST:PORT:PORT[::ID].
number_servers() {
    local id=$1 entries entry
    read -rd '' -a entries <<<"${3//[$2]/ }" || true
    for entry in "${entries[@]}"; do
        if [[ $entry =~ ^(.*)::([0-9]+)$ ]]; then
            echo "server.${BASH_REMATCH[2]}=${BASH_REMATCH[1]}"
        else
            echo "server.$id=$entry"
        fi
        id=$((id + 1))
    done
}

# Prints the server.N lines of any image.
print_servers() {
    local lists
    if [[ -n ${ZOOKEEPER_SERVERS:-} ]]; then
        [[ -z ${ZOO_SERVERS:-} ]] || fail "set either ZOO_SERVERS or ZOOKEEPER_SERVERS, not both"
        number_servers 1 ';' "$ZOOKEEPER_SERVERS"
    elif [[ ${ZOO_SERVERS:-} = *=* ]]; then
        # One entry per word. Unlike an unquoted expansion, `read` leaves a `*` alone.
        read -rd '' -a lists <<<"$ZOO_SERVERS" || true
        printf '%s\n' "${lists[@]}"
        return
    elif [[ -n ${ZOO_SERVERS:-} ]]; then
        number_servers 1 , "$ZOO_SERVERS"
    elif [[ -z ${ZOOKEEPER_CLIENT_PORT:-}${ZOO_PORT_NUMBER:-}${ZOOKEEPER_SECURE_CLIENT_PORT:-} ]]; then
        echo 'server.1=localhost:2888:3888;2181'
        return
    fi
    # Confluent's image has no plaintext port unless it is given one.
    [[ -n ${ZOOKEEPER_SECURE_CLIENT_PORT:-} ]] || echo clientPort=2181
}

# Prints the lines for all other variables. Fails if one without effect concerns membership or security.
print_other_settings() {
    local name suffix value key refused=()
    for name in $(compgen -e | grep -E '^ZOO(KEEPER)?_' | sort); do
        suffix=${name#*_} value=${!name}
        [[ -n $value && $value != tcp://* && ! $name =~ $OFFICIAL && ! $name =~ $SERVICE_LINK ]] || continue
        [[ ! $name =~ ^(ZOOKEEPER_SERVERS|ZOO(KEEPER)?_SERVER_ID)$ ]] || continue
        key=${KEYS[$suffix]:-}
        if [[ -n $key ]]; then
            # The image has defaults for these, which must not override Confluent's.
            [[ $name != ZOO_* || ! -v ZOOKEEPER_$suffix ]] || continue
            [[ $suffix != *ENABLE* || $suffix = *PROTOCOLS ]] || { is_on "$value" && value=true || value=false; }
            printf '%s=%s\n' "$key" "${value//\\/\\\\}"
        elif [[ $suffix =~ $MEMBERSHIP_OR_SECURITY ]] && { [[ $suffix != *ENABLE* ]] || is_on "$value"; }; then
            refused+=("$name")
        else
            echo "${0##*/}: warning: $name has no effect" >&2
        fi
    done
    ((${#refused[@]} == 0)) ||
        fail "${refused[*]}: not supported, and ignoring that could affect membership or security; use zoo.cfg keys in ZOO_CFG_EXTRA instead"
}

# check_existing FILE TEXT: a mounted zoo.cfg wins over the variables. Other images would have applied theirs, so those are named.
check_existing() {
    local line
    while IFS= read -r line; do
        if [[ -n $line ]] && ! grep -qxF -- "$line" "$1"; then
            [[ ! $line =~ ^(server\.|ssl|secure|auth|peerType) ]] || fail "the variables set ${line%%=*}, but $1 exists and differs; remove one of them"
            echo "${0##*/}: warning: the variable for ${line%%=*} has no effect, because $1 exists" >&2
        fi
    done <<<"$2"
}
