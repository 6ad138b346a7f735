package falconer.feed;

import java.nio.file.Path;
import java.time.Duration;

/** The consumer of tests/interop/feed/test_feed_scenarios.py, which describes its arguments and its output. */
final class Consumer {
    private Consumer() {}

    static void main(String[] arguments) throws InterruptedException {
        var options = new FeedOptions(arguments[0], arguments[1]).checkpoint(Path.of(arguments[2])).timeout(Duration.ofSeconds(3));
        if (arguments.length > 3) {
            options.digest("ann", arguments[3]);
        }
        try (Feed feed = options.open()) {
            while (feed.next() instanceof Event event) {
                event.changes().forEach(change -> IO.println(change.path()));
                feed.commit();
                if (event.changes().stream().anyMatch(change -> change.path().contains("/last"))) {
                    return;
                }
            }
        } catch (FeedException error) {
            IO.println(error.getClass().getSimpleName() + ": " + error.getMessage());
        }
    }
}
