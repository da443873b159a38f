package reader

import (
	"errors"

	"github.com/millrace-mq/millrace/protocol"
)

// DefaultCredit is the default of Config.Credit.
const DefaultCredit = 8 << 20

// NewConfig applies options to the defaults of a read.
func NewConfig[Option ~func(*Config) error](topic string, opts []Option) (*Config, error) {
	c := &Config{Topic: topic, From: protocol.Start, Credit: DefaultCredit}
	var errs []error
	for _, o := range opts {
		errs = append(errs, o(c))
	}
	if c.Bounded && c.CaughtUp != nil {
		errs = append(errs, &protocol.Error{Code: protocol.BadRequest,
			Detail: "OnCaughtUp cannot be used with Until, which ends the loop instead of following the topic"})
	}
	if err := errors.Join(errs...); err != nil {
		return nil, err
	}
	return c, protocol.ValidTopic(topic)
}
