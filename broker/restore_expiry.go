package broker

import (
	"fmt"
	"slices"
	"time"

	"github.com/millrace-mq/millrace/broker/catalog"
	"github.com/millrace-mq/millrace/broker/partition"
	"github.com/millrace-mq/millrace/internal/display"
	"github.com/millrace-mq/millrace/protocol/txn"
)

// ExpiringJobs says, with the remedy, which topics of a directory that a restore has unpacked have unfinished jobs that
// would expire at once. It opens only the topics in was, which has their settings in the backup. cut is the time of the
// backup.
//
// Applications do not need this function.
func ExpiringJobs(o Options, was map[string]catalog.Settings, cut time.Time) (losses []string, err error) {
	o.FS = onlyTopics{o.FS, func(name string) bool {
		_, wanted := was[name]
		return wanted || name == txn.Topic
	}}
	b, err := openIdle(o)
	if err != nil {
		return nil, err
	}
	for _, t := range b.Topics() {
		if settings, wanted := was[t.name]; wanted {
			for _, loss := range t.expiringJobs(&settings, cut, time.Unix(0, o.Now())) {
				losses = append(losses, t.name+": "+loss)
			}
		}
	}
	slices.Sort(losses)
	return losses, b.closeAll()
}

// expiringJobs says, with the remedy, how many unfinished jobs of a restored topic have outlived their queue's time to
// live since the backup. was has the topic's settings in the backup.
func (t *Topic) expiringJobs(was *catalog.Settings, cut, now time.Time) (losses []string) {
	var all partition.AgedJobs
	for _, p := range t.Partitions() {
		p.CountAgedJobs(&all, was, cut.UnixNano(), now.UnixNano())
	}
	describe := func(setting string, jobs uint64) {
		if jobs > 0 {
			losses = append(losses, fmt.Sprintf("%[1]s would expire %[2]s at once; keep them with --set %[1]s=DURATION",
				setting, display.Count(jobs, "unfinished job")))
		}
	}
	describe("ttl", all.ByTTL)
	describe("retention", all.ByRetention)
	return losses
}
