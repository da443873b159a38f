import java.time.Duration;
import java.util.*;
import java.util.concurrent.Callable;
import java.util.function.Function;
import org.apache.kafka.clients.admin.*;
import org.apache.kafka.clients.consumer.*;
import org.apache.kafka.clients.producer.*;
import org.apache.kafka.common.TopicPartition;
import org.apache.kafka.common.config.ConfigResource;
import org.apache.kafka.common.serialization.*;
import org.apache.kafka.common.utils.Utils;

/** Prints what each user gets from Java's clients. Arguments: the admin's properties, and those of each user. */
public class Rights {
  static final String TOPIC = "pay", GROUP = "pay-offsets";
  static final TopicPartition PARTITION = new TopicPartition(TOPIC, 0);
  static final Map<TopicPartition, OffsetAndMetadata> OFFSETS = Map.of(PARTITION, new OffsetAndMetadata(1, "note"));

  final Properties login;
  final String user;

  Rights(String file) throws Exception {
    login = Utils.loadProps(file);
    user = login.getProperty("client.id");
  }

  public static void main(String[] args) throws Exception {
    try (var admin = Admin.create(Utils.loadProps(args[0]))) {
      admin.alterConsumerGroupOffsets(GROUP, OFFSETS).all().get();
      var users = new ArrayList<Rights>();
      for (var file : List.of(args).subList(1, args.length)) {
        var rights = new Rights(file);
        set(admin, new ConfigResource(ConfigResource.Type.GROUP, rights.own("share")), "share.auto.offset.reset", "earliest");
        users.add(rights);
      }
      users.forEach(Rights::administer); // before there are more groups and records
      users.forEach(Rights::work);
    }
  }

  static String set(Admin admin, ConfigResource resource, String name, String value) throws Exception {
    admin.incrementalAlterConfigs(Map.of(resource, List.of(new AlterConfigOp(new ConfigEntry(name, value), AlterConfigOp.OpType.SET)))).all().get();
    return "set";
  }

  String own(String kind) {
    return "pay-" + user + "-" + kind;
  }

  Properties with(Map<String, String> settings) {
    var all = new Properties();
    all.putAll(login);
    all.putAll(settings);
    return all;
  }

  void note(String name, Callable<Object> call) {
    Object result;
    try {
      result = call.call();
    } catch (Throwable e) {
      while (e.getCause() != null) {
        e = e.getCause();
      }
      result = e.getClass().getSimpleName();
    }
    System.out.println(user + " " + name + ": " + result);
  }

  void administer() {
    var topic = new ConfigResource(ConfigResource.Type.TOPIC, TOPIC);
    var group = new ConfigResource(ConfigResource.Type.GROUP, own("share"));
    var named = Map.of(GROUP, new ListConsumerGroupOffsetsSpec().topicPartitions(List.of(PARTITION)));
    try (var admin = Admin.create(login)) {
      note("topics", () -> admin.listTopics().names().get());
      note("partitions", () -> admin.describeTopics(List.of(TOPIC)).allTopicNames().get().get(TOPIC).partitions().size());
      note("end", () -> admin.listOffsets(Map.of(PARTITION, OffsetSpec.latest())).partitionResult(PARTITION).get().offset());
      note("groups", () -> admin.listGroups().all().get().stream().map(GroupListing::groupId).toList());
      note("group", () -> admin.describeConsumerGroups(List.of(GROUP)).all().get().get(GROUP).groupState());
      note("all offsets", () -> admin.listConsumerGroupOffsets(GROUP).all().get());
      note("named offsets", () -> admin.listConsumerGroupOffsets(named).all().get());
      note("set offsets", () -> admin.alterConsumerGroupOffsets(GROUP, OFFSETS).all().get());
      note("topic config", () -> admin.describeConfigs(List.of(topic)).all().get().get(topic).get("cleanup.policy").value());
      note("set topic config", () -> set(admin, topic, "cleanup.policy", "delete"));
      note("set group config", () -> set(admin, group, "share.auto.offset.reset", "earliest"));
    }
  }

  void work() {
    note("classic", () -> consume("classic"));
    note("consumer", () -> consume("consumer"));
    note("share", this::share);
    note("produce", this::produce);
    note("transaction", () -> transact(Map.of()));
    note("transaction with offsets", () -> transact(OFFSETS));
  }

  static String first(Function<Duration, ConsumerRecords<String, String>> poll) {
    while (true) {
      for (var record : poll.apply(Duration.ofMillis(100))) {
        return record.value();
      }
    }
  }

  String consume(String protocol) {
    var settings = Map.of("group.id", own(protocol), "group.protocol", protocol, "auto.offset.reset", "earliest", "enable.auto.commit", "false");
    try (var consumer = new KafkaConsumer<>(with(settings), new StringDeserializer(), new StringDeserializer())) {
      consumer.subscribe(List.of(TOPIC));
      var value = first(consumer::poll);
      consumer.commitSync();
      return value;
    }
  }

  String share() {
    var consumer = new KafkaShareConsumer<>(with(Map.of("group.id", own("share"))), new StringDeserializer(), new StringDeserializer());
    try {
      consumer.subscribe(List.of(TOPIC));
      return first(consumer::poll) + " " + consumer.commitSync().values();
    } finally {
      Utils.closeQuietly(() -> consumer.close(Duration.ofSeconds(1)), "the consumer");
    }
  }

  String produce() throws Exception {
    try (var producer = new KafkaProducer<>(login, new StringSerializer(), new StringSerializer())) {
      producer.send(new ProducerRecord<>(TOPIC, 0, "key", "value")).get();
      return "sent";
    }
  }

  @SuppressWarnings("removal")
  String transact(Map<TopicPartition, OffsetAndMetadata> offsets) throws Exception {
    try (var producer = new KafkaProducer<>(with(Map.of("transactional.id", own("id"))), new StringSerializer(), new StringSerializer())) {
      producer.initTransactions();
      producer.beginTransaction();
      producer.send(new ProducerRecord<>(TOPIC, 0, "key", "value")).get();
      producer.sendOffsetsToTransaction(offsets, new ConsumerGroupMetadata(GROUP));
      producer.commitTransaction();
      return "committed";
    }
  }
}
