package falconer.feed;

import java.io.IOException;
import java.lang.System.Logger.Level;
import java.net.InetSocketAddress;
import java.net.Socket;
import java.nio.BufferUnderflowException;
import java.nio.channels.SocketChannel;
import java.util.ArrayList;
import java.util.Collections;
import java.util.List;
import java.util.concurrent.CancellationException;
import java.util.concurrent.CountDownLatch;
import java.util.concurrent.ExecutionException;
import java.util.concurrent.Future;
import java.util.concurrent.FutureTask;
import java.util.concurrent.TimeUnit;
import java.util.concurrent.TimeoutException;
import java.util.concurrent.locks.ReentrantLock;

/**
 * Every event after a start, once and in order, from whichever server is available. {@link FeedOptions#open} creates it. One thread
 * reads it. Any thread may close it, or ask for its position.
 *
 * {@snippet :
 * try (Feed feed = new FeedOptions("zk1:2181,zk2:2181/app", "/orders").checkpoint(file).open()) {
 *     while (feed.next() instanceof Event event) {
 *         event.changes().forEach(System.out::println);
 *     }
 * }
 * }
 */
public final class Feed implements AutoCloseable {
    static final System.Logger LOG = System.getLogger("falconer.feed");

    private final List<InetSocketAddress> servers;
    private final Dialer dialer;
    private final Selection selection;
    /** Null without one. */
    private final Checkpoint checkpoint;
    private final CountDownLatch closed = new CountDownLatch(1);

    /** Guards the fields below, except the volatile ones. A reader holds it while it waits. */
    private final ReentrantLock lock = new ReentrantLock();
    private Start start;
    private int nextServer;
    private Session session;
    private EventReader events;
    /** A channel, because an interrupt does not end a read from a plain socket. */
    private volatile SocketChannel channel;
    private volatile Future<Session> connecting;
    private volatile Position position;
    private volatile boolean isConnected;

    Feed(List<InetSocketAddress> servers, Dialer dialer, Selection selection, Start start, Checkpoint checkpoint) {
        this.servers = new ArrayList<>(servers);
        Collections.shuffle(this.servers);
        this.dialer = dialer;
        this.selection = selection;
        this.checkpoint = checkpoint;
        this.start = checkpoint == null || checkpoint.position() == null ? start : checkpoint.position();
    }

    /**
     * Saves the last event in the checkpoint, and waits for the next one. After an exception or an interrupt, another call continues at the
     * same position.
     *
     * @return null once the feed is closed
     * @throws FeedException if no server can deliver the feed
     */
    public Event next() throws InterruptedException {
        lock.lockInterruptibly();
        try {
            if (isClosed()) {
                return null;
            }
            commit();
            Event event = follow();
            if (event != null) {
                position = event.position();
                start = position;
            }
            return event;
        } finally {
            lock.unlock();
        }
    }

    /** Saves the last event in the checkpoint now. Call it before you leave the loop after an event that you have handled. */
    public void commit() {
        lock.lock();
        try {
            if (checkpoint != null && position != null) {
                checkpoint.save(position);
            }
        } finally {
            lock.unlock();
        }
    }

    /** Makes the next event a snapshot, for example after {@link FeedException.PositionLost}. */
    public void restart() {
        lock.lock();
        try {
            disconnect();
            start = Start.SNAPSHOT;
        } finally {
            lock.unlock();
        }
    }

    /** Returns the position of the last event, or null before the first. */
    public Position position() {
        return position;
    }

    /** Returns whether a server delivers the feed, as far as the last call of {@link #next} has seen. */
    public boolean isConnected() {
        return isConnected;
    }

    /** Ends the feed, also from another thread. It does not commit. */
    @Override
    public void close() {
        closed.countDown();
        wakeReader();
        lock.lock();
        try {
            disconnect();
            if (checkpoint != null) {
                checkpoint.close();
            }
        } finally {
            lock.unlock();
        }
    }

    Selection selection() {
        return selection;
    }

    boolean hasCheckpoint() {
        return checkpoint != null;
    }

    private boolean isClosed() {
        return closed.getCount() == 0;
    }

    private Event follow() throws InterruptedException {
        Failures failures = null;
        long pauseMs = 0;
        while (!closed.await(pauseMs, TimeUnit.MILLISECONDS)) {
            InetSocketAddress server = servers.get(nextServer);
            try {
                return read(server);
            } catch (IOException | FeedException | BufferUnderflowException error) {
                disconnect();
                if (Thread.interrupted()) {
                    throw new InterruptedException();
                }
                if (isClosed()) {
                    break;
                }
                String name = server.getHostString() + ":" + server.getPort();
                if (failures == null) {
                    LOG.log(Level.WARNING, "disconnected from {0}: {1}", name, error);
                    failures = new Failures(servers.size(), dialer.timeout());
                }
                nextServer = (nextServer + 1) % servers.size();
                pauseMs = failures.add(name, error, position != null);
            }
        }
        return null;
    }

    private Event read(InetSocketAddress server) throws IOException, InterruptedException {
        if (events == null) {
            session = connect(server);
            if (checkpoint != null) {
                checkpoint.identities().checkAndRecord(session.verifiedIdentities());
            }
            events = new EventReader(session, selection, start);
        }
        Event event = events.next();
        isConnected = true;
        return event;
    }

    /** Connects on another thread, because nothing ends the wait for a name server or a KDC. */
    private Session connect(InetSocketAddress server) throws IOException, InterruptedException {
        channel = SocketChannel.open();
        Socket socket = channel.socket();
        var task = new FutureTask<>(() -> dialer.open(socket, server));
        connecting = task;
        // `close` may have missed this task.
        if (isClosed()) {
            task.cancel(false);
        }
        Thread.ofVirtual().name("falconer-connect").start(task);
        try {
            return task.get(dialer.timeout().toNanos(), TimeUnit.NANOSECONDS);
        } catch (InterruptedException interrupt) {
            disconnect();
            throw interrupt;
        } catch (TimeoutException | CancellationException error) {
            throw new IOException("no session within the timeout", error);
        } catch (ExecutionException wrapper) {
            if (wrapper.getCause() instanceof FeedException refusal) {
                throw refusal;
            }
            throw new IOException(wrapper.getCause());
        }
    }

    /** Leaves the output open where it can, so that the session can be ended. */
    private void wakeReader() {
        if (connecting instanceof Future<Session> task) {
            task.cancel(false);
        }
        try {
            if (channel instanceof SocketChannel current && current.isConnected()) {
                current.shutdownInput();
            }
        } catch (IOException error) {
            LOG.log(Level.DEBUG, "the connection was already closed", error);
        }
    }

    private void disconnect() {
        try (var _ = channel) {
            if (session != null) {
                session.end();
            }
        } catch (IOException error) {
            LOG.log(Level.DEBUG, "the session will expire instead", error);
        }
        isConnected = false;
        channel = null;
        session = null;
        events = null;
    }
}
