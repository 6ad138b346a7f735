package falconer.feed;

import java.io.IOException;
import java.net.InetSocketAddress;
import java.net.Socket;
import java.security.cert.CertificateException;
import java.time.Duration;
import java.util.regex.Pattern;
import javax.net.ssl.SSLException;
import org.apache.zookeeper.client.ZKClientConfig;

/** Opens authenticated sessions. */
final class Dialer {
    /** The alerts by which a server rejects a handshake, as the JDK names them. */
    private static final Pattern TLS_REJECTION =
            Pattern.compile("fatal alert: (\\w*certificate\\w*|unknown_ca|decrypt_error|handshake_failure|protocol_version)");

    private final ZKClientConfig config;
    private final String digestCredentials;
    private final Duration timeout;

    Dialer(ZKClientConfig config, String digestCredentials, Duration timeout) {
        this.config = config;
        this.digestCredentials = digestCredentials;
        this.timeout = timeout;
    }

    Duration timeout() {
        return timeout;
    }

    /** The caller closes {@code socket}, which is not connected yet. */
    Session open(Socket socket, InetSocketAddress server) throws IOException {
        // The name is resolved for each connection, because a server may have moved.
        var address = new InetSocketAddress(server.getHostString(), server.getPort());
        socket.connect(address, (int) timeout.toMillis());
        socket.setTcpNoDelay(true);
        socket.setSoTimeout((int) timeout.toMillis() * 2 / 3 + 1);
        try {
            boolean isSecure = config.getBoolean(ZKClientConfig.SECURE_CLIENT);
            var session = new Session(isSecure ? Tls.wrap(socket, server, config) : socket, timeout);
            SaslLogin.authenticate(session, address, config);
            if (digestCredentials != null) {
                session.send(Request.digest(digestCredentials));
            }
            session.onAuthenticated();
            return session;
        } catch (SSLException error) {
            if (error.getCause() instanceof CertificateException || TLS_REJECTION.matcher(String.valueOf(error.getMessage())).find()) {
                String message = "the TLS handshake with " + server.getHostString() + " failed: " + error.getMessage();
                throw new FeedException.Rejected(message, error);
            }
            throw error;
        }
    }
}
