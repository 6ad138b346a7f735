package falconer.feed;

import static java.nio.charset.StandardCharsets.UTF_8;

import java.io.IOException;
import java.nio.channels.ClosedByInterruptException;
import java.nio.file.Files;
import java.nio.file.Path;
import java.security.MessageDigest;
import java.security.NoSuchAlgorithmException;
import java.util.HexFormat;
import java.util.Set;
import java.util.TreeSet;
import java.util.UUID;

/**
 * Records who has read a feed up to its checkpoint. A feed omits the changes that its consumer may not read. With fewer identities than
 * before, the checkpoint would pass them for good.
 */
final class IdentityRecord {
    private record Saved(String salt, Set<String> identities) {}

    /** The bytes of a password's salted hash that are kept. They tell two passwords apart, and are too few to confirm a guess. */
    private static final int CHECK_BYTES = 2;

    private final Path file;
    private final String digestCredentials;
    private Saved saved = new Saved(UUID.randomUUID().toString(), Set.of());
    private boolean isWritten;

    IdentityRecord(Path file, String digestCredentials, boolean isResuming) throws IOException {
        this.file = file;
        this.digestCredentials = digestCredentials;
        if (isResuming && !Files.notExists(file)) {
            saved = PrivateFiles.JSON.fromJson(Files.readString(file), Saved.class);
            if (saved == null || saved.salt == null || saved.identities == null) {
                throw new IOException(file + " is not a record of identities");
            }
            isWritten = true;
        }
    }

    /** {@code verified} has the {@code sasl} and {@code x509} identities of a new connection. */
    void checkAndRecord(Set<String> verified) throws ClosedByInterruptException {
        Set<String> identities = new TreeSet<>(verified);
        if (digestCredentials != null) {
            identities.add(digestIdentity());
        }
        for (String recorded : saved.identities) {
            if (!identities.contains(recorded)) {
                throw lacks(recorded);
            }
        }
        if (isWritten && identities.equals(saved.identities)) {
            return;
        }
        var present = new Saved(saved.salt, identities);
        try {
            PrivateFiles.replace(file, present);
        } catch (ClosedByInterruptException interrupt) {
            throw interrupt;
        } catch (IOException error) {
            throw new FeedException("cannot write " + file + ": " + error, error);
        }
        saved = present;
        isWritten = true;
    }

    private String digestIdentity() {
        try {
            byte[] hash = MessageDigest.getInstance("SHA-256").digest((saved.salt + digestCredentials).getBytes(UTF_8));
            return "digest:" + digestCredentials.split(":", 2)[0] + ":" + HexFormat.of().formatHex(hash, 0, CHECK_BYTES);
        } catch (NoSuchAlgorithmException error) {
            throw new IllegalStateException("every JVM has SHA-256", error);
        }
    }

    private FeedException lacks(String identity) {
        String what = identity.startsWith("digest:")
                ? "the earlier password of " + identity.substring(0, identity.lastIndexOf(':'))
                : "the identity " + identity;
        return new FeedException.Rejected(
                "cannot resume without " + what + ": changes that only it may read would be skipped. To accept that, delete " + file);
    }
}
