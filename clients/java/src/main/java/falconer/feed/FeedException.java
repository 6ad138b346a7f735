package falconer.feed;

import java.io.Serial;

/** The feed cannot start or continue. */
public sealed class FeedException extends RuntimeException {
    @Serial
    private static final long serialVersionUID = 1;

    FeedException(String message) {
        super(message);
    }

    FeedException(String message, Throwable cause) {
        super(message, cause);
    }

    /** No server accepted the first connection. */
    public static final class Unreachable extends FeedException {
        @Serial
        private static final long serialVersionUID = 1;

        Unreachable(String message) {
            super(message);
        }
    }

    /** The credentials, a certificate or an ACL do not allow the feed, or the servers do not offer it. */
    public static final class Rejected extends FeedException {
        @Serial
        private static final long serialVersionUID = 1;

        Rejected(String message) {
            super(message);
        }

        Rejected(String message, Throwable cause) {
            super(message, cause);
        }
    }

    /** The changes after the position are not available. Only {@link Feed#restart} can bring the consumer up to date. */
    public static final class PositionLost extends FeedException {
        @Serial
        private static final long serialVersionUID = 1;

        private final String reason;

        PositionLost(String reason) {
            super("the position is lost (" + reason + "); start again with a snapshot");
            this.reason = reason;
        }

        /** Returns {@code too_old}, {@code restored}, {@code other_ensemble} or {@code not_in_history}. */
        public String reason() {
            return reason;
        }
    }
}
