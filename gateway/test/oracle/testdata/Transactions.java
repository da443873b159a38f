import java.time.Duration;
import java.util.ArrayList;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.Set;
import org.apache.kafka.clients.admin.AbortTransactionSpec;
import org.apache.kafka.clients.admin.Admin;
import org.apache.kafka.clients.admin.ListTransactionsOptions;
import org.apache.kafka.clients.admin.NewTopic;
import org.apache.kafka.clients.admin.TransactionState;
import org.apache.kafka.clients.consumer.KafkaConsumer;
import org.apache.kafka.clients.producer.KafkaProducer;
import org.apache.kafka.clients.producer.ProducerRecord;
import org.apache.kafka.common.TopicPartition;
import org.apache.kafka.common.errors.ProducerFencedException;
import org.apache.kafka.common.serialization.StringDeserializer;
import org.apache.kafka.common.serialization.StringSerializer;

/** Ends transactions in every way, including the calls of kafka-transactions.sh. Clients runs it. */
class Transactions {
  static final TopicPartition PARTITION = new TopicPartition("java-transactions", 0);

  static void run(Map<String, Object> config) throws Exception {
    try (var admin = Admin.create(config)) {
      admin.createTopics(List.of(new NewTopic(PARTITION.topic(), 1, (short) 3))).all().get();
      try (var stuck = begin(config, "stuck", "aborted by an operator")) {
        var ongoing = new ListTransactionsOptions().filterStates(Set.of(TransactionState.ONGOING));
        Clients.expect(List.of("stuck"), admin.listTransactions(ongoing).all().get().stream().map(t -> t.transactionalId()).toList());
        Clients.expect(Set.of(PARTITION), admin.describeTransactions(List.of("stuck")).description("stuck").get().topicPartitions());
        var state = admin.describeProducers(List.of(PARTITION)).partitionResult(PARTITION).get().activeProducers().get(0);
        Clients.expect(0L, state.currentTransactionStartOffset().getAsLong());
        admin.abortTransaction(new AbortTransactionSpec(PARTITION, state.producerId(), (short) state.producerEpoch(), 0)).all().get();
        expectFenced(stuck);
      }
      try (var terminated = begin(config, "terminated", "terminated")) {
        admin.forceTerminateTransaction("terminated").result().get();
        expectFenced(terminated);
      }
    }
    try (var zombie = begin(config, "shop", "zombie"); var producer = begin(config, "shop", "aborted")) {
      expectFenced(zombie);
      producer.abortTransaction();
      producer.beginTransaction();
      producer.send(new ProducerRecord<>(PARTITION.topic(), "committed"));
      producer.commitTransaction();
    }

    var reading = new HashMap<>(config);
    reading.putAll(Map.of("isolation.level", "read_committed", "auto.offset.reset", "earliest"));
    try (var consumer = new KafkaConsumer<>(reading, new StringDeserializer(), new StringDeserializer())) {
      consumer.assign(List.of(PARTITION));
      var values = new ArrayList<String>();
      while (values.isEmpty()) {
        consumer.poll(Duration.ofSeconds(1)).forEach(record -> values.add(record.value()));
      }
      Clients.expect(List.of("committed"), values);
    }
  }

  /** Returns a producer whose open transaction has stored the value. */
  static KafkaProducer<String, String> begin(Map<String, Object> config, String id, String value) throws Exception {
    var own = new HashMap<>(config);
    own.put("transactional.id", id);
    var producer = new KafkaProducer<>(own, new StringSerializer(), new StringSerializer());
    producer.initTransactions();
    producer.beginTransaction();
    producer.send(new ProducerRecord<>(PARTITION.topic(), value)).get();
    return producer;
  }

  static void expectFenced(KafkaProducer<String, String> producer) {
    try {
      producer.commitTransaction();
    } catch (ProducerFencedException expected) {
      return;
    }
    throw new AssertionError("a fenced producer has committed");
  }
}
