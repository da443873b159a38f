import java.io.File;
import java.util.Map;
import java.util.Properties;
import org.apache.flink.api.common.eventtime.WatermarkStrategy;
import org.apache.flink.api.common.serialization.SerializationSchema;
import org.apache.flink.api.common.typeinfo.TypeInformation;
import org.apache.flink.api.common.typeinfo.Types;
import org.apache.flink.configuration.Configuration;
import org.apache.flink.connector.base.DeliveryGuarantee;
import org.apache.flink.connector.kafka.sink.KafkaRecordSerializationSchema;
import org.apache.flink.connector.kafka.sink.KafkaSink;
import org.apache.flink.connector.kafka.sink.TransactionNamingStrategy;
import org.apache.flink.connector.kafka.source.KafkaSource;
import org.apache.flink.connector.kafka.source.reader.deserializer.KafkaRecordDeserializationSchema;
import org.apache.flink.runtime.state.StateSnapshotContext;
import org.apache.flink.streaming.api.environment.StreamExecutionEnvironment;
import org.apache.flink.streaming.api.operators.StreamMap;
import org.apache.flink.util.Collector;
import org.apache.kafka.clients.consumer.ConsumerRecord;
import org.apache.kafka.common.utils.Utils;

/**
 * Copies the topic input to the topic output once for each naming strategy of the exactly-once sink, in a MiniCluster.
 * Arguments: a properties file, a directory, and optionally a checkpoint to restore.
 */
public class FlinkCopy {
  public static void main(String[] args) throws Exception {
    var client = Utils.loadProps(args[0]);
    var dir = args[1];
    var config = Configuration.fromMap(Map.of(
        "execution.checkpointing.interval", "1 s",
        "execution.checkpointing.dir", "file://" + dir + "/checkpoints",
        "execution.checkpointing.externalized-checkpoint-retention", "RETAIN_ON_CANCELLATION",
        "restart-strategy.type", "fixed-delay",
        "restart-strategy.fixed-delay.attempts", "1000",
        "io.tmp.dirs", dir,
        "web.tmpdir", dir,
        "jobmanager.bind-host", "127.0.0.1",
        "taskmanager.bind-host", "127.0.0.1",
        "rest.bind-address", "127.0.0.1"));
    if (args.length > 2) {
      config.setString("execution.state-recovery.path", "file://" + args[2]);
    }
    var flink = StreamExecutionEnvironment.createLocalEnvironment(2, config);
    var source = KafkaSource.<String>builder().setProperties(client).setTopics("input").setDeserializer(new KeyAndValue()).build();
    var records = flink.fromSource(source, WatermarkStrategy.noWatermarks(), "input").uid("input")
        .transform("crash", Types.STRING, new Crash(dir)).uid("crash");
    for (var strategy : TransactionNamingStrategy.values()) {
      records.sinkTo(sink(client, strategy)).uid(strategy.name());
    }
    flink.execute();
  }

  static KafkaSink<String> sink(Properties client, TransactionNamingStrategy strategy) {
    var serializer = KafkaRecordSerializationSchema.<String>builder()
        .setTopic("output")
        .setKeySerializationSchema((String record) -> (strategy.name() + "-" + record.split(" ")[0]).getBytes())
        .setValueSerializationSchema(new Value())
        .build();
    return KafkaSink.<String>builder()
        .setKafkaProducerConfig(client)
        .setRecordSerializer(serializer)
        .setDeliveryGuarantee(DeliveryGuarantee.EXACTLY_ONCE)
        .setTransactionalIdPrefix(strategy.name())
        .setTransactionNamingStrategy(strategy)
        .build();
  }

  /** The sink cannot infer the type of a lambda. */
  static class Value implements SerializationSchema<String> {
    public byte[] serialize(String record) {
      return record.split(" ")[1].getBytes();
    }
  }

  static class KeyAndValue implements KafkaRecordDeserializationSchema<String> {
    public void deserialize(ConsumerRecord<byte[], byte[]> record, Collector<String> out) {
      out.collect(new String(record.key()) + " " + new String(record.value()));
    }

    public TypeInformation<String> getProducedType() {
      return Types.STRING;
    }
  }

  /** Once the directory has the file crash, ends the process between the next checkpoint and the commits of its transactions. */
  static class Crash extends StreamMap<String, String> {
    private final String dir;

    Crash(String dir) {
      super(record -> record);
      this.dir = dir;
    }

    public void snapshotState(StateSnapshotContext context) throws Exception {
      super.snapshotState(context);
      if (!new File(dir, "crash").exists()) {
        return;
      }
      var job = getContainingTask().getEnvironment().getJobID();
      var metadata = new File(dir + "/checkpoints/" + job + "/chk-" + context.getCheckpointId(), "_metadata");
      // The sinks are chained to this operator, so their commits wait behind this action in the task's mailbox.
      getContainingTask().getMailboxExecutorFactory().createExecutor(0).execute(() -> {
        while (metadata.length() == 0) {
          Thread.sleep(10);
        }
        Runtime.getRuntime().halt(1);
      }, "crash");
    }
  }
}
