import java.io.File;
import java.util.ArrayList;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import org.apache.kafka.common.config.ConfigDef;
import org.apache.kafka.connect.data.Schema;
import org.apache.kafka.connect.source.ExactlyOnceSupport;
import org.apache.kafka.connect.source.SourceConnector;
import org.apache.kafka.connect.source.SourceRecord;
import org.apache.kafka.connect.source.SourceTask;

/** Publishes the numbers from 1 to the length of a growing file under each of several keys, which its tasks divide. */
public class RoundSource extends SourceConnector {
  private Map<String, String> settings;

  public String version() {
    return "1";
  }

  public ConfigDef config() {
    return new ConfigDef();
  }

  public ExactlyOnceSupport exactlyOnceSupport(Map<String, String> settings) {
    return ExactlyOnceSupport.SUPPORTED;
  }

  public void start(Map<String, String> settings) {
    this.settings = settings;
  }

  public void stop() {}

  public Class<Rounds> taskClass() {
    return Rounds.class;
  }

  public List<Map<String, String>> taskConfigs(int tasks) {
    var configs = new ArrayList<Map<String, String>>();
    for (int task = 0; task < tasks; task++) {
      configs.add(Map.of("file", settings.get("file"), "keys", settings.get("keys"), "task", "" + task, "tasks", "" + tasks));
    }
    return configs;
  }

  public static class Rounds extends SourceTask {
    private final Map<Integer, Long> published = new HashMap<>();
    private File file;

    public void start(Map<String, String> settings) {
      file = new File(settings.get("file"));
      int keys = Integer.parseInt(settings.get("keys"));
      int tasks = Integer.parseInt(settings.get("tasks"));
      for (int key = Integer.parseInt(settings.get("task")); key < keys; key += tasks) {
        var stored = context.offsetStorageReader().offset(Map.of("key", key));
        published.put(key, stored == null ? 0 : ((Number) stored.get("round")).longValue());
      }
    }

    public List<SourceRecord> poll() throws InterruptedException {
      Thread.sleep(100);
      long rounds = file.length();
      var records = new ArrayList<SourceRecord>();
      for (int key : published.keySet()) {
        for (long round = published.put(key, rounds) + 1; round <= rounds; round++) {
          records.add(new SourceRecord(Map.of("key", key), Map.of("round", round), "output", key,
              Schema.STRING_SCHEMA, "key" + key, Schema.STRING_SCHEMA, "" + round));
        }
      }
      return records;
    }

    public void stop() {}

    public String version() {
      return "1";
    }
  }
}
