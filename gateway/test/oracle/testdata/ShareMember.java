import java.time.Duration;
import java.util.List;
import org.apache.kafka.clients.consumer.KafkaShareConsumer;
import org.apache.kafka.common.serialization.StringDeserializer;
import org.apache.kafka.common.utils.Utils;

/**
 * Accepts records, and prints each value when it is read and when its acknowledgement is answered. Arguments: a
 * properties file, a topic, and optionally "hold", with which it waits for input before its first acknowledgement.
 */
public class ShareMember {
  public static void main(String[] args) throws Exception {
    boolean hold = args.length > 2;
    try (var consumer = new KafkaShareConsumer<>(Utils.loadProps(args[0]), new StringDeserializer(), new StringDeserializer())) {
      consumer.subscribe(List.of(args[1]));
      while (true) {
        var records = consumer.poll(Duration.ofMillis(200));
        records.forEach(record -> System.out.println("read " + record.value()));
        if (hold && !records.isEmpty()) {
          System.in.read();
          hold = false;
        }
        consumer.commitSync().forEach((partition, error) -> {
          for (var record : records.records(partition.topicPartition())) {
            System.out.println((error.isEmpty() ? "accepted " : "refused ") + record.value());
          }
        });
      }
    }
  }
}
