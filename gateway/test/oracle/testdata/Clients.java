import java.time.Duration;
import java.util.ArrayList;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.Objects;
import java.util.concurrent.ExecutionException;
import java.util.concurrent.Future;
import org.apache.kafka.clients.admin.Admin;
import org.apache.kafka.clients.admin.NewTopic;
import org.apache.kafka.clients.admin.OffsetSpec;
import org.apache.kafka.clients.consumer.KafkaConsumer;
import org.apache.kafka.clients.producer.KafkaProducer;
import org.apache.kafka.clients.producer.ProducerRecord;
import org.apache.kafka.common.TopicCollection;
import org.apache.kafka.common.TopicPartition;
import org.apache.kafka.common.errors.GroupIdNotFoundException;
import org.apache.kafka.common.serialization.StringDeserializer;
import org.apache.kafka.common.serialization.StringSerializer;
import org.apache.kafka.common.utils.Utils;

/** Uses the producer, the consumer and the admin client, and fails on a wrong result. Argument: a properties file. */
public class Clients {
  static final String TOPIC = "java";
  static final String GROUP = "readers";
  static final int PARTITIONS = 3;
  static final int RECORDS = 300;

  public static void main(String[] args) throws Exception {
    var config = new HashMap<>(Utils.propsToMap(Utils.loadProps(args[0])));
    try (var admin = Admin.create(config)) {
      var id = admin.createTopics(List.of(new NewTopic(TOPIC, PARTITIONS, (short) 3))).topicId(TOPIC).get();
      config.put("group.id", GROUP);
      config.put("auto.offset.reset", "earliest");
      // Each new consumer must continue where the one before it committed.
      for (var codec : List.of("none", "gzip", "snappy", "lz4", "zstd")) {
        config.put("compression.type", codec);
        expect(produce(config, codec), consume(config));
      }

      var first = new TopicPartition(TOPIC, 0);
      var committed = admin.listConsumerGroupOffsets(GROUP).partitionsToOffsetAndMetadata().get();
      expect(offset(admin, first, OffsetSpec.latest()), committed.get(first).offset());
      expect(0L, offset(admin, first, OffsetSpec.earliestLocal()));
      admin.deleteConsumerGroups(List.of(GROUP)).all().get();
      try {
        throw new AssertionError(admin.describeConsumerGroups(List.of(GROUP)).all().get());
      } catch (ExecutionException e) {
        expect(GroupIdNotFoundException.class, e.getCause().getClass());
      }
      admin.deleteTopics(TopicCollection.ofTopicIds(List.of(id))).all().get();
    }
    Transactions.run(config);
  }

  /** Returns the records by partition. */
  static Map<Integer, List<ProducerRecord<String, String>>> produce(Map<String, Object> config, String text) throws Exception {
    var sent = new HashMap<Integer, List<ProducerRecord<String, String>>>();
    var results = new ArrayList<Future<?>>();
    try (var producer = new KafkaProducer<>(config, new StringSerializer(), new StringSerializer())) {
      for (int i = 0; i < RECORDS; i++) {
        var record = new ProducerRecord<>(TOPIC, i % PARTITIONS, System.currentTimeMillis() - i, "key" + i, text.repeat(i));
        record.headers().add("number", new byte[] {(byte) i});
        sent.computeIfAbsent(record.partition(), p -> new ArrayList<>()).add(record);
        results.add(producer.send(record));
      }
      for (var result : results) {
        result.get();
      }
    }
    return sent;
  }

  static Map<Integer, List<ProducerRecord<String, String>>> consume(Map<String, Object> config) {
    var read = new HashMap<Integer, List<ProducerRecord<String, String>>>();
    try (var consumer = new KafkaConsumer<>(config, new StringDeserializer(), new StringDeserializer())) {
      consumer.subscribe(List.of(TOPIC));
      int count = 0;
      while (count < RECORDS) {
        for (var r : consumer.poll(Duration.ofSeconds(1))) {
          var record = new ProducerRecord<>(r.topic(), r.partition(), r.timestamp(), r.key(), r.value(), r.headers());
          read.computeIfAbsent(r.partition(), p -> new ArrayList<>()).add(record);
          count++;
        }
      }
      consumer.commitSync();
    }
    return read;
  }

  static long offset(Admin admin, TopicPartition partition, OffsetSpec spec) throws Exception {
    return admin.listOffsets(Map.of(partition, spec)).partitionResult(partition).get().offset();
  }

  static void expect(Object want, Object got) {
    if (!Objects.equals(want, got)) {
      throw new AssertionError("want " + want + ", got " + got);
    }
  }
}
