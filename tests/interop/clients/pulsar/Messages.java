import org.apache.pulsar.client.api.MessageId;
import org.apache.pulsar.client.api.PulsarClient;
import org.apache.pulsar.client.api.Schema;

/** Messages SERVICE_URL TOPIC PREFIX COUNT: appends PREFIX-0, PREFIX-1 and so on to a topic, and prints all the messages of the topic. */
public class Messages {
    public static void main(String[] args) throws Exception {
        String topic = args[1];
        String prefix = args[2];
        int count = Integer.parseInt(args[3]);
        try (var client = PulsarClient.builder().serviceUrl(args[0]).build()) {
            try (var producer = client.newProducer(Schema.STRING).topic(topic).enableBatching(false).create()) {
                for (int number = 0; number < count; number++) {
                    producer.send(prefix + "-" + number);
                }
            }
            try (var reader = client.newReader(Schema.STRING).topic(topic).startMessageId(MessageId.earliest).create()) {
                while (reader.hasMessageAvailable()) {
                    System.out.println("record " + reader.readNext().getValue());
                }
            }
        }
    }
}
