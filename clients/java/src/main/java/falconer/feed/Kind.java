package falconer.feed;

/** The cause of a {@link Change}. */
public enum Kind {
    CREATED(1),
    DELETED(2),
    DATA_CHANGED(3),
    ACL_CHANGED(5),
    /** The consumer may no longer read the node. */
    REVOKED(6),
    /** The node is part of a snapshot. */
    EXISTING(7);

    private static final Kind[] ALL = values();

    final int number;

    Kind(int number) {
        this.number = number;
    }

    static Kind of(int number) {
        for (Kind kind : ALL) {
            if (kind.number == number) {
                return kind;
            }
        }
        throw new IllegalArgumentException("unknown kind of change " + number);
    }
}
