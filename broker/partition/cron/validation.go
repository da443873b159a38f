package cron

import (
	"github.com/millrace-mq/millrace/broker/partition/cron/cronstate"
	"github.com/millrace-mq/millrace/protocol"
)

// noteSchema tells the table which schema the topic has now.
func (c *State) noteSchema() {
	c.Table.SetSchema(cronstate.SchemaID(c.service.schema.Topic.Schema().ID()))
}

// validateDue validates the values of the schedules that are due, or of the named one, so that they can fire.
func (s *Service) validateDue(name string) {
	if s.schema.Topic.Schema() == nil {
		return
	}
	st := s.host.Lock()
	st.Cron().noteSchema()
	values := st.Cron().Table.UnvalidatedDue(st.Now(), name)
	st.Unlock()
	s.validate(values)
}

// validate checks values against the topic's schema, and gives the table the results. The partition must not be locked.
func (s *Service) validate(values []cronstate.Value) {
	if len(values) == 0 {
		return
	}
	for i := range values {
		frame, err := protocol.AppendOpaque(nil, nil, []byte(values[i].Text), 1)
		if err == nil {
			err = s.schema.CheckRecurring(frame)
		}
		values[i].Violation = err
	}
	st := s.host.Lock()
	defer st.Unlock()
	st.Cron().Table.Validated(values)
	st.Cron().Changed(st.Now())
}
