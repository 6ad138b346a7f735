package falconer.feed;

import static java.nio.charset.StandardCharsets.UTF_8;

import java.io.ByteArrayOutputStream;
import java.nio.ByteBuffer;

/** Builds a frame of the client protocol. */
final class Request {
    private static final int PING = 11;
    private static final int AUTH = 100;

    private final ByteArrayOutputStream body = new ByteArrayOutputStream();

    /** A session has one request of a kind in flight at most, so the opcode can be its xid. */
    static Request of(int opcode) {
        return new Request().int32(Math.abs(opcode)).int32(opcode);
    }

    static Request ping() {
        return new Request().int32(-2).int32(PING);
    }

    static Request digest(String credentials) {
        return new Request().int32(-4).int32(AUTH).int32(0).text("digest").text(credentials);
    }

    static Request handshake(int timeoutMs) {
        return new Request().int32(0).int64(0).int32(timeoutMs).int64(0).buffer(new byte[16]).flag(false);
    }

    Request int8(int value) {
        body.write(value);
        return this;
    }

    Request flag(boolean value) {
        return int8(value ? 1 : 0);
    }

    Request int32(int value) {
        body.writeBytes(ByteBuffer.allocate(Integer.BYTES).putInt(value).array());
        return this;
    }

    Request int64(long value) {
        body.writeBytes(ByteBuffer.allocate(Long.BYTES).putLong(value).array());
        return this;
    }

    Request buffer(byte[] value) {
        int32(value.length).body.writeBytes(value);
        return this;
    }

    Request text(String value) {
        return buffer(value.getBytes(UTF_8));
    }

    byte[] frame() {
        return new Request().buffer(body.toByteArray()).body.toByteArray();
    }
}
