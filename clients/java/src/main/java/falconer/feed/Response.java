package falconer.feed;

import static java.nio.charset.StandardCharsets.UTF_8;

import java.nio.BufferUnderflowException;
import java.nio.ByteBuffer;
import java.util.Arrays;
import org.apache.zookeeper.data.Stat;

/** Reads the fields of a frame. A frame that is too short causes a {@link BufferUnderflowException}. */
final class Response {
    private final ByteBuffer bytes;

    Response(byte[] frame) {
        bytes = ByteBuffer.wrap(frame);
    }

    int int8() {
        return bytes.get();
    }

    int int32() {
        return bytes.getInt();
    }

    long int64() {
        return bytes.getLong();
    }

    /** The protocol tells null from an empty buffer. */
    @SuppressWarnings("PMD.ReturnEmptyCollectionRatherThanNull")
    byte[] buffer() {
        int size = int32();
        if (size < 0) {
            return null;
        }
        int start = skip(size);
        return Arrays.copyOfRange(bytes.array(), start, start + size);
    }

    String text() {
        int size = Math.max(int32(), 0);
        return new String(bytes.array(), skip(size), size, UTF_8);
    }

    Stat stat() {
        return new Stat(int64(), int64(), int64(), int64(), int32(), int32(), int32(), int64(), int32(), int32(), int64());
    }

    /** Returns where the skipped bytes start. */
    private int skip(int size) {
        if (size > bytes.remaining()) {
            throw new BufferUnderflowException();
        }
        int start = bytes.position();
        bytes.position(start + size);
        return start;
    }
}
