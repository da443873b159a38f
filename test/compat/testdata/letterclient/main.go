// Command letterclient is built with the packages of release 0.10.0 or a later one. The group totals-ROUND gives up two
// records of the topic readings-ROUND. The first letter is redriven while the group is stopped, and the second waits.
//
//	letterclient ADDRESS ROUND
package main

import (
	"context"
	"errors"
	"log"
	"os"
	"strings"

	"github.com/millrace-mq/millrace/client"
)

var ctx = context.Background()

func check(err error) {
	if err != nil {
		log.Panic(err)
	}
}

func must[T any](v T, err error) T {
	check(err)
	return v
}

func main() {
	c := must(client.Open(ctx, os.Args[1]))
	p := must(c.NewProducer())
	topic := "readings-" + os.Args[2]
	for _, value := range []string{"bad-redriven", "bad-waiting", "good"} {
		must(p.Send(ctx, client.Message{Topic: topic, Value: []byte(value)}))
	}

	group := must(c.JoinGroup("totals-"+os.Args[2], []string{topic}))
	working, stop := context.WithCancel(ctx)
	defer stop()
	check(group.Work(working, func(_ context.Context, records []*client.Record) error {
		for _, r := range records {
			if strings.HasPrefix(string(r.Value), "bad") {
				return client.Dead(errors.New("not a reading"))
			}
		}
		stop()
		return nil
	}))
	must(group.Redrive(ctx, client.RedriveOptions{Limit: 1}))
	check(c.Close())
}
