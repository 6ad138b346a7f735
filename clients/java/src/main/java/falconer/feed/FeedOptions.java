package falconer.feed;

import java.net.InetSocketAddress;
import java.nio.file.Path;
import java.time.Duration;
import java.util.List;
import java.util.Objects;
import java.util.Set;
import org.apache.zookeeper.client.ConnectStringParser;
import org.apache.zookeeper.client.ZKClientConfig;
import org.apache.zookeeper.common.PathUtils;

/** Describes a {@link Feed}. By default it starts with a snapshot, and has every change of the paths and their descendants. */
public final class FeedOptions {
    private final List<InetSocketAddress> servers;
    private final String chroot;
    private final List<String> paths;
    private Start start = Start.SNAPSHOT;
    private Path checkpoint;
    private boolean isRecursive = true;
    private Set<Kind> kinds = Set.of();
    private boolean hasData = true;
    private boolean hasPrevious;
    private String digestCredentials;
    private Duration timeout = Duration.ofSeconds(10);
    private ZKClientConfig config = new ZKClientConfig();

    /**
     * @param connectString as for ZooKeeper's client, with an optional chroot
     * @param paths up to 64 nodes, which need not exist
     */
    public FeedOptions(String connectString, String... paths) {
        var parsed = new ConnectStringParser(connectString);
        this.servers = parsed.getServerAddresses().stream().distinct().toList();
        this.chroot = Objects.requireNonNullElse(parsed.getChrootPath(), "");
        this.paths = List.of(paths);
        if (servers.isEmpty() || this.paths.isEmpty()) {
            throw new IllegalArgumentException("a feed needs a server and a path");
        }
        this.paths.forEach(PathUtils::validatePath);
    }

    public FeedOptions start(Start start) {
        this.start = Objects.requireNonNull(start);
        return this;
    }

    /** Keeps the position in a file, which overrides {@link #start}. The Python client has the same format. */
    public FeedOptions checkpoint(Path file) {
        checkpoint = file.toAbsolutePath();
        return this;
    }

    public FeedOptions withoutDescendants() {
        isRecursive = false;
        return this;
    }

    /** Delivers only these kinds of change. A snapshot is not filtered. */
    public FeedOptions kinds(Kind... kinds) {
        if (List.of(kinds).contains(Kind.EXISTING)) {
            throw new IllegalArgumentException("only a snapshot has the kind EXISTING");
        }
        this.kinds = Set.copyOf(List.of(kinds));
        return this;
    }

    public FeedOptions withoutData() {
        hasData = false;
        return this;
    }

    /** Fills in {@link Change#previous}. */
    public FeedOptions withPrevious() {
        hasPrevious = true;
        return this;
    }

    /** Authenticates with the scheme {@code digest}. */
    public FeedOptions digest(String user, String password) {
        digestCredentials = user + ":" + password;
        return this;
    }

    /** Sets the time after which a silent server counts as failed. The default is 10 s. */
    public FeedOptions timeout(Duration timeout) {
        if (timeout.toMillis() <= 0 || timeout.compareTo(Duration.ofDays(1)) > 0) {
            throw new IllegalArgumentException("the timeout must be positive, and at most a day");
        }
        this.timeout = timeout;
        return this;
    }

    /** Configures TLS and SASL. The default has the system properties, as for ZooKeeper's client. */
    public FeedOptions config(ZKClientConfig config) {
        this.config = Objects.requireNonNull(config);
        return this;
    }

    /** Locks the checkpoint. The feed connects when its first event is requested. */
    public Feed open() {
        var selection = new Selection(chroot, paths, isRecursive, kinds, hasData, hasPrevious);
        var dialer = new Dialer(config, digestCredentials, timeout);
        Checkpoint saved = checkpoint == null ? null : new Checkpoint(checkpoint, selection, digestCredentials);
        return new Feed(servers, dialer, selection, start, saved);
    }
}
