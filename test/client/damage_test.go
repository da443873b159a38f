package client_test

import (
	"fmt"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/test/testenv/clienttest"
)

// miscounted damages the number of records of a frame: bit 0 is that of 1.
func miscounted(f protocol.Frame, bit int) protocol.Frame {
	f[28-bit/8] ^= 1 << (bit % 8)
	return f
}

// TestReadLosesNoRecordAfterADamagedCount has a frame say that it holds 3 or 262,145 records: those behind it are there all
// the same, however the bytes arrive, and so is what is published when it was the last one.
func TestReadLosesNoRecordAfterADamagedCount(t *testing.T) {
	for _, bit := range []int{1, 18} {
		for _, slow := range []bool{false, true} {
			runSubtest(t, fmt.Sprintf("bit %d, slow %v", bit, slow), func(t *testing.T) {
				s := listenScript(t)
				conn, r := read(t, s, client.SkipCorrupt())
				bad := miscounted(clienttest.Stored(0, "bad"), bit)
				deliver := func(slow bool, frames ...protocol.Frame) {
					m := conn.Subscribe(protocol.SubscribeReply{Stop: protocol.NoStop})
					run := clienttest.DeliverRun(m.Subscription, 0, uint64(len(frames)), frames...)
					if slow {
						conn.WriteSlow(run)
					} else {
						conn.Write(run)
					}
				}
				again := func() {
					conn = s.Greet()
					conn.Open(1)
				}
				told := func(from, to uint64) {
					r.expect(t, "error")
					var damage *client.CorruptError
					require.ErrorAs(t, <-r.errs, &damage)
					require.Equal(t, [2]uint64{from, to}, [2]uint64{damage.From, damage.To})
					require.ErrorIs(t, damage, protocol.BadChecksum)
				}
				deliver(false, bad, clienttest.Stored(1, "good"), clienttest.Stored(2, "better"))
				again() // it may have been altered on the way
				deliver(slow, bad, clienttest.Stored(1, "good"), clienttest.Stored(2, "better"))
				told(0, 1)
				r.expect(t, "0@1=good", "0@2=better")

				conn.Drop()
				again()
				last := miscounted(clienttest.Stored(3, "bad"), bit)
				deliver(slow, last)
				again()
				deliver(slow, last)
				told(3, 4)
				again()
				deliver(slow, last, clienttest.Stored(4, "good")) // a broker finds it by its count
				r.expect(t, "0@4=good")
			})
		}
	}
}

func TestGroupLosesNoRecordAfterADamagedCount(t *testing.T) {
	for _, slow := range []bool{false, true} {
		runSubtest(t, fmt.Sprint("slow ", slow), func(t *testing.T) {
			conn, m := enter(t, listenScript(t))
			conn.tell(assigned(start(0, 1, 0)))
			run := func() {
				b := clienttest.DeliverRun(conn.subs["t/0"], 0, 3, miscounted(clienttest.Stored(0, "bad"), 1), clienttest.Stored(1, "a", "b"))
				if slow {
					conn.WriteSlow(b)
				} else {
					conn.Write(b)
				}
			}
			conn.until("subscribe t/0:1 0")
			run()
			conn.until("subscribe t/0:1 0")
			run()
			var damage *client.CorruptError
			require.ErrorAs(t, m.fails(), &damage)
			require.Equal(t, [2]uint64{0, 1}, [2]uint64{damage.From, damage.To})
			require.ErrorIs(t, damage, protocol.BadChecksum)
			conn.until("subscribe t/0:1 1")
			run() // a broker finds it by its count
			_, text := m.next()
			require.Equal(t, "t/0:1 [1,3)", text)
			m.done()
			conn.until("commit t/0:1@3")
		})
	}
}
