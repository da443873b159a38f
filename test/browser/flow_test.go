package browser

import (
	"context"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/client"
)

const (
	chainSteps  = 100
	hostileText = `<img src=x onerror=alert(1)>`
)

func typed(jobType, value string) client.Message {
	return client.Message{Value: []byte(value), Headers: []client.Header{{Name: client.HeaderJobType, Value: []byte(jobType)}}}
}

// albumWorker runs a chain of 100 steps, whose last one returns the largest batch. One part dies, and one reports each
// text from progress until that is closed. The callback has a large result. The job "stuck" returns a batch that never ends.
func albumWorker(t *testing.T, c *client.Client, progress <-chan string) {
	handle := func(ctx context.Context, d *client.Delivery) error {
		switch value := string(d.Value); value {
		case "part":
			return nil
		case "bad":
			return d.Dead(ctx, hostileText)
		case "slow":
			for {
				select {
				case text, open := <-progress:
					if !open {
						return nil
					}
					d.Progress(text)
				case <-ctx.Done():
					return ctx.Err()
				}
			}
		case "bind":
			return d.AckWithResult(ctx, hostileText+strings.Repeat(" page", 2000))
		case "stuck":
			return d.Batch(ctx, []client.Message{typed("resize", "snooze")}, typed("bind", "bind"))
		case "doomed":
			return d.Then(ctx, typed("resize", "bad"))
		case "snooze":
			return client.Snooze(time.Hour, nil)
		case strconv.Itoa(chainSteps):
			parts := slices.Repeat([]client.Message{typed("resize", "part")}, client.MaxParts)
			parts[1], parts[9000] = typed("resize", "slow"), typed("resize", "bad")
			return d.Batch(ctx, parts, typed(hostileText, "bind").AllowingFailedParts())
		default:
			step, err := strconv.Atoi(value)
			if err != nil {
				return err
			}
			return d.Then(ctx, typed("fetch-page", strconv.Itoa(step+1)))
		}
	}
	q, err := c.Queue("albums", "builder", client.Visibility(time.Hour), client.DrainTimeout(time.Millisecond))
	require.NoError(t, err)
	_, err = q.Ensure(t.Context())
	require.NoError(t, err)
	var wg sync.WaitGroup
	wg.Go(func() { _ = q.Work(t.Context(), 64, handle) }) // it ends with the test
	t.Cleanup(wg.Wait)
}

func TestFlow(t *testing.T) {
	server := startBroker(t, t.TempDir(), nil)
	publish(t, server.Client, client.Message{Topic: "albums", ID: "album-7", Value: []byte("1")})
	progress := make(chan string, 1)
	albumWorker(t, server.Client, progress)
	batch := fmt.Sprint("albums/0@", chainSteps-1)

	b := startBrowser(t, server.url())
	b.open("/topics/albums/queues/builder/job?id=album-7")
	b.see(".batch", "9,998 acked")
	b.see(".flow .pending", "101. Callbackwaitingfor 1 part")
	for _, text := range []string{"40 of 250 rows", hostileText} {
		progress <- text
		b.see(".parts td", text)
	}

	b.click(".batch a", "1 dead")
	b.see("h1", batch)
	b.see(".parts tr", "albums/0@9100resizedead1rejected: "+hostileText)
	b.seeNo(".parts tr", "acked")
	b.click(".batch a", "All parts")
	b.see(".parts", "leased")
	b.see(".parts tbody tr:first-child", "leased")
	b.wholePage("flow-batch")
	b.click("a", "Next parts")
	b.click(".parts a", "albums/0@120")
	b.see("h1", "albums/0@120")
	b.click(".flow .pending a", batch)
	b.see("dd", "9,999 of 10,000 parts ended")

	close(progress)
	b.see(".flow li", "2. "+hostileText)
	b.see(".flow li", "Result of")
	b.seeNo("button", "Cancel flow")
	b.click("a", "Show the trace")
	b.see(".timeline", "batch of 10000 parts")
	b.see(".timeline a", "albums/0@98")
	b.click("dd a", "albums/0@10100")
	b.click("dd button", "Show")
	b.see("pre", hostileText+" page")
	b.wholePage("flow-result")
	b.open("/job?queue=builder&address=albums/0@0")
	b.until(`document.querySelectorAll('.flow .step').length === 101`)
	b.wholePage("flow-chain")

	publish(t, server.Client, client.Message{Topic: "albums", Value: []byte("stuck")})
	b.open("/job?queue=builder&address=albums/0@10101")
	b.see(".batch", "1 retrying")
	b.open("/topics/albums/queues/builder")
	b.click("a", "Flows")
	b.see(".card", "Open flows, oldest first")
	b.wholePage("flow-list")
	b.click(`td a[href^="#/job"]`, "albums/0@10101")
	b.click("button", "Cancel flow")
	b.click("dialog button", "Cancel flow")
	b.see(".flow .pending", "Callbackcancelled")
	b.see("dd", "1 part, cancelled")

	publish(t, server.Client, client.Message{Topic: "albums", ID: "doomed", Value: []byte("doomed")})
	b.open("/topics/albums/queues/builder/job?id=doomed")
	b.see(".flow .step", "dead")
	b.seeNo(".flow .step", "cancelled")
	b.click("button", "Cancel flow")
	b.click("dialog button", "Cancel flow")
	b.see("#notices", "The flow is cancelled.")
	b.see(".flow .step", "a redrive skips it")
	b.seeNo("button", "Cancel flow")
}
