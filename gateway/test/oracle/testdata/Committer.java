import org.apache.kafka.clients.producer.KafkaProducer;
import org.apache.kafka.clients.producer.ProducerRecord;
import org.apache.kafka.common.serialization.StringSerializer;
import org.apache.kafka.common.utils.Utils;

/**
 * Writes to every partition of the topic output in transactions, and prints the time of each commit in milliseconds.
 * Argument: a properties file.
 */
public class Committer {
  public static void main(String[] args) throws Exception {
    var producer = new KafkaProducer<>(Utils.loadProps(args[0]), new StringSerializer(), new StringSerializer());
    producer.initTransactions();
    while (true) {
      producer.beginTransaction();
      for (var partition : producer.partitionsFor("output")) {
        producer.send(new ProducerRecord<>("output", partition.partition(), null, "value"));
      }
      producer.commitTransaction();
      System.out.println(System.currentTimeMillis());
      Thread.sleep(500);
    }
  }
}
