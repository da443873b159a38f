import java.time.Duration;
import org.apache.kafka.clients.consumer.CommitFailedException;
import org.apache.kafka.clients.consumer.KafkaConsumer;
import org.apache.kafka.clients.consumer.SubscriptionPattern;
import org.apache.kafka.common.errors.TimeoutException;
import org.apache.kafka.common.serialization.StringDeserializer;
import org.apache.kafka.common.utils.Utils;

/** Prints and commits values until it gets input. Arguments: a properties file, and a pattern of topics. */
public class GroupMember {
  public static void main(String[] args) throws Exception {
    try (var consumer = new KafkaConsumer<>(Utils.loadProps(args[0]), new StringDeserializer(), new StringDeserializer())) {
      consumer.subscribe(new SubscriptionPattern(args[1]));
      while (System.in.available() == 0) {
        for (var record : consumer.poll(Duration.ofMillis(200))) {
          System.out.println(record.value());
        }
        try {
          consumer.commitSync();
        } catch (CommitFailedException | TimeoutException e) {
          System.err.println(e);
        }
      }
    }
  }
}
