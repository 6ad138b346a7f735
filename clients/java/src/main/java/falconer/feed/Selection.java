package falconer.feed;

import java.util.List;
import java.util.Set;

/** The nodes and changes that a feed asks for. {@code chroot} and {@code kinds} are empty if there is no restriction. */
record Selection(String chroot, List<String> paths, boolean isRecursive, Set<Kind> kinds, boolean hasData, boolean hasPrevious) {
    private static final int FEED_SELECT = 2023;

    /** Returns the paths on the server. */
    List<String> fullPaths() {
        return paths.stream().map(path -> "/".equals(path) && !chroot.isEmpty() ? chroot : chroot + path).toList();
    }

    String withoutChroot(String fullPath) {
        return fullPath.length() == chroot.length() ? "/" : fullPath.substring(chroot.length());
    }

    Request request(Start start) {
        List<String> fullPaths = fullPaths();
        Request request = Request.of(FEED_SELECT).text(fullPaths.getFirst()).flag(isRecursive);
        switch (start) {
            case Start.Present(boolean hasSnapshot) -> request.flag(hasSnapshot).int64(0).int64(0).int64(0);
            case Start.AfterZxid(long zxid) -> request.int8(2).int64(0).int64(zxid).int64(0);
            case Position(long cluster, long zxid, long chain) -> request.int8(3).int64(cluster).int64(zxid).int64(chain);
        }
        // No credit, and the default interval of progress.
        request.int32(0).int32(0);

        request.int32(fullPaths.size() - 1);
        fullPaths.stream().skip(1).forEach(request::text);
        int kindBits = kinds.stream().mapToInt(kind -> 1 << kind.number).sum();
        return request.int32(kindBits).flag(!hasData).flag(hasPrevious);
    }
}
