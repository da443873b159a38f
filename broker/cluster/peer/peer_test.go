package peer

import (
	"bytes"
	"context"
	"crypto/ed25519"
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"io"
	"log/slog"
	"net"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/broker/cluster/meta"
	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/storage/vfs"
	"github.com/millrace-mq/millrace/test/testenv"
	"github.com/millrace-mq/millrace/test/testenv/memnet"
	"github.com/millrace-mq/millrace/test/testenv/system"
)

const (
	opEcho Op = 0xD0
	opHang Op = 0xD1
	opNote Op = 0xD2
)

// pair is nodes 1 and 2 of cluster 7.
type pair struct {
	fabric  memnet.Fabric
	a, b    *Net
	members []meta.Node
	notes   chan string // that b received
}

func secrets(first, second string) func() Secrets {
	return func() Secrets { return Secrets{[]byte(first), []byte(second)} }
}

// join returns the first reply to Join.
func join(t *testing.T, o Options, addrs ...string) ([]byte, error) {
	for reply := range Join(t.Context(), o, addrs, nil) {
		return reply.Body, reply.Err
	}
	panic("no reply")
}

func startPair(t *testing.T, edit func(a, b *Options, members []meta.Node)) *pair {
	p := &pair{notes: make(chan string, 1000)}
	var options [2]Options
	var listeners [2]net.Listener
	for i := range options {
		l, err := p.fabric.Listen(i, "127.0.0.1:0")
		require.NoError(t, err)
		listeners[i] = l
		options[i] = Options{Cluster: 7, Self: meta.NodeID(i + 1), Addr: l.Addr().String(), Secrets: secrets("secret", ""),
			Dial: func(ctx context.Context, addr string) (net.Conn, error) { return p.fabric.Dial(ctx, i, addr) }}
		p.members = append(p.members, meta.Node{ID: options[i].Self, Peer: options[i].Addr})
	}
	if edit != nil {
		edit(&options[0], &options[1], p.members)
	}
	p.a, p.b = New(options[0]), New(options[1])
	p.b.Handle(opEcho, func(_ context.Context, _ meta.NodeID, request []byte) ([]byte, error) {
		if len(request) == 0 {
			return nil, &protocol.Error{Code: protocol.Quota, Detail: "empty", Limit: 3}
		}
		return request, nil
	})
	p.b.Handle(opHang, func(ctx context.Context, _ meta.NodeID, _ []byte) ([]byte, error) {
		<-ctx.Done()
		return nil, ctx.Err()
	})
	p.b.Receive(opNote, func(_ meta.NodeID, head, body []byte) { p.notes <- string(head) + ":" + string(body) })
	p.b.OnStream(func(_ meta.NodeID, nc net.Conn) {
		io.Copy(nc, nc)
		nc.Close()
	})
	p.b.OnJoin(func(_ context.Context, from meta.NodeID, _ []byte) ([]byte, error) { return []byte(from.String()), nil })
	for i, n := range []*Net{p.a, p.b} {
		n.SetMembers(p.members)
		n.Start(listeners[i])
		t.Cleanup(n.Close)
	}
	testenv.Sleep(time.Second)
	return p
}

func TestCallsCarryRepliesAndErrors(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		p := startPair(t, nil)
		for _, size := range []int{1, inlineBelow, keptBuffer + 1} {
			request := bytes.Repeat([]byte{byte(size)}, size)
			reply, err := p.a.Call(t.Context(), 2, opEcho, request)
			require.NoError(t, err)
			require.True(t, bytes.Equal(request, reply))
		}
		_, err := p.a.Call(t.Context(), 2, opEcho, nil)
		require.Equal(t, &protocol.Error{Code: protocol.Quota, Detail: "empty", Limit: 3}, err)
		_, err = p.a.Call(t.Context(), 2, 0xDF, nil)
		require.ErrorIs(t, err, protocol.Unsupported)
		_, err = p.a.Call(t.Context(), 3, opEcho, nil)
		require.ErrorIs(t, err, ErrUnreachable)
	})
}

// A partition with one replica has its leader, and relays transactions, before the node has added all handlers.
func TestNodeCannotCallItselfBeforeStart(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		n := New(Options{Cluster: 7, Self: 1})
		defer n.Close()
		_, err := n.Call(t.Context(), 1, opEcho, nil)
		require.ErrorIs(t, err, ErrUnreachable)
		n.Handle(opEcho, func(_ context.Context, _ meta.NodeID, request []byte) ([]byte, error) { return request, nil })
		l, err := memnet.Listen("127.0.0.1:0")
		require.NoError(t, err)
		n.Start(l)
		reply, err := n.Call(t.Context(), 1, opEcho, []byte("self"))
		require.NoError(t, err)
		require.Equal(t, "self", string(reply))
	})
}

func TestLinkThatWorksInOneDirectionIsDownUntilHealed(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		p := startPair(t, nil)
		p.fabric.Cut(1, 0)
		_, err := p.a.Call(t.Context(), 2, opHang, nil)
		require.ErrorIs(t, err, ErrLost)
		testenv.Sleep(time.Second)
		require.False(t, p.a.Up(2))
		require.False(t, p.b.Up(1))
		require.ErrorContains(t, p.a.Why(2), "no answer for 400ms")
		released := false
		require.False(t, p.a.Send(2, Data, opNote, Message{Done: func() { released = true }}))
		require.True(t, released)

		p.fabric.Heal()
		testenv.Sleep(time.Second)
		require.True(t, p.a.Up(2) && p.b.Up(1))
	})
}

func TestClosedNodeIsDownWithoutWaitingForTheTimeout(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		p := startPair(t, nil)
		p.b.Close()
		synctest.Wait()
		require.False(t, p.a.Up(2))
	})
}

func TestBlockedDataReceiverBoundsTheQueueAndKeepsTheNodeUp(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		p := startPair(t, nil)
		for range cap(p.notes) + 1 {
			require.True(t, p.a.Send(2, Data, opNote, Message{}))
		}
		synctest.Wait()
		var held atomic.Int32
		m := Message{Body: make([]byte, 1<<20), Done: func() { held.Add(-1) }}
		for held.Add(1); p.a.Send(2, Data, 0xDF, m); held.Add(1) {
			require.LessOrEqual(t, int(held.Load()), maxQueued>>20+1)
		}
		testenv.Sleep(time.Second)
		require.True(t, p.a.Up(2))
		p.a.Close()
		require.Zero(t, held.Load())
		<-p.notes
	})
}

// sendMixed sends bodies from memory and from a file, and checks that they arrive whole and in order.
func sendMixed(t *testing.T, from *Net, disk vfs.FS, notes <-chan string) {
	content := make([]byte, 3*copyChunk)
	rand.Read(content)
	f, err := disk.Create("segment")
	require.NoError(t, err)
	t.Cleanup(func() { f.Close() })
	_, err = f.WriteAt(content, 0)
	require.NoError(t, err)
	var want []string
	released := make(chan struct{}, 100)
	for _, size := range []int{0, 10, sendfileMin - 1, 2*copyChunk + 5, 7} {
		for _, body := range []int{0, inlineBelow} {
			m := Message{Head: []byte("head"), Body: content[:body], File: f, Pos: 3, Size: int64(size), Done: func() { released <- struct{}{} }}
			require.True(t, from.Send(2, Data, opNote, m))
			want = append(want, "head:"+string(content[:body])+string(content[3:3+size]))
		}
	}
	for i := range want {
		require.True(t, want[i] == <-notes, "message %d", i)
		<-released
	}
}

func TestMessagesArriveInOrder(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		p := startPair(t, nil)
		sendMixed(t, p.a, vfs.NewMem(), p.notes)
	})
}

func TestLinkReturnsWhileAReadOfTheDiskIsBlocked(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		p := startPair(t, nil)
		free := make(chan struct{})
		defer close(free)
		f, err := vfs.Fault(vfs.NewMem(), func(op vfs.Op) error {
			if op.Kind == vfs.OpRead {
				<-free
			}
			return nil
		}).Create("segment")
		require.NoError(t, err)
		require.True(t, p.a.Send(2, Data, opNote, Message{File: f, Size: 1}))
		testenv.Sleep(time.Minute)
		require.EqualValues(t, 1, p.a.Stats().Downs)
		sendMixed(t, p.a, vfs.NewMem(), p.notes)
	})
}

func TestFileRangesLeaveBySendfile(t *testing.T) {
	system.Test(t)
	disk, err := vfs.OS(t.TempDir())
	require.NoError(t, err)
	defer disk.Close()
	a, b := New(Options{Cluster: 7, Self: 1, Timeout: time.Hour}), New(Options{Cluster: 7, Self: 2, Timeout: time.Hour})
	notes, up := make(chan string, 100), make(chan bool, 2)
	b.Receive(opNote, func(_ meta.NodeID, head, body []byte) { notes <- string(head) + ":" + string(body) })
	a.Watch(func(_ meta.NodeID, is bool) { up <- is })
	members := []meta.Node{{ID: 1}, {ID: 2}}
	for i, n := range []*Net{a, b} {
		l, err := net.Listen("tcp", "127.0.0.1:0")
		require.NoError(t, err)
		n.Start(l)
		defer n.Close()
		members[i].Peer = l.Addr().String()
	}
	a.SetMembers(members)
	b.SetMembers(members)
	require.True(t, <-up)
	sendMixed(t, a, disk, notes)
	if a.session(2).lanes[Data].sock.Direct() {
		require.EqualValues(t, 2*(2*copyChunk+5), a.Stats().SendfileBytes)
	}
}

func TestStreamIsHandedOverWithNothingRead(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		p := startPair(t, nil)
		nc, err := p.a.Stream(t.Context(), 2)
		require.NoError(t, err)
		defer nc.Close()
		_, err = nc.Write([]byte("hello"))
		require.NoError(t, err)
		testenv.Sleep(2 * handshakeTimeout)
		require.NoError(t, nc.(*memnet.Conn).CloseWrite())
		got, err := io.ReadAll(nc)
		require.NoError(t, err)
		require.Equal(t, "hello", string(got))
	})
}

func TestMembersFindEachOtherThroughOneSeed(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		p := startPair(t, func(a, b *Options, members []meta.Node) {
			members[0].Peer, members[1].Peer = "", "127.0.0.1:1"
			a.Seeds = []string{a.Addr, b.Addr}
		})
		require.True(t, p.a.Up(2) && p.b.Up(1))
	})
}

func TestSeedOfAnotherClusterIsLoggedThoughNoMemberIsMissing(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		var log system.Output
		startPair(t, func(a, b *Options, members []meta.Node) {
			members[0], members[1] = meta.Node{ID: 1}, meta.Node{ID: 1} // node 1 is alone
			a.Cluster, a.Seeds, a.Log = 8, []string{b.Addr}, slog.New(slog.NewTextHandler(&log, nil))
		})
		require.Regexp(t, `cluster.join refuses.*cluster 0000000000000008.*cluster 0000000000000007`, log.String())
	})
}

// newTLS returns the configuration of a node with a self-signed certificate.
func newTLS(t *testing.T) (own func() (*tls.Certificate, error), trust func() Trust) {
	public, private, err := ed25519.GenerateKey(nil)
	require.NoError(t, err)
	template := &x509.Certificate{DNSNames: []string{"node"}, NotAfter: time.Now().Add(time.Hour)}
	der, err := x509.CreateCertificate(rand.Reader, template, template, public, private)
	require.NoError(t, err)
	parsed, err := x509.ParseCertificate(der)
	require.NoError(t, err)
	pool := x509.NewCertPool()
	pool.AddCert(parsed)
	return func() (*tls.Certificate, error) {
		return &tls.Certificate{Certificate: [][]byte{der}, PrivateKey: private}, nil
	}, func() Trust { return Trust{Authorities: pool, Names: []string{"node"}} }
}

func TestHandshakeRefusals(t *testing.T) {
	for name, c := range map[string]struct {
		edit func(t *testing.T, a, b *Options, members []meta.Node)
		want string
	}{
		"other secret":  {func(_ *testing.T, a, _ *Options, _ []meta.Node) { a.Secrets = secrets("other", "") }, "cluster.secret_file"},
		"no secret":     {func(_ *testing.T, a, _ *Options, _ []meta.Node) { a.Secrets = nil }, "cluster.secret_file"},
		"other cluster": {func(_ *testing.T, a, _ *Options, _ []meta.Node) { a.Cluster = 8 }, "belongs to cluster 0000000000000008"},
		"other auth":    {func(_ *testing.T, _, b *Options, _ []meta.Node) { b.Auth = true }, "all nodes need the same"},
		"not a member":  {func(_ *testing.T, a, _ *Options, _ []meta.Node) { a.Self = 9 }, "not another member"},
		"other node":    {func(_ *testing.T, _, b *Options, _ []meta.Node) { b.Self = 9 }, "not of node 0000000000000002"},
		"client address": {func(t *testing.T, _, b *Options, members []meta.Node) {
			b.Addr = testenv.Start(t).Addr()
			members[1].Peer = b.Addr
		}, "is a client address"},
		"untrusted acceptor": {func(t *testing.T, a, b *Options, _ []meta.Node) {
			certA, trustA := newTLS(t)
			certB, _ := newTLS(t)
			a.TLS, b.TLS = MutualTLS(certA, trustA), MutualTLS(certB, trustA)
		}, "unknown authority"},
		"untrusted dialer": {func(t *testing.T, a, b *Options, _ []meta.Node) {
			certA, _ := newTLS(t)
			certB, trustB := newTLS(t)
			a.TLS, b.TLS = MutualTLS(certA, trustB), MutualTLS(certB, trustB)
		}, ""},
	} {
		t.Run(name, func(t *testing.T) {
			testenv.Run(t, func(t *testing.T) {
				p := startPair(t, func(a, b *Options, members []meta.Node) { c.edit(t, a, b, members) })
				require.False(t, p.a.Up(2))
				require.ErrorContains(t, p.a.Why(2), c.want)
			})
		})
	}
}

func TestMutualTLS(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		p := startPair(t, func(a, b *Options, _ []meta.Node) {
			a.TLS, a.Secrets = MutualTLS(newTLS(t)), nil
			b.TLS, b.Secrets = a.TLS, nil
		})
		sendMixed(t, p.a, vfs.NewMem(), p.notes)
	})
}

func TestClientAtThePeerAddressIsToldSo(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		p := startPair(t, nil)
		c, err := client.Open(t.Context(), p.members[1].Peer, client.Dialer(memnet.Dial))
		if err == nil {
			defer c.Close()
			_, err = c.Ping(t.Context())
		}
		require.ErrorContains(t, err, "clients connect to listen.client")
	})
}

func TestJoinNeedsTheSecretButNoMembership(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		p := startPair(t, nil)
		o := Options{Self: 9, Dial: p.a.options.Dial}
		_, err := join(t, o, p.members[1].Peer)
		require.ErrorIs(t, err, protocol.Unauthenticated)
		o.Secrets, o.Auth = p.a.options.Secrets, true
		_, err = join(t, o, p.members[1].Peer)
		require.ErrorContains(t, err, "has auth = on")
		o.Auth = false
		reply, err := join(t, o, p.members[1].Peer)
		require.NoError(t, err)
		require.Equal(t, "0000000000000009", string(reply))
	})
}
