package falconer.feed;

import java.io.IOException;
import java.net.InetSocketAddress;
import java.net.Socket;
import javax.net.ssl.SSLParameters;
import javax.net.ssl.SSLSocket;
import org.apache.zookeeper.client.ZKClientConfig;
import org.apache.zookeeper.common.ClientX509Util;
import org.apache.zookeeper.common.X509Exception;

/** Applies ZooKeeper's {@code zookeeper.ssl.*} properties to a socket of the JDK. */
final class Tls {
    private Tls() {}

    /** Loads the stores each time, so that a renewed certificate applies to the next connection. */
    static SSLSocket wrap(Socket socket, InetSocketAddress server, ZKClientConfig config) throws IOException {
        try (var properties = new ClientX509Util()) {
            var factory = properties.createSSLContext(config).getSocketFactory();
            var secured = (SSLSocket) factory.createSocket(socket, server.getHostString(), server.getPort(), true);
            SSLParameters parameters = secured.getSSLParameters();
            if (config.getProperty(properties.getSslEnabledProtocolsProperty()) instanceof String protocols) {
                parameters.setProtocols(protocols.split(","));
            }
            if (config.getProperty(properties.getSslCipherSuitesProperty()) instanceof String suites) {
                parameters.setCipherSuites(suites.split(","));
            }
            // Outside of Netty, ZooKeeper's context does not always verify the name itself.
            if (properties.isServerHostnameVerificationEnabled(config)) {
                parameters.setEndpointIdentificationAlgorithm("HTTPS");
            }
            secured.setSSLParameters(parameters);
            secured.startHandshake();
            return secured;
        } catch (X509Exception | IllegalArgumentException error) {
            throw new FeedException("cannot apply the TLS properties: " + error.getMessage(), error);
        }
    }
}
