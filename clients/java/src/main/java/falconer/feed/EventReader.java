package falconer.feed;

import java.io.IOException;
import java.time.Instant;
import java.util.ArrayDeque;
import java.util.ArrayList;
import java.util.Collections;
import java.util.List;
import java.util.Map;
import java.util.Queue;

/** Turns the messages of one session's feed into events. */
final class EventReader {
    private static final int FEED_XID = -32;
    private static final int SNAPSHOT = 1;
    private static final int CHANGES = 2;
    private static final Map<Integer, String> LOST = Map.of(1, "too_old", 2, "restored", 3, "other_ensemble", 4, "not_in_history");

    private final Session session;
    private final Selection selection;
    private final Queue<Event> decoded = new ArrayDeque<>();
    /** The nodes of an unfinished snapshot, or null if none is expected. */
    private List<Change> snapshot;

    EventReader(Session session, Selection selection, Start start) throws IOException {
        this.session = session;
        this.selection = selection;
        snapshot = Start.SNAPSHOT.equals(start) ? new ArrayList<>() : null;
        session.send(selection.request(start));
    }

    Event next() throws IOException {
        session.pingIfDue();
        while (decoded.isEmpty()) {
            decode(session.receive(FEED_XID));
        }
        return decoded.remove();
    }

    private void decode(Response message) throws IOException {
        switch (message.int8()) {
            case SNAPSHOT -> {
                message.int64();
                snapshot.addAll(changes(message, true));
            }
            case CHANGES -> decodeTransactions(message);
            default -> {
                int number = message.int8();
                if (LOST.containsKey(number)) {
                    throw new FeedException.PositionLost(LOST.get(number));
                }
                throw new IOException("the server ended the feed with error " + number);
            }
        }
    }

    private void decodeTransactions(Response message) {
        var end = new Position(message.int64(), message.int64(), message.int64());
        Position last = null;
        for (int count = message.int32(); count > 0; count--) {
            last = new Position(end.cluster(), message.int64(), message.int64());
            decoded.add(new Event.Transaction(last, Instant.ofEpochMilli(message.int64()), changes(message, false)));
        }
        if (snapshot != null) {
            decoded.add(new Event.Snapshot(end, Collections.unmodifiableList(snapshot)));
            snapshot = null;
        } else if (!end.equals(last)) {
            decoded.add(new Event.Progress(end));
        }
    }

    private List<Change> changes(Response message, boolean isSnapshot) {
        List<Change> changes = new ArrayList<>();
        Node previous = null;
        for (int count = message.int32(); count > 0; count--) {
            Kind kind = Kind.of(message.int8());
            String path = selection.withoutChroot(message.text());
            Node node = kind == Kind.DELETED || kind == Kind.REVOKED ? null : new Node(message.buffer(), message.stat());
            // A previous value precedes its change.
            if (kind == Kind.EXISTING && !isSnapshot) {
                previous = node;
            } else {
                changes.add(new Change(kind, path, node, previous));
                previous = null;
            }
        }
        return Collections.unmodifiableList(changes);
    }
}
