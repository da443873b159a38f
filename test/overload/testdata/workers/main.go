// Command workers starts as many idle workers as each line of its input says. At the end of the input it prints its
// counts.
package main

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"flag"
	"fmt"
	"log"
	"net"
	"os"
	"sync"
	"sync/atomic"
	"time"

	"github.com/millrace-mq/millrace/client"
)

var (
	addr         = flag.String("addr", "", "addresses of the nodes")
	caFile       = flag.String("ca", "", "certificate of the authority")
	passwordFile = flag.String("password", "", "file with the password of admin")
	separate     = flag.Bool("separate", false, "give each worker its own client, as if it were a process")

	dials, failures atomic.Int64
)

func main() {
	flag.Parse()
	connect := open
	if !*separate {
		connect = sync.OnceValue(open)
	}
	for {
		var n int
		if _, err := fmt.Scan(&n); err != nil {
			break
		}
		for range n {
			go func() { work(connect()) }()
		}
	}
	fmt.Printf("%d dials, %d failed or lost connections", dials.Load(), failures.Load())
}

func open() *client.Client {
	authority, err := os.ReadFile(*caFile)
	check(err)
	roots := x509.NewCertPool()
	roots.AppendCertsFromPEM(authority)
	c, err := client.Open(context.Background(), *addr, client.TLS(&tls.Config{RootCAs: roots}), client.UserFile("admin", *passwordFile),
		client.WaitForBroker(time.Hour), client.Dialer(dial), client.Routing(true), client.WithHooks(client.Hooks{Disconnected: report}))
	check(err)
	return c
}

func dial(ctx context.Context, network, addr string) (net.Conn, error) {
	dials.Add(1)
	return new(net.Dialer).DialContext(ctx, network, addr)
}

// report logs a sample of the failures.
func report(_ string, err error, _ time.Duration) {
	n := failures.Add(1)
	if powerOfTwo := n&(n-1) == 0; powerOfTwo {
		log.Printf("failure %d: %.300q", n, err)
	}
}

func work(c *client.Client) {
	q, err := c.Queue("jobs", "workers")
	check(err)
	check(q.Work(context.Background(), 1, func(context.Context, *client.Delivery) error { return nil }))
}

func check(err error) {
	if err != nil {
		log.Fatal(err)
	}
}
