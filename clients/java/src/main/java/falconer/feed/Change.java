package falconer.feed;

/**
 * A change of one node.
 *
 * @param path relative to the chroot
 * @param node null for {@code DELETED} and {@code REVOKED}, which stand for the descendants too, except for other paths of the feed
 * @param previous the earlier node, or null; see {@link FeedOptions#withPrevious}
 */
public record Change(Kind kind, String path, Node node, Node previous) {}
