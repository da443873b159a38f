package server_test

import (
	"crypto/tls"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/broker/brokertest"
	"github.com/millrace-mq/millrace/broker/server"
	"github.com/millrace-mq/millrace/protocol"
)

// BenchmarkCatchUp serves what is stored to one reader, which looks at headers alone: by sendfile, and encrypted. Both ends are in this
// process, so that the CPU time includes the reader's decryption.
func BenchmarkCatchUp(b *testing.B) {
	for _, encrypted := range []bool{false, true} {
		b.Run(map[bool]string{false: "sendfile", true: "tls"}[encrypted], func(b *testing.B) {
			a := newAuthority(b, "ca")
			option, _ := withTLS(b, a, "")
			broker := brokertest.Start(b, brokertest.Options{Server: func(o *server.Options) {
				if encrypted {
					option(o)
				}
			}})
			p := &peer{}
			if encrypted {
				p = dialTLS(b, broker.Addr(), &tls.Config{RootCAs: a.pool})
			} else {
				p = dial(b, broker.Addr())
			}
			require.NoError(b, p.nc.SetDeadline(noDeadline))
			p.must(p.call(protocol.OpHello, 0, 0, "", &protocol.Hello{MinVersion: 1, MaxVersion: 1}))
			o := p.open("t", 0)
			const runs, size = 64, 1 << 20
			for i := range runs {
				p.write(run(protocol.LevelWritten, o.Handle, uint64(i), batch(string(make([]byte, size-200)))))
				_, refused := p.ack(o.Handle)
				require.Nil(b, refused)
			}
			stored := int64(0)
			for _, part := range broker.Broker.Topics()[0].Partitions() {
				stored += int64(part.PartLog().Info().Bytes)
			}
			before := stat(broker, "cpu_nanos")
			b.SetBytes(stored)
			sub := uint32(0)
			for b.Loop() {
				sub++
				p.subscribe(o.Handle, sub, protocol.Subscribe{From: protocol.Start, HasTo: true, To: protocol.End, Credit: 1 << 40})
				for done := false; !done; {
					f, err := p.r.Next()
					require.NoError(b, err)
					if h := protocol.HeaderOf(f); h.Magic() == protocol.MagicDeliver {
						done = h.DeliverFlags()&protocol.DeliverDone != 0
						for left := int(h.RunBytes()); left > 0; left -= len(f) {
							f, err = p.r.Next()
							require.NoError(b, err)
						}
					}
				}
			}
			b.ReportMetric(float64(stat(broker, "cpu_nanos")-before)/float64(b.N)/float64(stored)*float64(1<<30)/1e6, "cpu-ms/GiB")
		})
	}
}
