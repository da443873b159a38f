package benchmark

import (
	"context"
	"flag"
	"os"

	"github.com/millrace-mq/millrace/bench"
	"github.com/millrace-mq/millrace/cmd/millrace/cli"
)

const benchHelp = "# The report\n" +
	"Payloads are verified against their seed. The report has percentiles, the CPU time of broker and load generator " +
	"per million messages, and the broker's peak memory. -o json and --json FILE add the commit, command line, " +
	"kernel, file system and raw counters.\n" +
	"With a local broker, both share this machine: rates reflect both, while the broker's CPU time is its own.\n" +
	"With --repeat above 1, a warm-up run comes first and is not counted.\n" +
	"A run that is cut short by a signal or a broker failure reports what was acknowledged and exits 1. If its topic " +
	"could not be deleted, it prints the command that does so.\n"

// Produce is the command bench produce.
var Produce = cli.Command{
	Name:    "bench produce",
	Summary: "Measure publishing",
	Help: "# The workload\n" +
		"Publishes -n messages in batches with --clients producers, pipelined or, with --lockstep, one batch at a time. " +
		"With level none, the time runs until the broker has everything.\n" +
		benchHelp,
	Examples: "millrace bench produce -n 10k --size 1KiB --clients 2 --verify # publish throughput\n" +
		"millrace bench produce -n 10k --lockstep --batch 10 # one batch in flight at a time",
	Setup: func(fs *flag.FlagSet) cli.RunFunc {
		f := &benchFlags{shape: bench.Shape{Messages: 1_000_000, Clients: 10, Batch: 100}}
		f.register(fs)
		f.registerLoad(fs)
		return func(ctx context.Context, c *cli.Call) error {
			return runBench(ctx, c, bench.ScenarioProduce, f, func(ctx context.Context, b *benchTarget) (*bench.Run, error) {
				return b.Produce(ctx, f.shape)
			})
		}
	},
}

// Consume is the command bench consume.
var Consume = cli.Command{
	Name:    "bench consume",
	Summary: "Measure reading a backlog",
	Help: "# The workload\n" +
		"Each of --clients consumers reads --topic from its start to its current end and checks every record; -n limits " +
		"how many (default: all). Without --topic, a temporary topic is first filled with -n messages.\n" +
		"--expect FILE takes the report of a bench produce and fails if an acknowledged record is missing, for example " +
		"after a broker crash.\n" +
		benchHelp,
	Examples: "millrace bench consume -n 10k --size 100 # fills a temporary topic and reads it",
	Setup: func(fs *flag.FlagSet) cli.RunFunc {
		f := &benchFlags{shape: bench.Shape{Clients: 1, Batch: 100}, reads: true}
		f.register(fs)
		f.registerLoad(fs)
		expect := fs.String("expect", "", "`FILE` from bench produce --json with the records to expect")
		return func(ctx context.Context, c *cli.Call) error {
			var spans []bench.Span
			if f.shape.Topic == "" && !cli.Given(fs, "n") && !cli.Given(fs, "messages") {
				f.messages = 1_000_000
			}
			if *expect != "" {
				var size int
				var err error
				if spans, f.shape.Seed, size, err = bench.ReadSpans(*expect); err != nil {
					return err
				}
				f.size = int64(size)
			}
			return runBench(ctx, c, bench.ScenarioConsume, f, func(ctx context.Context, b *benchTarget) (*bench.Run, error) {
				return b.Consume(ctx, f.shape, spans)
			})
		}
	},
}

// E2E is the command bench e2e.
var E2E = cli.Command{
	Name:    "bench e2e",
	Summary: "Publish and read back, every message checked",
	Help: "# The workload\n" +
		"Publishes -n messages with --clients producers. A separate consumer process then reads them back and checks " +
		"that each is intact, arrives once and is in its producer's order. --simultaneous consumes while publishing.\n" +
		benchHelp,
	Examples: "millrace bench e2e -n 10k --verify # publish, read back and check each message",
	Setup: func(fs *flag.FlagSet) cli.RunFunc {
		f := &benchFlags{shape: bench.Shape{Messages: 1_000_000, Clients: 10, Batch: 100}}
		f.register(fs)
		f.registerLoad(fs)
		simultaneous := fs.Bool("simultaneous", false, "consume while messages are published")
		return func(ctx context.Context, c *cli.Call) error {
			program, err := os.Executable()
			if err != nil {
				return err
			}
			return runBench(ctx, c, bench.ScenarioE2E, f, func(ctx context.Context, b *benchTarget) (*bench.Run, error) {
				return b.E2E(ctx, f.shape, *simultaneous, b.consumer(c, program)...)
			})
		}
	},
}

// Latency is the command bench latency.
var Latency = cli.Command{
	Name:    "bench latency",
	Summary: "Measure the latency from publish to a waiting consumer",
	Help: "# The workload\n" +
		"Publishes single messages at --rate to a waiting consumer. Times count from when each message should have been " +
		"sent, so a stall delays all later ones (no coordinated omission).\n" +
		benchHelp,
	Examples: `millrace bench latency -n 1000 --rate 2000 --durable written # half a second at a steady rate`,
	Setup: func(fs *flag.FlagSet) cli.RunFunc {
		f := &benchFlags{shape: bench.Shape{Messages: 50_000, Clients: 1, Batch: 1, Rate: bench.DefaultLatencyRate}}
		f.register(fs)
		f.registerLoad(fs)
		return func(ctx context.Context, c *cli.Call) error {
			if f.shape.Clients != 1 || f.shape.Batch != 1 || f.shape.Partitions != 1 || f.shape.Lockstep {
				return cli.Usagef("bench latency sends single messages from one client to one partition")
			}
			return runBench(ctx, c, bench.ScenarioLatency, f, func(ctx context.Context, b *benchTarget) (*bench.Run, error) {
				return b.Latency(ctx, f.shape)
			})
		}
	},
}

// Idle is the command bench idle.
var Idle = cli.Command{
	Name:    "bench idle",
	Summary: "Measure what idle connections cost the broker",
	Help: "Opens --clients connections that send only HELLO, and reports the growth of the broker's resident memory per connection. " +
		"The broker must run on this machine.",
	Examples: "millrace bench idle --clients 50 # broker memory per connection",
	Setup: func(fs *flag.FlagSet) cli.RunFunc {
		f := &benchFlags{shape: bench.Shape{Clients: 1000, Batch: 1}, size: 100}
		fs.IntVar(&f.shape.Clients, "clients", f.shape.Clients, "`N` connections")
		f.registerRun(fs)
		return func(ctx context.Context, c *cli.Call) error {
			return runBench(ctx, c, bench.ScenarioIdle, f, func(ctx context.Context, b *benchTarget) (*bench.Run, error) {
				return b.Idle(ctx, f.shape)
			})
		}
	},
}

// Consumer is the consumer process of bench e2e. Its name is one word, so that it is not a subcommand of bench.
var Consumer = cli.Command{
	Name:    "bench-consumer-process",
	Summary: "Consume for bench e2e, by JSON on stdin and stdout",
	Hidden:  true,
	Setup: func(fs *flag.FlagSet) cli.RunFunc {
		// The parent passes every connection setting, so that the environment fills in none.
		fs.VisitAll(func(f *flag.Flag) { f.Usage += "; empty = none" })
		return func(ctx context.Context, c *cli.Call) error {
			login, err := c.Login()
			if err != nil {
				return err
			}
			return bench.ConsumerMain(ctx, c.Stdin, c.Stdout, login...)
		}
	},
}

// PerFrame is the broker that bench ratio compares with.
var PerFrame = cli.Command{
	Name:    "bench-per-frame-broker",
	Args:    "DIR",
	MinArgs: 1, MaxArgs: 1,
	Summary: "Run the broker of bench ratio until stdin ends",
	Hidden:  true,
	Offline: true,
	Setup: func(*flag.FlagSet) cli.RunFunc {
		return func(_ context.Context, c *cli.Call) error { return bench.PerFrameMain(c.Args[0], c.Stdin, c.Stdout) }
	},
}
