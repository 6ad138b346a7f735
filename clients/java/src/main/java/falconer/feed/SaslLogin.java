package falconer.feed;

import java.io.IOException;
import java.net.InetSocketAddress;
import java.net.SocketException;
import java.net.SocketTimeoutException;
import java.util.concurrent.CompletionException;
import javax.security.auth.Subject;
import javax.security.auth.kerberos.KerberosPrincipal;
import javax.security.auth.login.Configuration;
import javax.security.auth.login.LoginContext;
import javax.security.auth.login.LoginException;
import javax.security.sasl.Sasl;
import javax.security.sasl.SaslClient;
import javax.security.sasl.SaslException;
import org.apache.zookeeper.SaslClientCallbackHandler;
import org.apache.zookeeper.client.ZKClientConfig;

/** Authenticates with the JAAS section that ZooKeeper's client would use: with Kerberos, or with DIGEST-MD5. */
final class SaslLogin {
    /** ZooKeeper's DIGEST-MD5 uses this name for every server. */
    private static final String DIGEST_HOST = "zk-sasl-md5";
    private static final String SERVICE = "zookeeper";

    private SaslLogin() {}

    /** Logs in anew each time, so no ticket needs renewing. Does nothing if SASL is not configured. */
    static void authenticate(Session session, InetSocketAddress server, ZKClientConfig config) throws IOException {
        String named = config.getProperty(ZKClientConfig.LOGIN_CONTEXT_NAME_KEY);
        String section = named == null ? ZKClientConfig.LOGIN_CONTEXT_NAME_KEY_DEFAULT : named;
        if (!config.isSaslClientEnabled() || named == null && !hasSection(section)) {
            return;
        }
        try {
            var login = new LoginContext(section, new SaslClientCallbackHandler(null, "Client"));
            login.login();
            Subject subject = login.getSubject();
            try {
                Subject.callAs(subject, () -> exchange(session, newClient(subject, server, config)));
            } finally {
                login.logout();
            }
        } catch (LoginException error) {
            throw failure(error);
        } catch (CompletionException wrapper) {
            switch (wrapper.getCause()) {
                case SaslException _ -> throw failure(wrapper.getCause());
                case IOException error -> throw error;
                case FeedException error -> throw error;
                default -> throw wrapper;
            }
        }
    }

    private static boolean hasSection(String section) {
        try {
            return Configuration.getConfiguration().getAppConfigurationEntry(section) != null;
        } catch (SecurityException error) {
            // Going on without the identity would hide protected nodes.
            throw new FeedException("cannot read the JAAS configuration: " + error.getMessage(), error);
        }
    }

    /** A KDC that is down is no reason to give up, unlike a wrong password. */
    private static IOException failure(Throwable error) {
        String message = "SASL authentication failed: " + error.getMessage();
        for (Throwable cause = error.getCause(); cause != null; cause = cause.getCause()) {
            if (cause instanceof SocketException || cause instanceof SocketTimeoutException) {
                return new IOException(message, error);
            }
        }
        throw new FeedException.Rejected(message, error);
    }

    private static SaslClient newClient(Subject subject, InetSocketAddress server, ZKClientConfig config) throws SaslException {
        if (!subject.getPrincipals(KerberosPrincipal.class).isEmpty()) {
            String[] principal = serverPrincipal(server, config).split("[/@]");
            String host = principal.length > 1 ? principal[1] : server.getHostName();
            return Sasl.createSaslClient(new String[] {"GSSAPI"}, null, principal[0], host, null, null);
        }
        // ZooKeeper's DigestLoginModule stores the user and the password like this.
        String user = subject.getPublicCredentials(String.class).stream().findAny().orElse(null);
        String password = subject.getPrivateCredentials(String.class).stream().findAny().orElse(null);
        if (user == null || password == null) {
            throw new SaslException("the JAAS section has neither a Kerberos principal nor a username and a password");
        }
        var callbacks = new SaslClientCallbackHandler(password, "Client");
        return Sasl.createSaslClient(new String[] {"DIGEST-MD5"}, user, SERVICE, DIGEST_HOST, null, callbacks);
    }

    private static String serverPrincipal(InetSocketAddress server, ZKClientConfig config) {
        if (config.getProperty(ZKClientConfig.ZOOKEEPER_SERVER_PRINCIPAL) instanceof String principal) {
            return principal;
        }
        String host = server.getHostName();
        if (config.getBoolean(ZKClientConfig.ZK_SASL_CLIENT_CANONICALIZE_HOSTNAME, true)) {
            String canonical = server.getAddress().getCanonicalHostName();
            host = canonical.equals(server.getAddress().getHostAddress()) ? host : canonical;
        }
        return config.getProperty(ZKClientConfig.ZK_SASL_CLIENT_USERNAME, SERVICE) + "/" + host;
    }

    private static Void exchange(Session session, SaslClient client) throws IOException {
        byte[] token = client.hasInitialResponse() ? client.evaluateChallenge(new byte[0]) : new byte[0];
        while (!client.isComplete()) {
            byte[] challenge = session.exchangeTokens(token == null ? new byte[0] : token);
            if (challenge == null) {
                throw new SaslException("the credentials are wrong, or the server lacks the mechanism");
            }
            token = client.evaluateChallenge(challenge);
        }
        if (token != null && token.length > 0) {
            session.exchangeTokens(token);
        }
        return null;
    }
}
