import java.util.concurrent.CountDownLatch;
import java.util.concurrent.atomic.AtomicInteger;
import org.apache.zookeeper.ZooKeeper;

/** Reads a node many times at once, in a session of 10 s, and prints how many reads succeed. Arguments: HOSTS PATH COUNT. */
public class SlowReader {
    public static void main(String[] args) throws Exception {
        int count = Integer.parseInt(args[2]);
        CountDownLatch pending = new CountDownLatch(count);
        AtomicInteger succeeded = new AtomicInteger();

        try (ZooKeeper client = new ZooKeeper(args[0], 10_000, event -> {})) {
            for (int i = 0; i < count; i++) {
                client.getData(args[1], false, (code, path, context, data, stat) -> {
                    succeeded.addAndGet(code == 0 ? 1 : 0);
                    pending.countDown();
                }, null);
            }
            pending.await();
        }
        System.out.println(succeeded);
    }
}
