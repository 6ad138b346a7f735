package falconer.feed;

import com.google.gson.JsonParseException;
import java.io.IOException;
import java.nio.channels.ClosedByInterruptException;
import java.nio.file.Files;
import java.nio.file.Path;
import java.util.Arrays;
import java.util.List;
import java.util.Set;

/** A position in a file that survives crashes, and that only one consumer uses at a time. */
final class Checkpoint {
    private record Saved(String position, List<String> paths, boolean recursive) {}

    private final Path file;
    private final Selection selection;
    private final IdentityRecord identities;
    /** Null once it is closed. */
    private Flock lock;
    private Position position;

    Checkpoint(Path file, Selection selection, String digestCredentials) {
        this.file = file;
        this.selection = selection;
        try {
            lock = new Flock(PrivateFiles.withSuffix(file, ".lock"));
            position = Files.notExists(file) ? null : load();
            identities = new IdentityRecord(PrivateFiles.withSuffix(file, ".identities"), digestCredentials, position != null);
        } catch (IOException | JsonParseException | IllegalArgumentException error) {
            close();
            throw new FeedException("cannot use the checkpoint " + file + ": " + error.getMessage(), error);
        }
    }

    private Position load() throws IOException {
        Saved saved = PrivateFiles.JSON.fromJson(Files.readString(file), Saved.class);
        if (saved == null || saved.position == null || saved.paths == null) {
            throw new IOException("it has no position");
        }
        if (!Set.copyOf(saved.paths).equals(Set.copyOf(selection.fullPaths())) || saved.recursive != selection.isRecursive()) {
            throw new IOException("it belongs to " + saved.paths + (saved.recursive ? " with" : " without") + " descendants");
        }
        return Position.parse(saved.position);
    }

    /** Returns null if nothing has been saved. */
    Position position() {
        return position;
    }

    IdentityRecord identities() {
        return identities;
    }

    void save(Position reached) {
        if (lock == null) {
            throw new FeedException("cannot commit: the feed is closed");
        }
        // The Python client compares the list with its own, which is in the order of code points.
        var paths = selection.fullPaths().stream().distinct().sorted(Checkpoint::compareCodePoints).toList();
        // An interrupt closes the file. The caller must still see it, but not as a failure of the disk.
        boolean wasInterrupted = false;
        while (!reached.equals(position)) {
            try {
                PrivateFiles.replace(file, new Saved(reached.toString(), paths, selection.isRecursive()));
                position = reached;
            } catch (ClosedByInterruptException _) {
                wasInterrupted = Thread.interrupted();
            } catch (IOException error) {
                throw new FeedException("cannot write the checkpoint " + file + ": " + error, error);
            }
        }
        if (wasInterrupted) {
            Thread.currentThread().interrupt();
        }
    }

    private static int compareCodePoints(String one, String other) {
        return Arrays.compare(one.codePoints().toArray(), other.codePoints().toArray());
    }

    void close() {
        if (lock != null) {
            lock.close();
            lock = null;
        }
    }
}
