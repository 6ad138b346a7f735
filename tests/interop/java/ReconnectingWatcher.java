// `java ReconnectingWatcher HOSTS OWN OTHERS` sets OWN watches with one client and OTHERS with another. The first reconnects, and a
// sample of its nodes is created. Prints the number of events that it has received, and the number expected.

import java.util.concurrent.CountDownLatch;
import java.util.concurrent.Semaphore;
import java.util.concurrent.TimeUnit;
import org.apache.zookeeper.CreateMode;
import org.apache.zookeeper.KeeperException.Code;
import org.apache.zookeeper.Watcher.Event.EventType;
import org.apache.zookeeper.Watcher.Event.KeeperState;
import org.apache.zookeeper.ZooDefs.Ids;
import org.apache.zookeeper.ZooKeeper;

public final class ReconnectingWatcher {
    private static final int SAMPLE = 1000;
    private static final int TIMEOUT_S = 30;

    public static void main(String[] arguments) throws Exception {
        int own = Integer.parseInt(arguments[1]);
        Semaphore connections = new Semaphore(0);
        CountDownLatch events = new CountDownLatch(SAMPLE);
        ZooKeeper watcher = new ZooKeeper(arguments[0], TIMEOUT_S * 1000, event -> {
            if (event.getType() == EventType.NodeCreated) {
                events.countDown();
            } else if (event.getState() == KeeperState.SyncConnected) {
                connections.release();
            }
        });
        ZooKeeper other = new ZooKeeper(arguments[0], TIMEOUT_S * 1000, event -> { });
        watch(watcher, 0, own);
        watch(other, own, Integer.parseInt(arguments[2]));
        watcher.getTestable().closeSocket();
        connections.tryAcquire(2, TIMEOUT_S, TimeUnit.SECONDS);
        watcher.exists("/", false);
        for (int number = 0; number < SAMPLE; number++) {
            other.create(path(own / SAMPLE * number), null, Ids.OPEN_ACL_UNSAFE, CreateMode.PERSISTENT, (code, path, context, name) -> { }, null);
        }
        events.await(TIMEOUT_S, TimeUnit.SECONDS);
        System.out.println((SAMPLE - events.getCount()) + " of " + SAMPLE);
        System.exit(0);
    }

    private static String path(int number) {
        return String.format("/%079d", number);
    }

    private static void watch(ZooKeeper client, int first, int count) throws InterruptedException {
        CountDownLatch granted = new CountDownLatch(count);
        for (int number = first; number < first + count; number++) {
            client.exists(path(number), true, (code, path, context, stat) -> {
                if (code == Code.NONODE.intValue()) {
                    granted.countDown();
                }
            }, null);
        }
        if (!granted.await(TIMEOUT_S, TimeUnit.SECONDS)) {
            System.out.println(granted.getCount() + " watches were rejected");
            System.exit(1);
        }
    }
}
