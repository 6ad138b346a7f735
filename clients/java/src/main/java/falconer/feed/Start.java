package falconer.feed;

/** Where a feed begins: at one of these constants, or after a zxid or a {@link Position}. */
public sealed interface Start permits Start.Present, Start.AfterZxid, Position {
    /** The nodes as of one zxid, and then the changes after it. */
    Start SNAPSHOT = new Present(true);
    /** The changes after every write that has been acknowledged. */
    Start NOW = new Present(false);

    record Present(boolean hasSnapshot) implements Start {}

    record AfterZxid(long zxid) implements Start {}
}
