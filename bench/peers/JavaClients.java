import java.io.BufferedReader;
import java.io.InputStreamReader;
import java.nio.file.Files;
import java.nio.file.Path;
import java.time.Duration;
import java.util.ArrayList;
import java.util.List;
import java.util.Map;
import java.util.concurrent.Callable;
import java.util.concurrent.ExecutorService;
import java.util.concurrent.Executors;
import org.apache.kafka.clients.consumer.KafkaConsumer;
import org.apache.kafka.clients.producer.KafkaProducer;
import org.apache.kafka.clients.producer.ProducerRecord;
import org.apache.kafka.common.TopicPartition;
import org.apache.kafka.common.serialization.ByteArrayDeserializer;
import org.apache.kafka.common.serialization.ByteArraySerializer;

/**
 * Runs Kafka's producer and consumer with their default settings, for load_external.go, which describes the protocol.
 */
public class JavaClients {
    static final ExecutorService threads = Executors.newCachedThreadPool();
    static final List<Sender> senders = new ArrayList<>();
    static List<byte[]> values;
    static String address;
    static String topic;
    static final List<KafkaConsumer<byte[], byte[]>> consumers = new ArrayList<>();

    public static void main(String[] args) throws Exception {
        var answers = System.out;
        System.setOut(System.err); // Kafka's clients log there
        values = Files.readAllLines(Path.of(args[0])).stream().map(String::getBytes).toList();
        answers.println(); // the clients have the version of the server
        var commands = new BufferedReader(new InputStreamReader(System.in));
        try {
            for (var line = commands.readLine(); line != null; line = commands.readLine()) {
                answers.println(run(line.split(" ")));
            }
        } catch (Exception e) {
            fail(e);
        }
        System.exit(0);
    }

    static void fail(Exception e) {
        e.printStackTrace();
        Runtime.getRuntime().halt(1);
    }

    static long run(String[] words) throws Exception {
        return switch (words[0]) {
            case "open" -> open(words[1], words[2], Integer.parseInt(words[3]), Integer.parseInt(words[4]));
            case "write" -> write(Long.parseLong(words[1]), Integer.parseInt(words[2]));
            case "read" -> read(Long.parseLong(words[1]));
            case "close" -> close();
            default -> throw new IllegalArgumentException(words[0]);
        };
    }

    /** Each producer sends a first batch, so that no turn pays for connecting. */
    static long open(String newAddress, String newTopic, int producers, int firstBatch) throws Exception {
        address = newAddress;
        topic = newTopic;
        for (int i = 0; i < producers; i++) {
            senders.add(new Sender(i));
        }
        return write(0, firstBatch);
    }

    static long write(long micros, int batch) throws Exception {
        long end = System.nanoTime() + 1000 * micros;
        var tasks = new ArrayList<Callable<Long>>();
        for (var sender : senders) {
            tasks.add(() -> sender.sendUntil(end, batch));
        }
        long sent = 0;
        for (var result : threads.invokeAll(tasks)) {
            sent += result.get();
        }
        return sent;
    }

    /** Reads the topic with a new consumer. Closing that waits for its last fetch, so it is left for later. */
    static long read(long messages) {
        var consumer = new KafkaConsumer<>(Map.<String, Object>of("bootstrap.servers", address),
            new ByteArrayDeserializer(), new ByteArrayDeserializer());
        consumers.add(consumer);
        var partitions = consumer.partitionsFor(topic).stream().map(p -> new TopicPartition(topic, p.partition())).toList();
        consumer.assign(partitions);
        consumer.seekToBeginning(partitions);
        long seen = 0;
        while (seen < messages) {
            seen += consumer.poll(Duration.ofSeconds(1)).count();
        }
        return seen;
    }

    static long close() {
        senders.forEach(sender -> sender.producer.close());
        senders.clear();
        consumers.forEach(KafkaConsumer::close);
        consumers.clear();
        return 0;
    }

    /** A producer that gives each message its own key. */
    static class Sender {
        final KafkaProducer<byte[], byte[]> producer =
            new KafkaProducer<>(Map.of("bootstrap.servers", address), new ByteArraySerializer(), new ByteArraySerializer());
        long next;

        Sender(int number) {
            next = (long) number << 32;
        }

        long sendUntil(long end, int batch) {
            long first = next;
            do {
                for (int i = 0; i < batch; i++) {
                    send();
                }
            } while (System.nanoTime() < end);
            producer.flush();
            return next - first;
        }

        void send() {
            var key = Long.toString(next, 36).getBytes();
            var value = values.get((int) (next % values.size()));
            next++;
            producer.send(new ProducerRecord<>(topic, key, value), (metadata, e) -> {
                if (e != null) {
                    fail(e);
                }
            });
        }
    }
}
