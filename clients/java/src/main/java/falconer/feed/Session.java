package falconer.feed;

import java.io.BufferedInputStream;
import java.io.EOFException;
import java.io.IOException;
import java.io.InputStream;
import java.net.Socket;
import java.net.SocketTimeoutException;
import java.time.Duration;
import java.util.HashSet;
import java.util.Map;
import java.util.Set;

/** A ZooKeeper session that lasts as long as its connection. It pings only while its owner reads. */
final class Session {
    private static final int CLOSE_SESSION = -11;
    private static final int SASL = 102;
    private static final int WHO_AM_I = 107;
    /** The answer of another protocol starts with a larger number. */
    private static final int FRAME_BYTES_MAX = 1 << 28;
    private static final Map<Integer, String> REJECTIONS = Map.of(
            -1, "the server has reached its limit on watches",
            -6, "the feed is disabled, or the server is too old for this request",
            -8, "a path is invalid, or there are more than 64 paths or 4096 bytes of them",
            -102, "the node's ACL denies read access",
            -115, "authentication failed",
            -124, "the server requires authentication, and the credentials are missing or wrong");

    private final Socket socket;
    private final InputStream input;
    private long timeoutNs;
    private boolean pings;
    private long pingedNs;

    Session(Socket socket, Duration timeout) throws IOException {
        this.socket = socket;
        input = new BufferedInputStream(socket.getInputStream(), 1 << 16);
        timeoutNs = timeout.toNanos();
        send(Request.handshake((int) timeout.toMillis()));
        Response granted = receiveFrame();
        granted.int32();
        int grantedMs = granted.int32();
        if (grantedMs <= 0) {
            throw new IOException("the server granted no session");
        }
        timeoutNs = Math.min(timeoutNs, Duration.ofMillis(grantedMs).toNanos());
        socket.setSoTimeout((int) Duration.ofNanos(timeoutNs / 6).toMillis() + 1);
    }

    /** A server that requires authentication rejects an earlier ping. */
    void onAuthenticated() {
        pings = true;
        pingedNs = System.nanoTime();
    }

    /** Returns the server's token, or null if it rejects this one. */
    byte[] exchangeTokens(byte[] token) throws IOException {
        send(Request.of(SASL).buffer(token));
        return receive(SASL).buffer();
    }

    /** Returns the identities that a new password or certificate of the same user keeps. */
    Set<String> verifiedIdentities() throws IOException {
        send(Request.of(WHO_AM_I));
        Response response = receive(WHO_AM_I);
        Set<String> identities = new HashSet<>();
        for (int count = response.int32(); count > 0; count--) {
            String scheme = response.text();
            String name = response.text();
            if ("sasl".equals(scheme) || "x509".equals(scheme)) {
                identities.add(scheme + ":" + name);
            }
        }
        return identities;
    }

    void send(Request request) throws IOException {
        socket.getOutputStream().write(request.frame());
    }

    /** Skips other frames, unless they have an error. */
    Response receive(int wantedXid) throws IOException {
        while (true) {
            Response response = receiveFrame();
            int xid = response.int32();
            response.int64();
            int code = response.int32();
            if (REJECTIONS.containsKey(code)) {
                throw new FeedException.Rejected(REJECTIONS.get(code));
            }
            if (code != 0) {
                throw new IOException("the server responded with error " + code);
            }
            if (xid == wantedXid) {
                return response;
            }
        }
    }

    void pingIfDue() throws IOException {
        if (pings && System.nanoTime() - pingedNs >= timeoutNs / 3) {
            send(Request.ping());
            pingedNs = System.nanoTime();
        }
    }

    void end() throws IOException {
        send(Request.of(CLOSE_SESSION));
    }

    private Response receiveFrame() throws IOException {
        int size = new Response(read(Integer.BYTES)).int32();
        if (size < 0 || size > FRAME_BYTES_MAX) {
            throw new IOException("the server does not speak ZooKeeper's protocol, or expects TLS");
        }
        return new Response(read(size));
    }

    private byte[] read(int size) throws IOException {
        byte[] bytes = new byte[size];
        long heardNs = System.nanoTime();
        int filled = 0;
        while (filled < size) {
            pingIfDue();
            try {
                int count = input.read(bytes, filled, size - filled);
                if (count < 0) {
                    throw new EOFException("the server closed the connection");
                }
                filled += count;
                heardNs = System.nanoTime();
            } catch (SocketTimeoutException silence) {
                if (System.nanoTime() - heardNs >= timeoutNs * 2 / 3) {
                    throw new IOException("the server does not respond", silence);
                }
            }
        }
        return bytes;
    }
}
