package falconer.feed;

import java.util.regex.Matcher;
import java.util.regex.Pattern;

/** A point in the history of one ensemble. Its text is the same in every client. */
public record Position(long cluster, long zxid, long chain) implements Start {
    private static final Pattern TEXT = Pattern.compile("([0-9a-f]{16})-([0-9a-f]{1,16})-([0-9a-f]{16})");

    /** Parses the result of {@link #toString}. */
    public static Position parse(String text) {
        Matcher parts = TEXT.matcher(text);
        if (!parts.matches()) {
            throw new IllegalArgumentException("invalid position " + text);
        }
        return new Position(number(parts, 1), number(parts, 2), number(parts, 3));
    }

    private static long number(Matcher parts, int group) {
        return Long.parseUnsignedLong(parts.group(group), 16);
    }

    @Override
    public String toString() {
        return "%016x-%x-%016x".formatted(cluster, zxid, chain);
    }
}
