import java.util.concurrent.Semaphore;
import org.apache.kafka.common.serialization.Serdes;
import org.apache.kafka.common.utils.Utils;
import org.apache.kafka.streams.KafkaStreams;
import org.apache.kafka.streams.StreamsBuilder;
import org.apache.kafka.streams.kstream.Consumed;
import org.apache.kafka.streams.kstream.Grouped;
import org.apache.kafka.streams.kstream.Produced;

/**
 * Counts the values of a topic, through a repartition topic and a RocksDB store. Arguments: a properties file, the input
 * and output topics, and optionally a number of counts after whose publishing the application hangs.
 */
public class Count {
  public static void main(String[] args) throws Exception {
    var text = Serdes.String();
    var builder = new StreamsBuilder();
    var counts = builder.stream(args[1], Consumed.with(text, text))
        .groupBy((key, word) -> word, Grouped.with("by-word", text, text))
        .count()
        .toStream()
        .mapValues(count -> count.toString());
    counts.to(args[2], Produced.with(text, text));
    if (args.length > 3) {
      var allowed = new Semaphore(Integer.parseInt(args[3]) - 1);
      counts.foreach((word, count) -> allowed.acquireUninterruptibly());
    }
    var streams = new KafkaStreams(builder.build(), Utils.loadProps(args[0]));
    Runtime.getRuntime().addShutdownHook(new Thread(streams::close));
    streams.start();
  }
}
