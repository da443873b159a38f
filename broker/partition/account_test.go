package partition

import (
	"reflect"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/broker/diagnosis/activity"
	"github.com/millrace-mq/millrace/broker/diagnosis/meter"
	"github.com/millrace-mq/millrace/broker/partition/env"
	"github.com/millrace-mq/millrace/broker/queue"
	"github.com/millrace-mq/millrace/protocol"
)

// A new counter or state must be given a line of the account here, or be listed as one that counts no jobs.
func TestEveryCounterAndStateHasAPlaceInTheAccount(t *testing.T) {
	places := map[string]activity.Line{
		// protocol.QueueCounts and protocol.MessageState
		"accepted": activity.Stored, "ready": activity.WaitsForWorker, "leased": activity.Leased, "retrying": activity.WaitsForRetry,
		"acked": activity.JobAcked, "dead": activity.JobDead, "expired": activity.JobExpired,
		"delayed": activity.DelayedBatches, "cancelled": activity.JobCancelled, "waiting": activity.Callbacks,
		// queue.KeyWaits
		"atlimit": activity.WaitsForKey, "quiet": activity.WaitsForQuiet, "atrate": activity.WaitsForRate,
		// activity.Rates
		"published": activity.Stored, "failed": activity.DeliveryFailed, "lost": activity.LeaseLost, "snoozed": activity.DeliverySnoozed,
		"released": activity.DeliveryReleased, "withdrawn": activity.JobPurged, "superseded": activity.JobReplaced, "damaged": activity.JobDead,
		// Counts
		"filtered": activity.Filtered,
		"records":  activity.Stored, "leases": activity.Delivered, "purged": activity.JobPurged, "deadletters": activity.JobDead, "discarded": activity.JobDead,
		"scheduled": activity.Delayed, "fired": activity.BecameDue, "cronpublished": activity.Scheduled, "cronskipped": activity.Skipped,
		"expiredretention": activity.JobRemoved, "expiredtrim": activity.JobRemoved, "compactedrecords": activity.JobRemoved,
		"duplicates": activity.Duplicate, "idrepeats": activity.Duplicate, "idconflicts": activity.Refused, "idrefusals": activity.Refused,
		"appenderrors": activity.Refused, "deadlettererrors": activity.WaitsForLetter, "schedulelost": activity.DelayedBatches,
		"holdlimit": activity.WaitsForWorker, "keywaitlimit": activity.WaitsForWorker, "maxinflight": activity.WaitsForWorker, "consumerinflight": activity.WaitsForWorker,
	}
	countNoJobs := strings.Fields(`any settled outcomes appends bytes frames sentrecords sentbytes commits commitrecords settles settlerefusals unlaned
		backfillsteps clockerrors carried carriedbytes carryerrors compactions compactionerrors mergedsegments transactions transactionrepeats relayerrors
		outputsdropped lossyfailovers producersclosed producersforgotten sequencerefusals coordinators filterreadmessages filterreadbytes
		keysatrate`)

	var names []string
	for _, counters := range []reflect.Type{reflect.TypeFor[protocol.QueueCounts](), reflect.TypeFor[queue.KeyWaits](), reflect.TypeFor[activity.Rates](), reflect.TypeFor[env.Counts]()} {
		for field := range counters.Fields() {
			names = append(names, strings.ToLower(field.Name))
		}
	}
	for state := protocol.StateAny; isNamed(state.String()); state++ {
		names = append(names, state.String())
	}
	require.Contains(t, names, "delayed")
	for _, name := range names {
		if _, placed := places[name]; !placed {
			require.Contains(t, countNoJobs, name, "it has no line in the account of the last minute")
		}
	}
}

// isNamed tells the name of an enum's value from the number that stands for an unknown one.
func isNamed(text string) bool { return !strings.ContainsAny(text, "0123456789") }

func TestTheBudgetCoversThePastIntervalsOfAMeter(t *testing.T) {
	require.LessOrEqual(t, int(reflect.TypeFor[[meter.PastIntervals]meter.Interval]().Size()), meterMemory)
}
