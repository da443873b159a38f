package activity

import (
	"encoding/json"
	"time"
)

// The account of a queue is a set of counters for its last minute: how jobs entered, where they wait, and how
// deliveries and jobs ended. Each counter is a line.

// Line is one number in the account of a queue's last minute.
type Line uint8

// The lines. Those before QueueEvents count what happened in the queue, those before Events what happened in its topic,
// and the others describe one moment.
const (
	Stored Line = iota
	Scheduled
	BecameDue
	Replayed

	Delivered
	DeliveryAcked
	ResultDropped
	DeliveryFailed
	LeaseLost
	DeliverySnoozed
	DeliveryReleased
	DeliveryDied
	DeliveryRevoked

	JobAcked
	JobDead
	JobExpired
	JobCancelled
	JobPurged
	JobReplaced
	JobRemoved

	Filtered

	Delayed
	Duplicate
	Refused
	Skipped

	WaitsForWorker
	WaitsForKey
	WaitsForQuiet
	WaitsForRate
	WaitsForResume
	Leased
	WaitsForRetry
	WaitsSnoozed
	WaitsForLetter

	DelayedBatches
	BlockedSchedules
	Callbacks
	Unexamined

	BacklogBefore
	LeasedBefore

	Lines

	QueueEvents = Delayed
	Events      = WaitsForWorker
)

// group is the part of an account that a line belongs to. The lines of a group do not overlap.
type group string

const (
	entered    group = "entered"
	notEntered group = "not_entered"
	backlog    group = "backlog"
	upcoming   group = "upcoming"
	deliveries group = "deliveries"
	left       group = "left"
	balances   group = "balances" // terms of a Balance that no section has
)

// lineSpec describes a line.
type lineSpec struct {
	group       group
	name, label string

	// one and many follow the count in a diagnosis. They are empty for a line that is usual: one on the direct path
	// from a publish to an ack.
	one, many string
	// requested marks a line that is unusual only if it needs attention, because publishers ask for it. Otherwise only
	// the diagnosis of a queue without other work mentions it.
	requested bool

	attention threshold
}

// threshold is the count, and the share of its whole, from which a line makes a queue Unusual. The zero value is never
// reached.
type threshold struct {
	count uint64
	share float64
}

var lineSpecs = [Lines]lineSpec{
	Stored:    {group: entered, name: "stored", label: "stored"},
	Scheduled: {group: entered, name: "scheduled", label: "from a schedule"},
	BecameDue: {group: entered, name: "due", label: "after a delay"},
	Replayed:  {group: entered, name: "replayed", label: "replayed"},

	Filtered: {group: notEntered, name: "filtered", label: "filtered"},
	Delayed:  {group: notEntered, name: "delayed", label: "delayed", one: "publish was delayed", many: "publishes were delayed", requested: true},
	Duplicate: {group: notEntered, name: "duplicate", label: "duplicate", one: "publish was a duplicate", many: "publishes were duplicates",
		requested: true, attention: threshold{enoughJobs, duplicateShare}},
	Refused: {group: notEntered, name: "refused", label: "refused", one: "publish was refused", many: "publishes were refused"},
	Skipped: {group: notEntered, name: "skipped", label: "skipped by a schedule", one: "scheduled job was skipped", many: "scheduled jobs were skipped"},

	WaitsForWorker: {group: backlog, name: "worker", label: "wait for a worker"},
	WaitsForKey:    {group: backlog, name: "key", label: "wait for their key"},
	WaitsForRate:   {group: backlog, name: "rate", label: "wait for the rate"},
	WaitsForQuiet: {group: backlog, name: "quiet", label: "in a quiet period",
		one: "job waits for the end of a quiet period", many: "jobs wait for the end of a quiet period"},
	WaitsForResume: {group: backlog, name: "paused", label: "paused", one: "job is paused", many: "jobs are paused"},
	Leased:         {group: backlog, name: "leased", label: "with a worker"},
	WaitsForRetry:  {group: backlog, name: "retry", label: "wait for a retry", one: "job waits for a retry", many: "jobs wait for a retry"},
	WaitsSnoozed:   {group: backlog, name: "snoozed", label: "snoozed", one: "job is snoozed", many: "jobs are snoozed"},
	WaitsForLetter: {group: backlog, name: "dying", label: "becoming dead letters", one: "job is becoming a dead letter", many: "jobs are becoming dead letters"},

	DelayedBatches: {group: upcoming, name: "delayed_batches", label: "delayed publishes",
		one: "delayed publish is not due yet", many: "delayed publishes are not due yet", requested: true},
	BlockedSchedules: {group: upcoming, name: "blocked_schedules", label: "blocked schedules",
		one: "schedule is blocked (see millrace cron ls)", many: "schedules are blocked (see millrace cron ls)", attention: threshold{count: 1}},
	Callbacks: {group: upcoming, name: "callbacks", label: "callbacks that wait for parts",
		one: "callback waits for the parts of its batch", many: "callbacks wait for the parts of their batches"},
	Unexamined: {group: upcoming, name: "unexamined", label: "wait for the filter"},

	DeliveryAcked: {group: deliveries, name: "acked", label: "acked"},
	ResultDropped: {group: deliveries, name: "result_dropped", label: "acked, result dropped", one: "result was dropped", many: "results were dropped",
		attention: threshold{1, lossShare}},
	DeliveryFailed: {group: deliveries, name: "failed", label: "failed, to be retried", one: "delivery failed", many: "deliveries failed"},
	LeaseLost:      {group: deliveries, name: "lease_lost", label: "lease lost, to be retried", one: "delivery lost its lease", many: "deliveries lost their leases"},
	DeliverySnoozed: {group: deliveries, name: "snoozed", label: "snoozed", one: "delivery was snoozed", many: "deliveries were snoozed",
		attention: threshold{enoughJobs, repeatShare}},
	DeliveryReleased: {group: deliveries, name: "released", label: "released", one: "delivery was released", many: "deliveries were released",
		attention: threshold{enoughJobs, repeatShare}},
	DeliveryDied:    {group: deliveries, name: "died", label: "failed for good", one: "delivery failed for good", many: "deliveries failed for good"},
	DeliveryRevoked: {group: deliveries, name: "revoked", label: "taken from the worker", one: "job was taken from its worker", many: "jobs were taken from their workers"},

	JobAcked:     {group: left, name: "acked", label: "acked"},
	JobDead:      {group: left, name: "dead", label: "dead", one: "job died", many: "jobs died"},
	JobExpired:   {group: left, name: "expired", label: "expired", one: "job expired", many: "jobs expired"},
	JobCancelled: {group: left, name: "cancelled", label: "cancelled", one: "job was cancelled", many: "jobs were cancelled"},
	JobPurged:    {group: left, name: "purged", label: "purged", one: "job was purged", many: "jobs were purged"},
	JobReplaced:  {group: left, name: "replaced", label: "replaced", one: "job was replaced", many: "jobs were replaced"},
	JobRemoved: {group: left, name: "removed", label: "removed from the log",
		one: "job was removed by retention, compaction or a trim", many: "jobs were removed by retention, compaction or a trim"},

	Delivered:     {group: balances, name: "delivered"},
	BacklogBefore: {group: balances, name: "backlog_before"},
	LeasedBefore:  {group: balances, name: "leased_before"},
}

// String is the name under which nodes exchange the line, such as "deliveries.acked".
func (l Line) String() string { return string(lineSpecs[l].group) + "." + lineSpecs[l].name }

// Counts has the number of each Line.
type Counts [Lines]uint64

// MarshalJSON names the lines, so that a later release can add some.
func (c Counts) MarshalJSON() ([]byte, error) {
	named := map[string]uint64{}
	for line := range Lines {
		if c[line] > 0 {
			named[line.String()] = c[line]
		}
	}
	return json.Marshal(named)
}

// UnmarshalJSON ignores the lines that it does not know.
func (c *Counts) UnmarshalJSON(text []byte) error {
	var named map[string]uint64
	if err := json.Unmarshal(text, &named); err != nil {
		return err
	}
	for line := range Lines {
		c[line] = named[line.String()]
	}
	return nil
}

func (c *Counts) total(g group) (sum uint64) {
	for line := range Lines {
		if lineSpecs[line].group == g {
			sum += c[line]
		}
	}
	return sum
}

// share returns a line's count as a fraction of its whole: of all publishes for a line about messages that did not
// enter the queue, and of all ended deliveries for a line about deliveries. It is 0 for other lines.
func (c *Counts) share(line Line) float64 {
	var whole uint64
	switch lineSpecs[line].group {
	case notEntered:
		whole = c.total(notEntered) + c[Stored] + c[Scheduled]
	case deliveries:
		whole = c.total(deliveries)
	}
	if whole == 0 {
		return 0
	}
	return float64(c[line]) / float64(whole)
}

// isNotable reports whether a line has a count and is off the direct path from a publish to an ack, so that the
// diagnosis may mention it. Only such lines have a wording in lineSpecs.
func (c *Counts) isNotable(line Line) bool { return c[line] > 0 && lineSpecs[line].one != "" }

// isUnusual reports whether the interfaces mark a line.
func (c *Counts) isUnusual(line Line) bool {
	return c.isNotable(line) && (!lineSpecs[line].requested || c.needsAttention(line))
}

// needsAttention reports whether a line has reached the count and the share from which it makes its queue Unusual. A
// line without a threshold never does.
func (c *Counts) needsAttention(line Line) bool {
	least := lineSpecs[line].attention
	return least.count > 0 && c[line] >= least.count && c.share(line) >= least.share
}

// MayNeedAttention reports whether these counts, added to those of other partitions, can make a queue Unusual.
func (c *Counts) MayNeedAttention() bool {
	for line := range Lines {
		if c[line] > 0 && lineSpecs[line].attention.count > 0 {
			return true
		}
	}
	return false
}

// Account is the last minute of a queue in some of its partitions.
type Account struct {
	Partitions int           // those that are counted
	Covered    time.Duration // the least of the partitions
	Counts     Counts
	NextDue    time.Duration // no delayed batch is due earlier; valid if there are any
	Dropped    *Job          `json:",omitempty"` // an example of a job whose result was dropped
}

// add adds the account of other partitions. The sum covers only as much time as the shortest of them.
func (a *Account) add(o *Account) {
	if o.Partitions == 0 {
		return
	}
	if a.Partitions == 0 || o.Covered < a.Covered {
		a.Covered = o.Covered
	}
	// NextDue has a meaning only in an account that has delayed batches.
	if o.Counts[DelayedBatches] > 0 && (a.Counts[DelayedBatches] == 0 || o.NextDue < a.NextDue) {
		a.NextDue = o.NextDue
	}
	a.Partitions += o.Partitions
	a.Dropped = worse(a.Dropped, o.Dropped)
	for line := range Lines {
		a.Counts[line] += o.Counts[line]
	}
}
