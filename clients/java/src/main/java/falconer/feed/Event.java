package falconer.feed;

import java.time.Instant;
import java.util.List;

/** What a {@link Feed} delivers. */
public sealed interface Event {
    /** A feed that starts here continues after this event. */
    Position position();

    List<Change> changes();

    /** All nodes as of one zxid, parents first. It replaces everything that the consumer has had before. */
    record Snapshot(Position position, List<Change> changes) implements Event {}

    /** The changes of one write or multi. */
    record Transaction(Position position, Instant time, List<Change> changes) implements Event {}

    /** Nothing that the feed selects has changed up to this position. */
    record Progress(Position position) implements Event {
        @Override
        public List<Change> changes() {
            return List.of();
        }
    }
}
