package falconer.feed;

import static java.nio.file.LinkOption.NOFOLLOW_LINKS;
import static java.nio.file.StandardOpenOption.CREATE;
import static java.nio.file.StandardOpenOption.TRUNCATE_EXISTING;
import static java.nio.file.StandardOpenOption.WRITE;

import com.google.gson.Gson;
import com.google.gson.GsonBuilder;
import java.io.IOException;
import java.nio.channels.Channels;
import java.nio.channels.FileChannel;
import java.nio.charset.StandardCharsets;
import java.nio.file.Files;
import java.nio.file.OpenOption;
import java.nio.file.Path;
import java.nio.file.StandardCopyOption;
import java.nio.file.attribute.PosixFilePermissions;
import java.util.Set;

/** Private JSON files that survive crashes. */
final class PrivateFiles {
    static final Gson JSON = new GsonBuilder().disableHtmlEscaping().create();

    private PrivateFiles() {}

    static Path withSuffix(Path file, String suffix) {
        return file.resolveSibling(file.getFileName() + suffix);
    }

    static FileChannel create(Path file) throws IOException {
        var permissions = PosixFilePermissions.asFileAttribute(PosixFilePermissions.fromString("rw-------"));
        return FileChannel.open(file, Set.<OpenOption>of(CREATE, WRITE, TRUNCATE_EXISTING, NOFOLLOW_LINKS), permissions);
    }

    static void replace(Path file, Record contents) throws IOException {
        Path temporary = withSuffix(file, ".new");
        try (FileChannel channel = create(temporary)) {
            Channels.newOutputStream(channel).write(JSON.toJson(contents).getBytes(StandardCharsets.UTF_8));
            channel.force(true);
        }
        Files.move(temporary, file, StandardCopyOption.ATOMIC_MOVE);
        try (FileChannel directory = FileChannel.open(file.getParent())) {
            directory.force(true);
        }
    }
}
