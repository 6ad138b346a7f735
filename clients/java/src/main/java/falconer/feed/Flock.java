package falconer.feed;

import static java.lang.foreign.ValueLayout.ADDRESS;
import static java.lang.foreign.ValueLayout.JAVA_INT;

import java.io.IOException;
import java.lang.foreign.Arena;
import java.lang.foreign.FunctionDescriptor;
import java.lang.foreign.Linker;
import java.lang.foreign.MemorySegment;
import java.nio.file.Path;

/** An exclusive {@code flock}, as the Python client takes it. The JDK's {@code FileLock} is another kind of lock, which does not see it. */
final class Flock implements AutoCloseable {
    private static final int EXCLUSIVE_WITHOUT_WAITING = 2 | 4;

    private final MemorySegment stream;

    /** Fails if anyone holds the lock, even in this process. */
    Flock(Path file) throws IOException {
        PrivateFiles.create(file).close();
        try (Arena arena = Arena.ofConfined()) {
            // Unlike those of open(2), these flags are the same on every system. `e` keeps child processes from inheriting the lock.
            var arguments = new Object[] {arena.allocateFrom(file.toString()), arena.allocateFrom("ae")};
            stream = (MemorySegment) call("fopen", FunctionDescriptor.of(ADDRESS, ADDRESS, ADDRESS), arguments);
        }
        if (MemorySegment.NULL.equals(stream)) {
            throw new IOException("cannot open " + file);
        }
        Object descriptor = call("fileno", FunctionDescriptor.of(JAVA_INT, ADDRESS), stream);
        if ((int) call("flock", FunctionDescriptor.of(JAVA_INT, JAVA_INT, JAVA_INT), descriptor, EXCLUSIVE_WITHOUT_WAITING) != 0) {
            close();
            throw new IOException("another consumer is using it");
        }
    }

    /** Call it only once. */
    @Override
    public void close() {
        call("fclose", FunctionDescriptor.of(JAVA_INT, ADDRESS), stream);
    }

    @SuppressWarnings("restricted")
    private static Object call(String name, FunctionDescriptor signature, Object... arguments) {
        Linker linker = Linker.nativeLinker();
        var function = linker.downcallHandle(linker.defaultLookup().findOrThrow(name), signature);
        try {
            return function.invokeWithArguments(arguments);
        } catch (Throwable error) {
            throw new IllegalStateException("cannot call " + name, error);
        }
    }
}
