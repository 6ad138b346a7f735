# Translates the variables of Confluent's and Bitnami's ZooKeeper images into zoo.cfg lines, and names the variables without effect.
# shellcheck shell=bash

# The zoo.cfg key of each variable, by its name after ZOOKEEPER_ (Confluent) or ZOO_ (Bitnami). The server reports the keys that it ignores.
declare -A KEYS=(
    [ADMIN_COMMAND_URL]=admin.commandURL [ADMIN_SERVER_PORT_NUMBER]=admin.serverPort [AUTOPURGE_INTERVAL]=autopurge.purgeInterval
    [AUTOPURGE_RETAIN_COUNT]=autopurge.snapRetainCount [ENABLE_ADMIN_SERVER]=admin.enableServer [FIPS_MODE]=fips-mode
    [FSYNC_WARNING_THRESHOLDMS]=fsync.warningthresholdms [JUTE_MAX_BUFFER]=jute.maxbuffer [LISTEN_ALLIPS_ENABLED]=quorumListenOnAllIPs
    [LOG4J_ROOT_LOGLEVEL]=log.level [PORT_NUMBER]=clientPort [PROMETHEUS_METRICS_PORT_NUMBER]=metricsProvider.httpPort [SNAPCOUNT]=snapCount
    [TLS_CLIENT_AUTH]=ssl.clientAuth [TLS_PORT_NUMBER]=secureClientPort [TLS_QUORUM_CLIENT_AUTH]=ssl.quorum.clientAuth
    [SSL_CIPHER_SUITES]=ssl.ciphersuites [SSL_QUORUM_CIPHER_SUITES]=ssl.quorum.ciphersuites
    # Confluent's spelling.
    [SSL_OCPS]=ssl.ocsp [SSL_QUORUM_OCPS]=ssl.quorum.ocsp
)
# The variables of these keys are the keys in upper snake case.
REGULAR_KEYS=(
    4lw.commands.whitelist admin.{enableServer,idleTimeout,serverAddress,serverPort} authProvider.{1,sasl,x509}
    autopurge.{purgeInterval,snapRetainCount} client.portUnification client{CnxnSocket,Port,PortAddress} cnxTimeout electionAlg forceSync
    globalOutstandingLimit {init,sync}Limit leaderServes log.level max{Client,}Cnxns {max,min}SessionTimeout peerType preAllocSize
    quorumListenOnAllIPs {reconfig,standalone,sync}Enabled secureClientPort serverCnxnFactory skipACL snapCount sslQuorum tickTime traceFile
    ssl.authProvider X509AuthenticationProvider.superUser {ssl,ssl.quorum}.{key,trust}Store.{location,password,type}
    {ssl,ssl.quorum}.{clientAuth,context.supplier.class,crl,enabledProtocols,handshakeDetectionTimeoutMillis,hostnameVerification,protocol}
)
while read -r name key; do
    KEYS[$name]=$key
    # Bitnami's name for the same store.
    if [[ $name =~ ^SSL_(QUORUM_)?(.*STORE_.*) ]]; then
        KEYS[TLS_${BASH_REMATCH[1]:-CLIENT_}${BASH_REMATCH[2]/LOCATION/FILE}]=$key
    fi
done < <(printf '%s\n' "${REGULAR_KEYS[@]}" | LC_ALL=C sed -E 'h; s/Store/store/; s/([a-z0-9])([A-Z])/\1_\2/g; y/./_/; s/.*/\U&/; G; s/\n/ /')

# The lines that each of Bitnami's switches adds. Its image protects the root with an ACL after the first start. Requiring SASL instead
# leaves no moment at which the tree is open.
declare -A SWITCHES=(
    [ZOO_ENABLE_AUTH]=$'sessionRequireClientSASLAuth=true\njava.security.auth.login.config='$ZOO_CONF_DIR/zoo_jaas.conf
    [ZOO_ENABLE_PROMETHEUS_METRICS]=metricsProvider.className=org.apache.zookeeper.metrics.prometheus.PrometheusMetricsProvider
    [ZOO_ENABLE_QUORUM_AUTH]=$'quorum.auth.enableSasl=true\nquorum.auth.learnerRequireSasl=true\nquorum.auth.serverRequireSasl=true'
    [ZOO_TLS_CLIENT_ENABLE]=secureClientPort=3181
    [ZOO_TLS_QUORUM_ENABLE]=sslQuorum=true
)

# The variables that are read elsewhere.
HANDLED='^(ZOO_(MY_ID|CFG_EXTRA|(CONF|DATA|DATA_LOG|LOG)_DIR|ADMINSERVER_ENABLED|AUTOPURGE_(PURGEINTERVAL|SNAPRETAINCOUNT)'
HANDLED+='|TICK_TIME|(INIT|SYNC)_LIMIT|MAX_CLIENT_CNXNS|STANDALONE_ENABLED|SERVER_(USERS|PASSWORDS)|CLIENT_(USER|PASSWORD))'
HANDLED+='|ZOO(KEEPER)?_(SERVERS|SERVER_ID)|ZOOKEEPER_(GROUPS|WEIGHTS))$'
# Published examples set these, but Confluent's image reads none of them, so they protect nothing there either.
UNREAD_BY_CONFLUENT='^ZOOKEEPER_(JAAS_LOGIN_RENEW|(PEER|LEADER|ELECTION)_PORT)$'
# Kubernetes defines these for a service whose name starts with zookeeper, zoo or zk.
SERVICE_LINK='_SERVICE_(HOST|PORT)|_PORT_[0-9]+_(TCP|UDP)'
MEMBERSHIP_OR_SECURITY='SERVERS|SERVER_[0-9]|_ID$|REPLICAS|ENSEMBLE|PEER|QUORUM|GROUPS|WEIGHT|DYNAMIC'
MEMBERSHIP_OR_SECURITY+='|AUTH|SASL|SSL|TLS|SECURE|ACL|JAAS|KERBEROS|PASSWORD|USERS|SUPER|DIGEST'

# Sets `switch` to the variable that must be on for the given one to apply, if there is one.
find_switch() {
    case $1 in
        ZOO_TLS_QUORUM_*) switch=ZOO_TLS_QUORUM_ENABLE ;;
        ZOO_TLS_*) switch=ZOO_TLS_CLIENT_ENABLE ;;
        ZOO_SERVER_USERS | ZOO_SERVER_PASSWORDS) switch=ZOO_ENABLE_AUTH ;;
        ZOO_QUORUM_LEARNER_* | ZOO_QUORUM_SERVER_*) switch=ZOO_ENABLE_QUORUM_AUTH ;;
        ZOO_PROMETHEUS_*) switch=ZOO_ENABLE_PROMETHEUS_METRICS ;;
        *) switch= ;;
    esac
}

# Replaces each ZOO_NAME_FILE by ZOO_NAME with the contents of that file, as Bitnami's image does.
read_file_variables() {
    local name base
    for name in "${!ZOO_@}"; do
        base=${name%_FILE}
        [[ $name = ZOO_?*_FILE && -n ${!name} ]] || continue
        [[ -v KEYS[${base#ZOO_}] || -v SWITCHES[$base] || $base =~ $HANDLED ]] || continue
        [[ -f ${!name} && -r ${!name} ]] || fail "$name: ${!name} is not a file that user $EUID can read"
        export "$base=$(<"${!name}")"
        unset "$name"
    done
}

# print_numbered KEY LIST [SUFFIX]: prints KEY.N=ENTRY for each ENTRY[::N] in the list.
print_numbered() {
    local id=0 entries entry
    read -rd '' -a entries <<<"${2//[;,]/ }" || true
    for entry in "${entries[@]}"; do
        id=$((id + 1))
        [[ ! $entry =~ ^(.*)::([0-9]+)$ ]] || entry=${BASH_REMATCH[1]} id=${BASH_REMATCH[2]}
        echo "$1.$id=$entry${3:-}"
    done
}

# Prints the server.N lines of any image.
print_servers() {
    local lists
    if [[ -n ${ZOOKEEPER_SERVERS:-} ]]; then
        [[ -z ${ZOO_SERVERS:-} ]] || fail "set either ZOO_SERVERS or ZOOKEEPER_SERVERS, not both"
        [[ -n ${ZOOKEEPER_SERVER_ID:-}${ZOO_MY_ID:-} || -f $ZOO_DATA_DIR/myid ]] || fail "ZOOKEEPER_SERVERS needs ZOOKEEPER_SERVER_ID"
        print_numbered server "$ZOOKEEPER_SERVERS"
    elif [[ ${ZOO_SERVERS:-} = *=* ]]; then
        # One entry per word. Unlike an unquoted expansion, `read` leaves a `*` alone.
        read -rd '' -a lists <<<"$ZOO_SERVERS" || true
        printf '%s\n' "${lists[@]}"
        return
    elif [[ ${ZOO_SERVERS:-} =~ [\;,\ ][^\;,\ ] ]]; then
        print_numbered server "$ZOO_SERVERS" ";${ZOO_PORT_NUMBER:-2181}"
    elif [[ -z ${ZOOKEEPER_CLIENT_PORT:-}${ZOO_PORT_NUMBER:-}${ZOOKEEPER_SECURE_CLIENT_PORT:-}${ZOO_SERVER_ID:-}${ZOOKEEPER_SERVER_ID:-} ]]; then
        echo 'server.1=localhost:2888:3888;2181'
        return
    fi
    # Confluent's image has no plaintext port unless it is given one.
    [[ -n ${ZOOKEEPER_SECURE_CLIENT_PORT:-} ]] || echo clientPort=2181
}

# print_line VARIABLE KEY
print_line() {
    local value=${!1}
    case $1 in
        ZOO_CFG_*) ;;
        *_ENABLED | *_ENABLE_*) is_on "$value" && value=true || value=false ;;
        *LEVEL) value=${value,,} value=${value/fatal/error} value=${value/all/trace} ;;
    esac
    [[ $value != *$'\n'?* ]] || fail "$1 has more than one line"
    printf '%s=%s\n' "$2" "${value//\\/\\\\}"
}

# Prints the lines for all other variables. Fails if one without effect concerns membership or security.
print_other_settings() {
    local name key switch refused=()
    print_numbered group "${ZOOKEEPER_GROUPS:-}"
    print_numbered weight "${ZOOKEEPER_WEIGHTS:-}"
    for name in "${!SWITCHES[@]}"; do
        if is_on "${!name:-}"; then
            echo "${SWITCHES[$name]}"
        elif ! is_off "${!name:-no}"; then
            fail "$name must be yes or no"
        fi
    done
    for name in "${!ZK_@}" "${!ZOO_@}" "${!ZOOKEEPER_@}"; do
        [[ -n ${!name} && ${!name} != tcp://* && $name != ZOO_CFG_* && ! -v SWITCHES[$name] && ! $name =~ $SERVICE_LINK ]] || continue
        find_switch "$name"
        if [[ -n $switch ]] && ! is_on "${!switch:-}"; then
            [[ -n ${!switch:-} || ! $name =~ $MEMBERSHIP_OR_SECURITY ]] || fail "$name has no effect without $switch; set that to yes or no"
            warn "$name has no effect, because $switch is off"
        elif [[ $name =~ $HANDLED ]]; then
            continue
        elif [[ $name = ZOO*_?* && -v KEYS[${name#*_}] ]]; then
            print_line "$name" "${KEYS[${name#*_}]}"
        elif [[ $name = ZOOKEEPER_REQUIRE_CLIENT_AUTH_SCHEME ]]; then
            warn "$name has no effect, as in Confluent's image; to require SASL, add sessionRequireClientSASLAuth=true to ZOO_CFG_EXTRA"
        elif [[ $name =~ $UNREAD_BY_CONFLUENT ]]; then
            warn "$name has no effect, as in Confluent's image"
        elif [[ $switch = ZOO_ENABLE_QUORUM_AUTH ]]; then
            warn "$name has no effect; servers authenticate each other with FALCONER_PEER_SECRET or certificates"
        elif [[ $name = ZK_* && (-n ${ZOO_SERVERS:-}${ZOOKEEPER_SERVERS:-} || -f $ZOO_CONF_DIR/zoo.cfg) ]]; then
            # Start scripts derive the real settings from such variables.
            warn "$name has no effect"
        elif [[ $name =~ $MEMBERSHIP_OR_SECURITY ]] && ! { [[ $name = *ENABLE* ]] && is_off "${!name}"; }; then
            refused+=("$name")
        else
            warn "$name has no effect"
        fi
    done
    ((${#refused[@]} == 0)) ||
        fail "${refused[*]}: not supported, and ignoring that could affect membership or security; use zoo.cfg keys in ZOO_CFG_EXTRA instead"
    for name in "${!ZOO_CFG_@}"; do
        key=${name#ZOO_CFG_}
        [[ $key = EXTRA ]] || print_line "$name" "${key//_/.}"
    done
}

# Writes the users of ZOO_ENABLE_AUTH to the JAAS file.
write_users() {
    local users passwords index password options=''
    if ! is_on "${ZOO_ENABLE_AUTH:-}"; then
        is_on "${ALLOW_ANONYMOUS_LOGIN:-yes}" || fail "ALLOW_ANONYMOUS_LOGIN=$ALLOW_ANONYMOUS_LOGIN needs ZOO_ENABLE_AUTH=yes"
        return
    fi
    IFS=';, ' read -ra users <<<"${ZOO_SERVER_USERS:-}"
    IFS=';, ' read -ra passwords <<<"${ZOO_SERVER_PASSWORDS:-}"
    ((${#users[@]} > 0 && ${#users[@]} == ${#passwords[@]})) ||
        fail "ZOO_ENABLE_AUTH needs ZOO_SERVER_USERS and ZOO_SERVER_PASSWORDS, with one password for each user"
    if is_on "${ALLOW_ANONYMOUS_LOGIN:-}" && [[ ! -v ZOO_CFG_sessionRequireClientSASLAuth ]]; then
        warn "ALLOW_ANONYMOUS_LOGIN has no effect with ZOO_ENABLE_AUTH. To admit anonymous clients, protect / with an ACL and set" \
            "ZOO_CFG_sessionRequireClientSASLAuth=false"
    fi
    for index in "${!users[@]}"; do
        password=${passwords[index]//\\/\\\\}
        [[ -n $password ]] || fail "ZOO_SERVER_PASSWORDS has no password for ${users[index]}"
        options+=" user_${users[index]}=\"${password//\"/\\\"}\""
    done
    (umask 077 && echo "Server { org.apache.zookeeper.server.auth.DigestLoginModule required$options; };" >"$ZOO_CONF_DIR/zoo_jaas.conf")
}

# check_existing FILE TEXT: an existing zoo.cfg wins over the variables, so the lines that it lacks are named.
check_existing() {
    local line key
    while IFS= read -r line; do
        key=${line%%=*}
        # The line may have a password, which `ps` would show in an argument.
        if [[ -n $line ]] && ! grep -qxFf - "$1" <<<"$line"; then
            [[ ! $key =~ ^(server|group)\. && ! ${key^^} =~ $MEMBERSHIP_OR_SECURITY ]] ||
                fail "the variables set $key, but $1 exists and differs; remove one of them"
            warn "the variable for $key has no effect, because $1 exists"
        fi
    done <<<"$2"
}
