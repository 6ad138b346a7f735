package falconer.feed;

import java.nio.file.Path;
import java.time.Duration;

/** The consumer of the interop tests. support/feed_clients.py describes its arguments and its output. */
final class Consumer {
    private Consumer() {}

    static void main(String[] arguments) throws InterruptedException {
        var timeout = Duration.ofSeconds(Long.parseLong(System.getenv().getOrDefault("CONSUMER_TIMEOUT_S", "40")));
        var options = new FeedOptions(arguments[0], arguments[1]).checkpoint(Path.of(arguments[2])).timeout(timeout);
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
