import java.time.Duration;
import java.util.List;
import java.util.Map;
import org.apache.kafka.clients.admin.Admin;
import org.apache.kafka.clients.admin.NewTopic;
import org.apache.kafka.clients.consumer.KafkaConsumer;
import org.apache.kafka.clients.producer.KafkaProducer;
import org.apache.kafka.clients.producer.ProducerRecord;
import org.apache.kafka.common.TopicPartition;
import org.apache.kafka.common.serialization.StringDeserializer;
import org.apache.kafka.common.serialization.StringSerializer;

/**
 * RoundTrip BROKERS NEW_TOPIC REPLICAS [OLD_TOPIC...]: creates a topic, writes its name to each of its partitions, and prints the records
 * of all the topics.
 */
public class RoundTrip {
    static final int PARTITIONS = 4;

    public static void main(String[] args) throws Exception {
        Map<String, Object> settings = Map.of("bootstrap.servers", args[0], "auto.offset.reset", "earliest");
        String topic = args[1];
        try (var admin = Admin.create(settings)) {
            admin.createTopics(List.of(new NewTopic(topic, PARTITIONS, Short.parseShort(args[2])))).all().get();
        }
        try (var producer = new KafkaProducer<>(settings, new StringSerializer(), new StringSerializer())) {
            for (int partition = 0; partition < PARTITIONS; partition++) {
                producer.send(new ProducerRecord<>(topic, partition, null, topic + "-" + partition)).get();
            }
        }
        try (var consumer = new KafkaConsumer<>(settings, new StringDeserializer(), new StringDeserializer())) {
            read(consumer, topic);
            for (int old = 3; old < args.length; old++) {
                read(consumer, args[old]);
            }
        }
    }

    static void read(KafkaConsumer<String, String> consumer, String topic) {
        for (int number = 0; number < PARTITIONS; number++) {
            var partition = new TopicPartition(topic, number);
            consumer.assign(List.of(partition));
            while (consumer.position(partition) == 0) {
                consumer.poll(Duration.ofSeconds(1)).forEach(record -> System.out.println("record " + record.value()));
            }
        }
    }
}
