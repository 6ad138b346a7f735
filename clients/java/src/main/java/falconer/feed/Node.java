package falconer.feed;

import org.apache.zookeeper.data.Stat;

/**
 * A node at one zxid. A {@link Cache} shares its nodes, so do not modify them.
 *
 * @param data null if the node has none, or if the feed omits data
 */
public record Node(byte[] data, Stat stat) {}
