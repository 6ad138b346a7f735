import java.nio.charset.StandardCharsets;
import java.util.ArrayList;
import java.util.Optional;
import java.util.concurrent.CompletableFuture;
import org.apache.pulsar.metadata.api.MetadataStoreConfig;
import org.apache.pulsar.metadata.api.MetadataStoreFactory;
import org.apache.pulsar.metadata.api.Stat;

/**
 * MetadataWrites URL PARENT COUNT REPEATS: creates COUNT nodes at once through Pulsar's metadata store, and prints the outcome of each.
 * A node's value is its name, repeated.
 */
public class MetadataWrites {
    static final Optional<Long> MUST_BE_NEW = Optional.of(-1L);

    public static void main(String[] args) throws Exception {
        String parent = args[1];
        int count = Integer.parseInt(args[2]);
        int repeats = Integer.parseInt(args[3]);
        var names = new ArrayList<String>();
        var values = new ArrayList<byte[]>();
        for (int number = 0; number < count; number++) {
            String name = "%04d".formatted(number);
            names.add(name);
            values.add(name.repeat(repeats).getBytes(StandardCharsets.UTF_8));
        }

        // With the default delay of 5 ms, the size of a batch would depend on the machine's speed.
        var config = MetadataStoreConfig.builder().batchingMaxDelayMillis(1000).build();
        try (var store = MetadataStoreFactory.create(args[0], config)) {
            var writes = new ArrayList<CompletableFuture<Stat>>();
            for (int number = 0; number < count; number++) {
                writes.add(store.put(parent + "/" + names.get(number), values.get(number), MUST_BE_NEW));
            }
            for (var write : writes) {
                String outcome = write.thenApply(Stat::getPath).exceptionally(Throwable::toString).get();
                System.out.println("record " + outcome);
            }
        }
    }
}
