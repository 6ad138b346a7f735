package falconer.feed;

import java.lang.System.Logger.Level;
import java.time.Duration;
import java.util.Map;
import java.util.concurrent.TimeUnit;
import java.util.function.BiConsumer;
import java.util.function.Predicate;

/**
 * A copy of the nodes of a feed, which a background thread keeps up to date. Any thread may read it, and sees whole transactions.
 *
 * <p>The cache reloads if its position is lost. After any other error it stops, and reads throw that error.
 */
public final class Cache implements AutoCloseable {
    private final Feed feed;
    private final BiConsumer<Cache, Event> listener;

    /** Its monitor guards it, and the fields below. */
    private final CachedTree tree;
    private long zxid = -1;
    private FeedException failure;

    private Cache(Feed feed, BiConsumer<Cache, Event> listener) {
        this.feed = feed;
        this.listener = listener;
        tree = new CachedTree(feed.selection().paths());
    }

    /** Takes over {@code feed}, and returns once the cache is filled. */
    public static Cache open(Feed feed) throws InterruptedException {
        return open(feed, (_, _) -> {});
    }

    /** Like {@link #open(Feed)}. {@code listener} runs on the background thread after each snapshot and transaction. */
    public static Cache open(Feed feed, BiConsumer<Cache, Event> listener) throws InterruptedException {
        if (!feed.selection().kinds().isEmpty() || feed.hasCheckpoint()) {
            feed.close();
            throw new IllegalArgumentException("a cache needs a feed without kinds and without a checkpoint");
        }
        var cache = new Cache(feed, listener);
        feed.restart();
        Thread.ofPlatform().daemon().name("falconer-cache").start(cache::run);
        try {
            cache.waitFor(filled -> filled.zxid() >= 0, Duration.ofNanos(Long.MAX_VALUE));
        } catch (InterruptedException interrupt) {
            cache.close();
            throw interrupt;
        }
        return cache;
    }

    /** Returns null if the node does not exist, or is not readable. */
    public Node get(String path) {
        synchronized (tree) {
            throwIfStopped();
            return tree.nodes().get(path);
        }
    }

    /** Returns all nodes by path, as of one zxid. */
    public Map<String, Node> copy() {
        synchronized (tree) {
            throwIfStopped();
            return Map.copyOf(tree.nodes());
        }
    }

    /** The cache has every change up to this zxid. */
    public long zxid() {
        synchronized (tree) {
            return zxid;
        }
    }

    /** Returns false while the cache may be out of date, because no server delivers the feed. */
    public boolean isConnected() {
        return feed.isConnected();
    }

    /** Waits until {@code condition}, which sees an unchanging cache, is true. Returns false after {@code timeout}. */
    public boolean waitFor(Predicate<Cache> condition, Duration timeout) throws InterruptedException {
        long beganNs = System.nanoTime();
        synchronized (tree) {
            while (true) {
                throwIfStopped();
                if (condition.test(this)) {
                    return true;
                }
                long leftNs = TimeUnit.NANOSECONDS.convert(timeout) - (System.nanoTime() - beganNs);
                if (leftNs <= 0) {
                    return false;
                }
                TimeUnit.NANOSECONDS.timedWait(tree, leftNs);
            }
        }
    }

    @Override
    public void close() {
        stop(new FeedException("the cache is closed"));
    }

    private void stop(FeedException cause) {
        synchronized (tree) {
            if (failure == null) {
                failure = cause;
            }
            tree.notifyAll();
        }
        feed.close();
    }

    private boolean isStopped() {
        synchronized (tree) {
            return failure != null;
        }
    }

    private void throwIfStopped() {
        if (failure != null) {
            throw failure;
        }
    }

    /** Nothing may end this thread unnoticed, not even an {@code Error} in the listener: readers would get old data for ever. */
    private void run() {
        try {
            while (follow() instanceof String reason) {
                Feed.LOG.log(Level.WARNING, "reloading the cache: {0}", reason);
                feed.restart();
            }
            close();
        } catch (Throwable error) {
            // A listener's read fails once the cache is closed.
            if (!isStopped()) {
                Feed.LOG.log(Level.ERROR, "the cache has stopped", error);
            }
            stop(error instanceof FeedException known ? known : new FeedException("the cache has stopped: " + error, error));
        }
    }

    /** Returns the reason for a reload, or null once the feed is closed. */
    private String follow() throws InterruptedException {
        try {
            while (feed.next() instanceof Event event) {
                if (!apply(event)) {
                    return "a subtree has become readable";
                }
                if (!(event instanceof Event.Progress)) {
                    listener.accept(this, event);
                }
            }
            return null;
        } catch (FeedException.PositionLost lost) {
            return lost.reason();
        }
    }

    private boolean apply(Event event) {
        synchronized (tree) {
            for (Change change : event.changes()) {
                if (tree.revealsDescendants(change)) {
                    return false;
                }
            }
            tree.apply(event);
            zxid = event.position().zxid();
            tree.notifyAll();
            return true;
        }
    }
}
