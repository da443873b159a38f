import java.io.IOException;
import java.io.UncheckedIOException;
import java.nio.file.Files;
import java.nio.file.Path;
import java.util.ArrayList;
import java.util.List;
import java.util.Map;
import org.apache.kafka.common.config.ConfigDef;
import org.apache.kafka.connect.data.Schema;
import org.apache.kafka.connect.source.SourceConnector;
import org.apache.kafka.connect.source.SourceRecord;
import org.apache.kafka.connect.source.SourceTask;

/** Publishes the lines of a file to the topic lines, and keeps its position in Connect's offsets. */
public class LineSource extends SourceConnector {
  private Map<String, String> settings;

  public String version() {
    return "1";
  }

  public ConfigDef config() {
    return new ConfigDef();
  }

  public void start(Map<String, String> settings) {
    this.settings = settings;
  }

  public void stop() {}

  public Class<Copy> taskClass() {
    return Copy.class;
  }

  public List<Map<String, String>> taskConfigs(int max) {
    return List.of(settings);
  }

  public static class Copy extends SourceTask {
    private static final Map<String, String> PARTITION = Map.of("file", "input");
    private Path file;
    private int next;

    public void start(Map<String, String> settings) {
      file = Path.of(settings.get("file"));
      var stored = context.offsetStorageReader().offset(PARTITION);
      next = stored == null ? 0 : ((Number) stored.get("next")).intValue();
    }

    public List<SourceRecord> poll() throws InterruptedException {
      Thread.sleep(100);
      var records = new ArrayList<SourceRecord>();
      try {
        for (var lines = Files.readAllLines(file); next < lines.size(); next++) {
          records.add(new SourceRecord(PARTITION, Map.of("next", next + 1), "lines", 0, Schema.STRING_SCHEMA, lines.get(next)));
        }
      } catch (IOException e) {
        throw new UncheckedIOException(e);
      }
      return records;
    }

    public void stop() {}

    public String version() {
      return "1";
    }
  }
}
