package falconer.feed;

import java.util.ArrayDeque;
import java.util.Deque;
import java.util.HashMap;
import java.util.HashSet;
import java.util.List;
import java.util.Map;
import java.util.Set;

/** The nodes that follow from the events of a feed. */
final class CachedTree {
    private final Set<String> tops;
    private final Map<String, Node> nodes = new HashMap<>();
    private final Map<String, Set<String>> children = new HashMap<>();

    CachedTree(List<String> tops) {
        this.tops = Set.copyOf(tops);
    }

    Map<String, Node> nodes() {
        return nodes;
    }

    /** Whether a subtree has become readable, whose descendants only a new snapshot has. */
    boolean revealsDescendants(Change change) {
        return change.kind() == Kind.ACL_CHANGED && !nodes.containsKey(change.path()) && change.node().stat().getNumChildren() > 0;
    }

    void apply(Event event) {
        if (event instanceof Event.Snapshot) {
            nodes.clear();
            children.clear();
        }
        for (Change change : event.changes()) {
            if (change.node() == null) {
                remove(change.path());
            } else if (nodes.replace(change.path(), change.node()) == null) {
                add(change.path(), change.node());
            }
        }
    }

    private void add(String path, Node node) {
        // A path of the feed has its own changes, whether or not its parent is readable.
        if (!tops.contains(path)) {
            String parent = parentOf(path);
            // The parent has become readable only after this change, which leads to a reload.
            if (!nodes.containsKey(parent)) {
                return;
            }
            children.computeIfAbsent(parent, _ -> new HashSet<>()).add(path);
        }
        nodes.put(path, node);
    }

    private void remove(String top) {
        if (children.get(parentOf(top)) instanceof Set<String> siblings) {
            siblings.remove(top);
        }
        Deque<String> pending = new ArrayDeque<>(List.of(top));
        while (pending.poll() instanceof String path) {
            nodes.remove(path);
            if (children.remove(path) instanceof Set<String> below) {
                pending.addAll(below);
            }
        }
    }

    private static String parentOf(String path) {
        return path.substring(0, Math.max(path.lastIndexOf('/'), 1));
    }
}
