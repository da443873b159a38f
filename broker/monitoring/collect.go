package monitoring

import (
	"maps"
	"time"

	"github.com/millrace-mq/millrace/broker"
)

// diskPatience is how long a scrape waits for a call to the disk.
const diskPatience = time.Second

// collectDetail collects the metrics of topics, groups and queues into sc.detail. That reads the ages of messages from
// the disk, and a scrape that hung there could not report the hung disk. So another goroutine collects, and is
// abandoned if a disk call has been running for diskPatience. All partitions then count as skipped.
//
// Bounds: no collection starts while an abandoned one is running.
func (sc *scrape) collectDetail(b *broker.Broker, c Clients) {
	d, stats, abandoned := sc.detail, maps.Clone(sc.stats), &sc.server.abandoned
	// This is the result unless the collection finishes.
	sc.detail = detail{want: d.want, skipped: int(stats["partitions"])}
	if abandoned.Load() > 0 {
		return
	}
	done, gaveUp := make(chan struct{}), make(chan struct{})
	go func() {
		d.hidden = hiddenTopics(c)
		d.collect(b, c.Groups(), stats)
		d.activity(b, c.Monitor())
		// Hand the result over. If the scrape has given up, only note that the abandoned collection has ended.
		select {
		case done <- struct{}{}:
		case <-gaveUp:
			abandoned.Add(-1)
		}
	}()
	// Wait for the collection, and check after each diskPatience whether the disk hangs.
	for {
		select {
		case <-done:
			sc.detail = d
			return
		case <-time.After(diskPatience):
		}
		if b.Disk().Status().Oldest.Age > diskPatience {
			abandoned.Add(1)
			close(gaveUp)
			return
		}
	}
}
