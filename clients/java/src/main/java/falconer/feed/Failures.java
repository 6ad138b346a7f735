package falconer.feed;

import java.time.Duration;
import java.util.LinkedHashMap;
import java.util.List;
import java.util.Map;
import java.util.concurrent.ThreadLocalRandom;
import java.util.stream.Collectors;

/**
 * The failures since the last event. Another server may retain more history or have other settings, so a refusal is final only once all
 * have had their chance.
 */
final class Failures {
    private static final long DELAY_MS_MIN = 50;
    private static final long DELAY_MS_MAX = 1000;

    private final int serverCount;
    private final long deadlineNs;
    private final Map<String, Exception> byServer = new LinkedHashMap<>();
    private long delayMs = DELAY_MS_MIN;

    Failures(int serverCount, Duration timeout) {
        this.serverCount = serverCount;
        deadlineNs = System.nanoTime() + timeout.toNanos();
    }

    /** Returns the pause in milliseconds before the next attempt, or throws if there is to be none. */
    long add(String server, Exception error, boolean hasHadEvent) {
        if (error instanceof FeedException || !(byServer.get(server) instanceof FeedException)) {
            byServer.put(server, error);
        }
        if (byServer.size() == serverCount) {
            throwIfFinal(hasHadEvent);
            delayMs = Math.min(2 * delayMs, DELAY_MS_MAX);
        }
        return ThreadLocalRandom.current().nextLong(delayMs / 2, delayMs);
    }

    private void throwIfFinal(boolean hasHadEvent) {
        boolean isOverdue = System.nanoTime() - deadlineNs >= 0;
        List<FeedException> refusals =
                byServer.values().stream().filter(FeedException.class::isInstance).map(FeedException.class::cast).toList();
        if (!refusals.isEmpty() && (isOverdue || refusals.size() == serverCount)) {
            throw refusals.stream().filter(FeedException.PositionLost.class::isInstance).findFirst().orElse(refusals.getFirst());
        }
        if (isOverdue && !hasHadEvent) {
            var reasons = byServer.entrySet().stream().map(failure -> "cannot connect to " + failure.getKey() + ": " + failure.getValue());
            throw new FeedException.Unreachable(reasons.collect(Collectors.joining("; ")));
        }
    }
}
