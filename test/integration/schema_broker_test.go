package integration

import (
	"fmt"
	"math/rand/v2"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/broker/brokertest"
	"github.com/millrace-mq/millrace/broker/cluster/meta"
	"github.com/millrace-mq/millrace/broker/partition"
	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/client/raw"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/schemawire"
	"github.com/millrace-mq/millrace/storage"
	"github.com/millrace-mq/millrace/test/testenv"
	"github.com/millrace-mq/millrace/test/testenv/clustertest"
	"github.com/millrace-mq/millrace/test/testenv/system"
)

const integers = `{"type":"integer"}`

func createWithSchema(t *testing.T, c *client.Client, options ...client.TopicOption) {
	settings, err := client.TopicSettings(options...)
	require.NoError(t, err)
	_, err = c.CreateTopic(t.Context(), "t", settings, false)
	require.NoError(t, err)
}

func set(t *testing.T, c *client.Client, document string, mode client.SchemaMode) {
	t.Helper()
	_, _, err := c.SetSchema(t.Context(), "t", []byte(document), mode)
	require.NoError(t, err)
}

func schemaProducer(t *testing.T, c *client.Client, options ...client.ProducerOption) *client.Producer {
	p, err := c.NewProducer(options...)
	require.NoError(t, err)
	return p
}

func schemaMessage(value string) client.Message {
	return client.Message{Topic: "t", Value: []byte(value)}
}

func sendChecked(t *testing.T, p *client.Producer, m client.Message) error {
	_, err := p.Send(t.Context(), m)
	return err
}

func values(t *testing.T, c *client.Client, topic string) (list []string) {
	for r, err := range c.Read(t.Context(), topic, client.From(protocol.Start), client.Until(protocol.End), client.IncludeQueueOnly()) {
		require.NoError(t, err)
		list = append(list, string(r.Value))
	}
	return list
}

func TestSchemaFailsOnlyBadMessagesAndKeepsTheOrder(t *testing.T) {
	for name, test := range map[string]struct {
		options               []client.ProducerOption
		ids, delayed, cut, gz bool
	}{
		"default": {}, "compressed": {gz: true}, "IDs": {ids: true}, "delayed": {delayed: true},
		"small batches":            {options: []client.ProducerOption{client.BatchBytes(1 << 10)}},
		"named":                    {options: []client.ProducerOption{client.ProducerName("p")}},
		"unnumbered":               {options: []client.ProducerOption{client.Unnumbered(), client.MaxInFlight(1)}},
		"lost connections":         {options: []client.ProducerOption{client.BatchBytes(1 << 10)}, cut: true},
		"lost connections and IDs": {ids: true, cut: true},
	} {
		for seed, bad := range []float64{0.01, 0.5, 0.97} {
			t.Run(fmt.Sprint(name, " ", bad), func(t *testing.T) {
				testenv.Run(t, func(t *testing.T) {
					b, rng := testenv.Start(t), rand.New(rand.NewPCG(uint64(seed), 1))
					c := b.Client()
					createWithSchema(t, c, client.TopicPartitions(1), client.TopicCompress(test.gz))
					set(t, c, integers, client.SchemaEnforce)
					p, due := schemaProducer(t, c, append(test.options, client.DeliveryTimeout(time.Hour))...), time.Now().Add(time.Minute)
					var want []string
					results, valid := make([]error, 600), make([]bool, 600)
					for i := range results {
						m := schemaMessage(fmt.Sprintf("%200d", i))
						if valid[i] = rng.Float64() >= bad; valid[i] {
							want = append(want, string(m.Value))
						} else {
							m.Value = append(m.Value, []string{".5", "x"}[rng.IntN(2)]...)
						}
						if test.ids {
							m.ID = fmt.Sprint(i)
						}
						if test.delayed {
							m.DeliverAt = due
						}
						results[i] = protocol.Internal
						require.NoError(t, p.Async(m, func(_ client.Ack, err error) {
							results[i] = err
							if test.cut && i%37 == 0 {
								b.DropAnswersAfter(i % 400)
							}
						}))
					}
					require.NoError(t, p.Close(t.Context()))
					for i, err := range results {
						_, _, refused := client.SchemaViolation(err)
						require.True(t, valid[i] && err == nil || !valid[i] && refused, "message %d: %v", i, err)
					}
					b.Restart(true)
					testenv.Sleep(2 * time.Minute)
					require.Equal(t, want, values(t, b.Client(), "t"))
				})
			})
		}
	}
}

func TestSchemaRefusesBatchesTransactionsAndSchedulesWhole(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		ctx, c := t.Context(), testenv.Start(t).Client()
		createWithSchema(t, c, client.TopicPartitions(1))
		set(t, c, `{"items":{"minimum":0}}`, client.SchemaEnforce)
		p := schemaProducer(t, c)
		var batch client.Batch
		require.NoError(t, batch.Add(nil, []byte("[1]")))
		require.NoError(t, batch.Add(nil, []byte("[1,-1]")))
		_, err := p.SendBatch(ctx, "t", 0, &batch)
		require.ErrorContains(t, err, "record 1 of the batch")
		path, rule, _ := client.SchemaViolation(err)
		require.Equal(t, "$[1] minimum", path+" "+rule)

		err = p.SendAtomic(ctx, client.Message{Topic: "other", Value: []byte("x")}, schemaMessage("[]"), schemaMessage("[-1]"))
		require.ErrorIs(t, err, protocol.SchemaViolation)
		require.ErrorContains(t, err, "messages[2]")
		_, err = c.PutCron(ctx, client.Cron{Topic: "t", Name: "n", Every: time.Second, Value: []byte{}})
		require.ErrorIs(t, err, protocol.SchemaViolation)
		testenv.Sleep(time.Minute)
		require.Empty(t, append(values(t, c, "t"), values(t, c, "other")...))
		require.NoError(t, sendChecked(t, p, client.Message{Topic: "t", Key: []byte("tombstone")}))
	})
}

func TestSchemaRefusesNothingThatWasAccepted(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		ctx, b := t.Context(), testenv.Start(t)
		c, other := b.Client(), b.Client()
		createWithSchema(t, c, client.TopicPartitions(1))
		p := schemaProducer(t, c)
		withID, delayed := schemaMessage("id"), schemaMessage("delayed")
		withID.ID, delayed.Delay = "1", time.Minute
		require.NoError(t, sendChecked(t, p, withID))
		require.NoError(t, sendChecked(t, p, delayed))
		cron := client.Cron{Topic: "t", Name: "n", Every: 2 * time.Minute, Value: []byte("cron")}
		_, err := c.PutCron(ctx, cron)
		require.NoError(t, err)

		// The acknowledgement is lost, and the schema is set before the producer can send the run again.
		b.DropAnswersAfter(0)
		acked := make(chan client.Ack, 1)
		require.NoError(t, p.Async(schemaMessage("repeated"), func(a client.Ack, _ error) { acked <- a }))
		testenv.Sleep(0)
		b.Fail("PRODUCE", 3, protocol.Throttled)
		set(t, other, integers, client.SchemaEnforce)
		require.True(t, (<-acked).Duplicate)

		require.NoError(t, sendChecked(t, p, withID))
		_, err = c.PutCron(ctx, cron)
		require.NoError(t, err)
		testenv.Sleep(3 * time.Minute)
		require.Equal(t, []string{"id", "repeated", "delayed"}, values(t, c, "t"), "the occurrences of a schedule are new messages")
		check, err := raw.Of(c).CheckSchema(ctx, "t", []byte(integers), 2)
		require.NoError(t, err)
		require.EqualValues(t, 3, check.Failed)
		require.Equal(t, "n", check.Failures[2].Cron)
	})
}

func TestSchemaPassesDeadLettersAndARefusedRedriveKeepsThem(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		ctx, c := t.Context(), testenv.Start(t).Client()
		createWithSchema(t, c, client.TopicPartitions(1))
		_, err := c.CreateTopic(ctx, "t.dlq", nil, false)
		require.NoError(t, err)
		_, _, err = c.SetSchema(ctx, "t.dlq", []byte("false"), client.SchemaEnforce)
		require.NoError(t, err)
		for _, value := range []string{"x", "1"} {
			require.NoError(t, sendChecked(t, schemaProducer(t, c), schemaMessage(value)))
		}
		q, err := c.Queue("t", "q", client.BeginAt(protocol.Start))
		require.NoError(t, err)
		for d, err := range q.Deliveries(ctx) {
			require.NoError(t, err)
			require.NoError(t, d.Dead(ctx, "test"))
			if d.Offset == 1 {
				break
			}
		}
		testenv.Sleep(time.Minute)
		require.Equal(t, []string{"x", "1"}, values(t, c, "t.dlq"))
		set(t, c, integers, client.SchemaEnforce)
		stats, err := c.Redrive(ctx, "t.dlq", client.RedriveOptions{})
		require.ErrorIs(t, err, protocol.SchemaViolation)
		require.Equal(t, [2]uint64{1, 1}, [2]uint64{stats.Redriven, stats.Failed})
		require.NoError(t, c.DeleteSchema(ctx, "t"))
		_, err = c.Redrive(ctx, "t.dlq", client.RedriveOptions{})
		require.NoError(t, err)
		require.Equal(t, []string{"x", "1", "1", "x"}, values(t, c, "t"))
	})
}

// versionsAndModes is the same on a standalone broker and in a cluster.
func versionsAndModes(t *testing.T, connect func(...client.Option) *client.Client, restart func()) {
	ctx, c := t.Context(), connect()
	createWithSchema(t, c, client.TopicDurability(protocol.LevelNone), client.TopicPartitions(3))
	_, _, err := c.SetSchema(ctx, "t", []byte(integers), client.SchemaEnforce)
	require.ErrorContains(t, err, "durability of at least written")
	set(t, c, integers, client.SchemaWarn)
	for n := range uint32(3) {
		require.NoError(t, sendChecked(t, schemaProducer(t, c), client.Message{Topic: "t", Partition: client.Partition(n), Value: []byte("x")}))
	}
	s, err := c.DescribeSchema(ctx, "t", 0)
	require.NoError(t, err)
	require.EqualValues(t, 3, s.Violations)

	floor := func(l protocol.Level) error {
		_, err := c.AlterTopic(ctx, "t", protocol.TopicSettings{{ID: protocol.SettingDurability, Value: uint64(l)}})
		return err
	}
	require.NoError(t, floor(protocol.LevelDurable))
	const short = len(`{"const":10,"title":""}`)
	for n := 10; n < 21; n++ {
		set(t, c, fmt.Sprintf(`{"const": %d, "title": "%s"}`, n, strings.Repeat("x", (schemawire.MaxBytes-short)*(n/20))), client.SchemaEnforce)
	}
	require.ErrorIs(t, floor(protocol.LevelNone), protocol.BadRequest)
	restart()
	c = connect()
	s, err = c.DescribeSchema(ctx, "t", 0)
	require.NoError(t, err)
	require.Equal(t, [3]int{3, 12, schemawire.MaxBytes}, [3]int{int(s.Oldest), int(s.Version), len(s.Document)})
	_, err = c.DescribeSchema(ctx, "t", 2)
	require.ErrorIs(t, err, protocol.UnknownSchema)
	p := schemaProducer(t, c)
	for n := range uint32(3) {
		require.ErrorIs(t, sendChecked(t, p, client.Message{Topic: "t", Partition: client.Partition(n), Value: []byte("19")}), protocol.SchemaViolation)
	}
	require.NoError(t, sendChecked(t, p, schemaMessage("20")))
	for s, err := range c.Schemas(ctx, "") {
		require.NoError(t, err)
		require.NoError(t, c.DeleteSchema(ctx, s.Topic))
	}
	require.NoError(t, sendChecked(t, p, schemaMessage("19")))
	require.ErrorIs(t, c.DeleteSchema(ctx, "t"), protocol.UnknownSchema)
}

func TestSchemaVersionsSurviveRestart(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		b := testenv.Start(t)
		versionsAndModes(t, b.Client, func() { b.Restart(false) })
	})
}

func TestSchemaVersionsSurviveFailover(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		c := clustertest.Start(t)
		versionsAndModes(t, c.Client, func() {
			c.Leader("t", 0).Kill()
			c.Settle()
		})
	})
}

func TestSchemaIsInMetadataSnapshots(t *testing.T) {
	s := meta.New(meta.Genesis{Nodes: []meta.Node{{ID: 1}}, Topics: []*meta.Topic{{Name: "t", ID: 1, Schemas: schemawire.History{{Number: 3, Warn: true, Document: `{"const":"<"}`}}}}})
	restored, err := meta.FromSnapshot(s.Snapshot())
	require.NoError(t, err)
	require.Equal(t, s.Topic("t").Schemas, restored.Topic("t").Schemas)
}

func TestSchemaRefusalDoesNotHoldBackTheNextMessage(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		c := testenv.Start(t).Client()
		createWithSchema(t, c, client.TopicPartitions(1))
		set(t, c, integers, client.SchemaEnforce)
		p := schemaProducer(t, c, client.DeliveryTimeout(time.Second))
		require.ErrorIs(t, sendChecked(t, p, client.Message{Topic: "t", ID: "a", Value: []byte("x")}), protocol.SchemaViolation)
		require.NoError(t, sendChecked(t, p, client.Message{Topic: "t", ID: "b", Value: []byte("1")}))
	})
}

func TestSchemaDocumentMayBeAnyTextFile(t *testing.T) {
	for _, document := range []string{"\ufeff{\r\n}", "\xff\xfe{\x00}\x00"} {
		compact, _, err := schemawire.Compile([]byte(document))
		require.NoError(t, err)
		require.Equal(t, "{}", compact)
	}
}

// The broker stores a message, its acknowledgement is lost, and the schema is set. The producer then sends that message,
// which now violates the schema, and new ones. With IDs they share a run.
func TestSchemaRefusesOnlyTheNewPartOfAPartlyStoredRun(t *testing.T) {
	for _, ids := range []bool{false, true} {
		t.Run(fmt.Sprint("IDs ", ids), func(t *testing.T) {
			testenv.Run(t, func(t *testing.T) {
				b := testenv.Start(t)
				c := b.Client()
				createWithSchema(t, c, client.TopicPartitions(1))
				p, results := schemaProducer(t, c), map[string]chan error{}
				async := func(values ...string) {
					for _, value := range values {
						m, result := schemaMessage(value), make(chan error, 1)
						results[value] = result
						if ids {
							m.ID = value
						}
						require.NoError(t, p.Async(m, func(_ client.Ack, err error) { result <- err }))
					}
					testenv.Sleep(0)
				}
				async("0")
				b.DropAnswersAfter(0)
				async("stored")
				_, err := b.Broker.PutSchema(t.Context(), "t", &schemawire.Put{Document: integers})
				require.NoError(t, err)
				require.Empty(t, results["stored"])
				async("1", "new", "2")
				for value, result := range results {
					err := <-result
					if value == "new" {
						require.ErrorIs(t, err, protocol.SchemaViolation)
						require.NotErrorIs(t, err, protocol.UnknownOutcome)
					} else {
						require.NoError(t, err, value)
					}
				}
				require.Equal(t, []string{"0", "stored", "1", "2"}, values(t, c, "t"))
				s, err := c.DescribeSchema(t.Context(), "t", 0)
				require.NoError(t, err)
				require.EqualValues(t, 1, s.Violations)
			})
		})
	}
}

func TestSchemaRefusesBatchesWithAnApplicationsCodec(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		b := testenv.Start(t)
		c := b.Client()
		createWithSchema(t, c, client.TopicPartitions(1))
		topic, err := b.Broker.Topic("t")
		require.NoError(t, err)
		publish := func() partition.Receipt {
			batch := protocol.Batch{Prelude: protocol.Prelude{Codec: 3}}
			require.NoError(t, batch.Add(nil, []byte("1"), nil))
			run, err := protocol.CheckRun(batch.Seal(), protocol.DefaultMessageBytes)
			require.NoError(t, err)
			return topic.Partitions()[0].AppendOnce([]storage.Entry{{Run: run}}, true, nil)[0]
		}
		set(t, c, integers, client.SchemaWarn)
		require.NoError(t, publish().Err)
		set(t, c, integers, client.SchemaEnforce)
		_, rule, _ := client.SchemaViolation(publish().Err)
		require.Equal(t, "codec", rule)

		testenv.Sleep(time.Second)
		check, err := raw.Of(c).CheckSchema(t.Context(), "t", []byte(integers), 10)
		require.NoError(t, err)
		require.Equal(t, [2]uint64{1, 1}, [2]uint64{check.Checked, check.Failed})
		require.Equal(t, "codec", check.Failures[0].Rule)
	})
}

func TestSchemaCheckReadsCompressedBatches(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		c := testenv.Start(t).Client()
		createWithSchema(t, c, client.TopicPartitions(1), client.TopicCompress(true))
		require.NoError(t, sendChecked(t, schemaProducer(t, c), schemaMessage(fmt.Sprintf("%5000d", 1))))
		check, err := raw.Of(c).CheckSchema(t.Context(), "t", []byte(integers), 10)
		require.NoError(t, err)
		require.Equal(t, raw.SchemaCheck{Checked: 1}, check)
	})
}

func TestSchemaCheckDoesNotWaitForAnOpenTransaction(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		c := testenv.Start(t).Client()
		createWithSchema(t, c, client.TopicPartitions(1))
		require.NoError(t, sendChecked(t, schemaProducer(t, c), schemaMessage("1")))
		p, err := c.NewTransactionalProducer(t.Context(), "editor")
		require.NoError(t, err)
		defer p.Close(t.Context())
		tx, err := p.Begin(t.Context())
		require.NoError(t, err)
		_, err = tx.Send(t.Context(), schemaMessage("2"))
		require.NoError(t, err)

		check, err := raw.Of(c).CheckSchema(t.Context(), "t", []byte(integers), 10)
		require.NoError(t, err)
		require.Equal(t, raw.SchemaCheck{Checked: 1, Incomplete: 1}, check)
		require.NoError(t, tx.Commit(t.Context()), "it has not timed out meanwhile")
	})
}

// Guarantee: this limit holds, and does not block the work that frees it.
func TestSchemaBytesOfAClusterAreLimited(t *testing.T) {
	s := meta.New(meta.Genesis{Nodes: []meta.Node{{ID: 1}}, Topics: []*meta.Topic{{Name: "t", ID: 1},
		{Name: "large", ID: 2, Schemas: schemawire.History{{Number: 1, Document: strings.Repeat(" ", 16<<20-len("true"))}}}}})
	apply := func(topic uint64, v *schemawire.Version) error {
		_, err := s.Apply(&meta.Command{SetSchema: &meta.SetSchema{Topic: topic, Version: v}})
		return err
	}
	require.NoError(t, apply(1, &schemawire.Version{Document: "true"}))
	require.ErrorIs(t, apply(1, &schemawire.Version{Document: "{}"}), protocol.Quota)
	require.Len(t, s.Topic("t").Schemas, 1)
	require.NoError(t, apply(2, nil))
	require.NoError(t, apply(1, &schemawire.Version{Document: "{}"}))
}

func TestSchemaWarningLogsNoKeyOfAMap(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		var log system.Output
		c := testenv.Start(t, brokertest.Options{Log: &log}).Client()
		createWithSchema(t, c)
		set(t, c, `{"properties":{"users":{"additionalProperties":false}}}`, client.SchemaWarn)
		require.NoError(t, sendChecked(t, schemaProducer(t, c), schemaMessage(`{"users":{"a@example.com":1}}`)))
		require.Contains(t, log.String(), "$.users.*")
		require.NotContains(t, log.String(), "example.com")
	})
}

// countingBudget records what validation takes.
type countingBudget struct{ used, takes atomic.Int64 }

func (*countingBudget) Limit() int64 { return 1 << 30 }
func (*countingBudget) Wake()        {}

func (b *countingBudget) Charge(bytes int64) {
	if b.used.Add(bytes) > 0 {
		b.takes.Add(1)
	}
}

func TestSchemaChargesALargeValueOnceEvenIfItIsRefused(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		b, memory := testenv.Start(t), new(countingBudget)
		b.Broker.Runtime().Validation.SetBudget(memory)
		c := b.Client()
		createWithSchema(t, c)
		set(t, c, integers, client.SchemaEnforce)
		p, digits := schemaProducer(t, c), strings.Repeat("1", 20_000)
		require.NoError(t, sendChecked(t, p, schemaMessage("1")))
		require.NoError(t, sendChecked(t, p, schemaMessage(digits)))
		require.ErrorIs(t, sendChecked(t, p, schemaMessage(digits+".5")), protocol.SchemaViolation)
		require.EqualValues(t, 2, memory.takes.Load())
		require.Zero(t, memory.used.Load())
	})
}
