// Command peers runs the same workloads on millrace and on comparable brokers, in one session, and reports their
// results and costs.
//
//	peers run -out FILE [-rows LIST] [-items LIST] [-peers LIST] [-growths LIST] [-turns N] [-against PATH] [-repeat N] [-scale F] [-link D] [-node-link D] [-fsync-delay D] [-beside COMMAND]
//	peers cluster [-rows LIST] [-peers LIST] [-trials N] [-duration D] [-link D] [-dir DIR]
//	peers kafka [-rows LIST] [-out FILE] [-turns N] [-turn D] [-budget D] [-print] [-against DIR]
//	peers docs
//	peers scale [-dir DIR] [-scale F] TABLE
//	peers report [-docs FILE] [-html FILE] FILE...
//	peers insert FILE BLOCK COMMAND...
//
// The rows measure millrace with default options. `peers run -rows` takes the names of rows or of tables: headline (one
// node), cluster, scenarios, idle-workers, http and sqs. Runs of single rows add up in one receipt. Both sides of a
// row keep running and are loaded in turn for half a second. Its ratio is the median of the ratios within a turn.
//
// `peers cluster` measures the publish gap of a failover on three nodes of millrace and of NATS JetStream, and the cost
// of idle partitions. `peers scale` measures large backlogs, many partitions and waiting clients on millrace alone.
// `peers insert` copies the table that a command prints into a document. `peers kafka` compares the broker and the
// gateway with Apache Kafka. `peers docs` rewrites the tables of the README and the manual from bench/receipts.
//
// Each broker is a separate process on loopback, with fresh data for each run. This program is the client, on the
// same CPUs, and uses each broker's official Go library where there is one. Outside the rows, repeats are the
// outermost loop, so that other load on the machine affects all brokers alike. Brokers that are not installed are
// skipped with a note. `go build -o DIR tool` builds nats-server and nsqd; most distributions package redis-server,
// beanstalkd and rabbitmq-server.
package main

import (
	"errors"
	"flag"
	"fmt"
	"io"
	"net/http"
	"os"
	"strconv"

	"github.com/millrace-mq/millrace/bench/peers/null"
	"github.com/millrace-mq/millrace/bench/peers/peer"
)

func main() {
	if err := command(os.Args[1:], os.Stdout); err != nil && !errors.Is(err, flag.ErrHelp) {
		fmt.Fprintln(os.Stderr, "peers:", err)
		os.Exit(1)
	}
}

var errUsage = errors.New("usage: peers run [flags] | peers cluster [flags] | peers kafka [flags] | peers docs | peers scale [flags] TABLE | peers report [flags] RECEIPT... | peers insert FILE BLOCK COMMAND...; see peers run -h and peers report -h")

func command(args []string, out io.Writer) error {
	if len(args) == 0 {
		return errUsage
	}
	switch verb, args := args[0], args[1:]; {
	case verb == "run":
		return runAll(args, out)
	case verb == "cluster":
		return runCluster(args, out)
	case verb == "kafka":
		return runKafka(args, out)
	case verb == "docs" && len(args) == 0:
		return writeDocs(".")
	case verb == "scale":
		return runScale(args, out)
	case verb == "-h", verb == "--help", verb == "help":
		_, err := fmt.Fprintln(out, errUsage)
		return err
	case verb == "report":
		return reportAll(args, out)
	case verb == "insert" && len(args) >= 3:
		return insert(args[0], args[1], args[2:], out)
	case verb == peer.EmptyArg && len(args) == 1:
		return http.ListenAndServe(args[0], http.HandlerFunc(func(http.ResponseWriter, *http.Request) {}))
	case verb == peer.NullKafkaArg && len(args) == 2:
		if partitions, err := strconv.Atoi(args[1]); err == nil {
			return null.ServeKafka(args[0], partitions)
		}
	case verb == peer.NullArg && len(args) == 3:
		return null.Serve(args[0], args[1], null.Mode(args[2]))
	}
	return errUsage
}

// flags makes a set of flags that returns its errors.
func flags(name string) *flag.FlagSet { return flag.NewFlagSet("peers "+name, flag.ContinueOnError) }
