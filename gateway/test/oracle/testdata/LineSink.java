import java.io.IOException;
import java.io.UncheckedIOException;
import java.nio.file.Files;
import java.nio.file.Path;
import java.nio.file.StandardOpenOption;
import java.util.Collection;
import java.util.List;
import java.util.Map;
import org.apache.kafka.common.config.ConfigDef;
import org.apache.kafka.connect.sink.SinkConnector;
import org.apache.kafka.connect.sink.SinkRecord;
import org.apache.kafka.connect.sink.SinkTask;

/** Appends each value to a file, as a line. */
public class LineSink extends SinkConnector {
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

  public static class Copy extends SinkTask {
    private Path file;

    public void start(Map<String, String> settings) {
      file = Path.of(settings.get("file"));
    }

    public void put(Collection<SinkRecord> records) {
      try {
        Files.write(file, records.stream().map(r -> (String) r.value()).toList(), StandardOpenOption.APPEND);
      } catch (IOException e) {
        throw new UncheckedIOException(e);
      }
    }

    public void stop() {}

    public String version() {
      return "1";
    }
  }
}
