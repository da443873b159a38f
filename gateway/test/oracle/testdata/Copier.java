import java.time.Duration;
import java.util.List;
import org.apache.kafka.clients.consumer.Consumer;
import org.apache.kafka.clients.consumer.KafkaConsumer;
import org.apache.kafka.clients.producer.KafkaProducer;
import org.apache.kafka.clients.producer.ProducerRecord;
import org.apache.kafka.common.KafkaException;
import org.apache.kafka.common.serialization.StringDeserializer;
import org.apache.kafka.common.serialization.StringSerializer;
import org.apache.kafka.common.utils.Utils;

/**
 * Copies the topic input to the topic output in transactions, and aborts every seventh. It prints a line for each commit,
 * and exits after an error that an abort does not clear. Argument: a properties file.
 */
public class Copier {
  /** Lets faults find a transaction open, with and without its offsets. */
  static final long PAUSE_MILLIS = 150;

  public static void main(String[] args) throws Exception {
    Thread.setDefaultUncaughtExceptionHandler((thread, e) -> {
      System.err.println(e + ", caused by " + e.getCause());
      Runtime.getRuntime().halt(1);
    });
    var config = Utils.loadProps(args[0]);
    var producer = new KafkaProducer<>(config, new StringSerializer(), new StringSerializer());
    var consumer = new KafkaConsumer<>(config, new StringDeserializer(), new StringDeserializer());
    producer.initTransactions();
    consumer.subscribe(List.of("input"));
    for (int n = 1; ; n++) {
      var records = consumer.poll(Duration.ofSeconds(1));
      if (records.isEmpty()) {
        continue;
      }
      producer.beginTransaction();
      try {
        records.forEach(r -> producer.send(new ProducerRecord<>("output", r.partition(), r.key(), r.value())));
        Thread.sleep(PAUSE_MILLIS);
        producer.sendOffsetsToTransaction(records.nextOffsets(), consumer.groupMetadata());
        Thread.sleep(PAUSE_MILLIS);
        if (n % 7 != 0) {
          producer.commitTransaction();
          System.out.println("committed");
          continue;
        }
      } catch (KafkaException e) {
        System.err.println(e + ", caused by " + e.getCause());
      }
      producer.abortTransaction();
      rewind(consumer);
    }
  }

  static void rewind(Consumer<String, String> consumer) {
    var committed = consumer.committed(consumer.assignment());
    for (var partition : consumer.assignment()) {
      var offset = committed.get(partition);
      consumer.seek(partition, offset == null ? 0 : offset.offset());
    }
  }
}
