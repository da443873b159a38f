//go:build clients

package oracle

import (
	"flag"
	"fmt"
	"log"
	"os"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kgo"
)

const franzID = "franz-go"

var (
	copierSeeds = flag.String("copier-seeds", "", "for TestFranzCopier: the addresses of the gateways")
	copierCA    = flag.String("copier-ca", "", "for TestFranzCopier: their certificate")
)

// TestFranzCopier is testdata/Copier.java with franz-go. proveClients runs it as a process, to kill and freeze it.
func TestFranzCopier(t *testing.T) {
	if *copierSeeds == "" {
		t.Skip("a program of make kafka-transaction-proof")
	}
	login := (&cluster{ca: *copierCA}).login(t, "admin", adminPassword).login
	session, err := kgo.NewGroupTransactSession(slices.Concat(login, impatient(strings.Split(*copierSeeds, ",")), []kgo.Opt{
		kgo.TransactionalID(franzID), kgo.TransactionTimeout(transactionTimeout), kgo.RecordPartitioner(kgo.ManualPartitioner()),
		kgo.ConsumerGroup(proofGroup), kgo.ConsumeTopics(inputTopic), kgo.FetchIsolationLevel(kgo.ReadCommitted()),
		kgo.Balancers(kgo.RangeBalancer()), kgo.SessionTimeout(sessionTimeout), kgo.HeartbeatInterval(2 * time.Second),
		kgo.RebalanceTimeout(rebalanceTimeout), kgo.FetchMaxWait(500 * time.Millisecond),
		logTo(os.Stderr, kgo.LogLevelWarn),
	})...)
	require.NoError(t, err)
	ctx := t.Context()
	for n := 1; ; n++ {
		var copies []*kgo.Record
		session.PollFetches(ctx).EachRecord(func(r *kgo.Record) {
			copies = append(copies, &kgo.Record{Topic: outputTopic, Partition: r.Partition, Key: r.Key, Value: r.Value})
		})
		if len(copies) == 0 {
			continue
		}
		if err := session.Begin(); err != nil {
			log.Fatal(err)
		}
		stored := session.ProduceSync(ctx, copies...).FirstErr() == nil
		time.Sleep(300 * time.Millisecond)
		committed, err := session.End(ctx, kgo.TransactionEndTry(stored && n%7 != 0))
		if err != nil {
			log.Fatal(err)
		}
		if committed {
			fmt.Println("committed")
		}
	}
}
