/* Apache's C client, with zookeeper_init and zookeeper_init2 connecting to the site that the environment describes (production.py).
 * The library has no public function that combines TLS with SASL, so this file includes its source. */

#define zookeeper_init stock_init
#define zookeeper_init2 stock_init2
#include "zookeeper.c"
#undef zookeeper_init
#undef zookeeper_init2

static void start_sasl() { sasl_client_init(nullptr); }

/* Of `given`, only the chroot is used. */
zhandle_t *zookeeper_init2(const char *given, watcher_fn watcher, int timeout_ms, const clientid_t *session, void *context, int flags,
                           log_callback_fn log) {
    static pthread_once_t sasl_started = PTHREAD_ONCE_INIT;
    const char *chroot = strchr(given, '/');
    char hosts[1024];
    snprintf(hosts, sizeof hosts, "%s%s", getenv("SITE_HOSTS"), chroot ? chroot : "");

    char *pem = getenv("SITE_CERTIFICATE");
    zcert_t tls = {.certstr = strdup(""), .ca = getenv("SITE_CA"), .cert = pem, .key = pem, .passwd = ""};

    const char *user = getenv("SITE_USER");
    zoo_sasl_params_t sasl = {.service = "zookeeper", .host = "zk-sasl-md5", .mechlist = "DIGEST-MD5"};
    if (user) {
        pthread_once(&sasl_started, start_sasl);
        sasl.callbacks = zoo_sasl_make_basic_callbacks(user, nullptr, getenv("SITE_PASSWORD_FILE"));
    }
    return zookeeper_init_internal(hosts, watcher, timeout_ms, session, context, flags, log, pem ? &tls : nullptr, user ? &sasl : nullptr);
}

zhandle_t *zookeeper_init(const char *given, watcher_fn watcher, int timeout_ms, const clientid_t *session, void *context, int flags) {
    return zookeeper_init2(given, watcher, timeout_ms, session, context, flags, nullptr);
}
