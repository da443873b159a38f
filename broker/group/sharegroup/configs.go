package sharegroup

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strconv"
	"time"

	"github.com/millrace-mq/millrace/broker/code"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/access"
	"github.com/millrace-mq/millrace/protocol/kafkawire"
	"github.com/millrace-mq/millrace/protocol/settingrules"
)

// A share group's configs are stored as the labels of a queue with the group's name, in the broker's own topic
// kafkawire.ConfigTopic. That queue exists only to carry them.

// maxConfigBytes bounds the names and values of a group's configs, so that a few groups cannot fill the table.
const maxConfigBytes = 1 << 10

// lock takes the lock that serializes changes to the stored configs. It is a channel, so that the wait can end with
// ctx.
func (s *Groups) lock(ctx context.Context) error {
	select {
	case s.writing <- struct{}{}:
		return nil
	case <-ctx.Done():
		return ctx.Err()
	}
}

func (s *Groups) unlock() { <-s.writing }

func (s *Groups) hasConfigTopic() bool {
	return s.broker.LocalTopic(kafkawire.ConfigTopic).ID != 0
}

// load returns a copy of what is stored for a group: its configs, resetLabel and userLabel.
func (s *Groups) load(name string) (settingrules.Labels, error) {
	if !s.hasConfigTopic() {
		return nil, nil
	}
	set, err := s.labelsOf(kafkawire.ConfigTopic, name)
	if errors.Is(err, protocol.UnknownSubscription) {
		return nil, nil
	}
	return set, err
}

// configs returns the configs of a share group, without the labels that the broker keeps with them for itself.
func (s *Groups) configs(name string) (settingrules.Labels, error) {
	set, err := s.load(name)
	delete(set, resetLabel)
	delete(set, userLabel)
	return set, err
}

// sessionOf returns a group's session timeout within the allowed range, or the default if its configs set none.
func sessionOf(configs settingrules.Labels) time.Duration {
	millis, err := strconv.Atoi(configs[kafkawire.ShareSessionConfig])
	if err != nil {
		return kafkawire.DefaultShareSession
	}
	return time.Duration(min(max(millis, protocol.MinSession), protocol.MaxSession)) * time.Millisecond
}

// configure sets and removes configs of a share group. The caller needs the right that also changes the settings of the
// group's queues, and cannot touch the labels that the broker keeps there for itself.
func (s *Groups) configure(ctx context.Context, c caller, name string, remove []string, set settingrules.Labels) error {
	if err := c.require(protocol.RightCreate, access.ResourceGroup, name); err != nil {
		return err
	}
	for _, label := range []string{resetLabel, userLabel} {
		if _, named := set[label]; named || slices.Contains(remove, label) {
			return badRequest("%s is not a config", label)
		}
	}
	if err := s.lock(ctx); err != nil {
		return err
	}
	defer s.unlock()
	charged, err := s.charge(c.user, name, set)
	if err != nil {
		return err
	}
	if err := s.store(ctx, name, remove, charged); err != nil {
		return err
	}
	c.audit(name, fmt.Sprintf("set %q, removed %d configs", set, len(remove)))
	return nil
}

// store removes some stored labels of a group and sets others, durably and in one step. It creates the queue that
// carries them for the first label, and deletes it once nothing but userLabel would remain. The lock is held.
func (s *Groups) store(ctx context.Context, name string, remove []string, set settingrules.Labels) error {
	old, err := s.load(name)
	if err != nil {
		return err
	}
	next := settingrules.Labels{}
	maps.Copy(next, old)
	for _, label := range remove {
		delete(next, label)
	}
	maps.Copy(next, set)
	delete(next, userLabel)
	if err := checkConfigs(next); err != nil {
		return err
	}
	if len(next) == 0 {
		return s.forget(ctx, name)
	}
	if len(old) == 0 {
		if err := s.createEntry(ctx, name); err != nil {
			return fmt.Errorf("storing the configs of a group: %w", err)
		}
	}
	return s.broker.LabelSubscription(ctx, kafkawire.ConfigTopic, name, remove, set)
}

// checkConfigs refuses a group's configs if they are too large or are not valid labels. The broker's own label for a
// reset does not count toward the size.
func checkConfigs(set settingrules.Labels) error {
	var size uint64
	for name, value := range set {
		if name != resetLabel {
			size += uint64(len(name) + len(value))
		}
	}
	if size > maxConfigBytes {
		return &protocol.Error{Code: protocol.TooLarge, Detail: "bytes of a group's configs", Actual: size, Limit: maxConfigBytes, Setting: "labels"}
	}
	return set.Check()
}

// createEntry creates the subscription that holds a group's labels, unless it exists.
func (s *Groups) createEntry(ctx context.Context, name string) error {
	if !s.hasConfigTopic() {
		if err := s.broker.CreateConfigTopic(); err != nil {
			return err
		}
	}
	spec := &protocol.SubscriptionSpec{Name: name, From: protocol.Start, DeadLetter: protocol.NoDeadLetter}
	_, err := s.broker.CreateSubscription(ctx, kafkawire.ConfigTopic, spec, 0)
	if errors.Is(err, protocol.Exists) {
		return nil
	}
	return err
}

// forget deletes the queue that carries a group's configs. It is no error if the queue or its topic does not exist.
func (s *Groups) forget(ctx context.Context, name string) error {
	err := s.broker.DeleteSubscription(ctx, kafkawire.ConfigTopic, name)
	if errors.Is(err, protocol.UnknownSubscription) || errors.Is(err, code.ErrUnknownTopic) {
		return nil
	}
	return err
}
