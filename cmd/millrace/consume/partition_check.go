package consume

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"time"

	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/cmd/millrace/cli"
	"github.com/millrace-mq/millrace/cmd/millrace/verb"
	"github.com/millrace-mq/millrace/protocol"
)

const (
	// partitionPollInterval is how often a running consume asks for the state of its partitions.
	partitionPollInterval = 5 * time.Second
	// readOnlyQuiet is how long consume waits for another message once it knows of a read-only partition.
	readOnlyQuiet = 2 * time.Second
)

// partitionCheck finds read-only partitions among those that consume reads. Such a partition has lost data and takes no
// message, commit or lease, so waiting for it would never end and reaching its end would look like success.
//
// For a group it also finds failed partitions, which take no commit either. A restart of the broker may clear those, so
// a member without --to continues with the other partitions, and fails when it ends.
//
// Ownership: safe for concurrent use.
type partitionCheck struct {
	// immutable
	c      *cli.Call
	o      *consumeOptions
	client *client.Client

	// guarded by mu
	mu     sync.Mutex
	found  error       // nil = none was read-only or failed when last asked
	final  bool        // waiting for the partitions that were found is pointless
	timer  *time.Timer // of the next check
	denied bool        // the user may not describe the topics
}

// watch checks the partitions at once, and then periodically until ctx ends. While a partition has a problem that
// waiting cannot cure, the idle timer is shortened, so that the run ends soon after it has read what it can.
func (m *partitionCheck) watch(ctx context.Context, silence *idleTimer) {
	oldProblem, wasFinal := m.state()
	m.refresh(ctx)
	problem, final := m.state()
	if problem != nil && oldProblem == nil {
		m.c.Alert("reading what can be read: %v", problem)
	}
	switch {
	case final && !wasFinal:
		silence.hurry(problem)
	case wasFinal && !final:
		silence.hurry(nil)
	}
	m.mu.Lock()
	defer m.mu.Unlock()
	if ctx.Err() == nil && !m.denied {
		m.timer = time.AfterFunc(partitionPollInterval, func() { m.watch(ctx, silence) })
	}
}

// stop cancels the next check.
func (m *partitionCheck) stop() {
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.timer != nil {
		m.timer.Stop()
	}
}

func (m *partitionCheck) state() (found error, final bool) {
	m.mu.Lock()
	defer m.mu.Unlock()
	return m.found, m.final
}

// refresh asks the broker for the state of the partitions that consume reads, and records the read-only ones, and for a
// group the failed ones, as an error in m.found. It sets m.final if waiting is pointless: for a read-only partition, or
// for a failed one that keeps the group from reaching --to. If the broker does not answer, the previous result stays;
// if it denies the request, the periodic checks end.
func (m *partitionCheck) refresh(ctx context.Context) {
	var all []error
	final := false
	for _, topic := range m.c.Args {
		info, err := m.client.DescribeTopic(ctx, topic)
		if errors.Is(err, protocol.UnknownTopic) {
			continue
		}
		if err != nil {
			m.mu.Lock()
			defer m.mu.Unlock()
			m.denied = errors.Is(err, protocol.Denied)
			return
		}
		if list := m.inState(info, protocol.PartitionReadOnly); list != nil {
			final = true
			text := fmt.Sprintf("READ_ONLY: %s is read-only because part of its log is missing or damaged; "+
				"stop the broker and run millrace repair on its data directory", partitionsText(topic, list))
			all = append(all, cli.WithCode(cli.ExitDamage, verb.Advised(text, &protocol.Error{Code: protocol.ReadOnly})))
		}
		if list := m.inState(info, protocol.PartitionFailed); list != nil && m.o.group.name != "" {
			final = final || m.o.to != ""
			text := fmt.Sprintf("STORAGE_FAILED: group %s cannot consume %s, which has failed or is not served; "+
				"millrace health says why, and whether a restart or millrace repair clears it", m.o.group.name, partitionsText(topic, list))
			all = append(all, verb.Advised(text, &protocol.Error{Code: protocol.StorageFailed}))
		}
	}
	m.mu.Lock()
	defer m.mu.Unlock()
	m.found, m.final = errors.Join(all...), final
}

// inState lists the partitions that consume reads and that are in a state.
func (m *partitionCheck) inState(info protocol.TopicInfo, state protocol.PartitionState) (list []uint32) {
	for n, p := range info.Partitions {
		if p.State == state && (!m.o.partition.Given || m.o.partition.Number == uint32(n)) {
			list = append(list, uint32(n))
		}
	}
	return list
}

// finalError returns the result of a run that ended with err. If a partition was found read-only or failed, the run has
// missed messages and fails, unless it got all of its -n messages.
func (m *partitionCheck) finalError(err error, messages int64) error {
	found, _ := m.state()
	switch {
	case found == nil, err == nil && m.o.maxMessages > 0 && messages >= m.o.maxMessages:
		return err
	case err == nil, errors.Is(err, context.Canceled), errors.Is(err, protocol.ReadOnly) && errors.Is(found, protocol.ReadOnly):
		return found
	}
	return errors.Join(found, err)
}
