package client

import (
	"context"
	"errors"
	"iter"

	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/access"
)

// AddRules durably allows or denies rights in addition to the stored rules. It can be repeated after an error.
func (c *Client) AddRules(ctx context.Context, rules ...access.Rule) error {
	for i := range rules {
		if err := rules[i].Check(); err != nil {
			return err
		}
	}
	return c.changeRules(ctx, access.Add, access.DeniesFirst(rules)...)
}

// RemoveRights undoes AddRules: it removes the rights of r from the stored rule, and the rule with its last right.
// Native rights and Kafka's operations are removed separately. Rights that the rule does not have are ignored.
func (c *Client) RemoveRights(ctx context.Context, r access.Rule) error {
	return c.changeRules(ctx, access.Remove, r)
}

// PutRule stores a rule in place of those that differ from it only in their rights. To keep their rights, use AddRules.
// Activity that is no longer allowed ends immediately. The rule is durable when PutRule returns nil.
func (c *Client) PutRule(ctx context.Context, r access.Rule) error {
	return c.changeRules(ctx, access.Replace, r)
}

// DeleteRule removes the rules that match r, ignoring its rights. It returns UnknownUser if there is none.
func (c *Client) DeleteRule(ctx context.Context, r access.Rule) error {
	err := c.changeRules(ctx, access.Delete, r)
	goneAfterALostAnswer := errors.Is(err, protocol.UnknownOutcome) && errors.Is(err, protocol.UnknownUser)
	if goneAfterALostAnswer {
		return nil
	}
	return err
}

// changeRules applies an action to rules, in as many requests as their size needs.
func (c *Client) changeRules(ctx context.Context, action access.Action, changes ...access.Rule) error {
	for len(changes) > 0 {
		batch := access.RuleChange{Action: action, Items: access.Batch(changes)}
		if err := c.link.Ask(ctx, protocol.OpRuleChange, "", &batch, nil); err != nil {
			return err
		}
		changes = changes[len(batch.Items):]
	}
	return nil
}

// Rules lists all rules, the oldest first. An error is yielded last.
func (c *Client) Rules(ctx context.Context) iter.Seq2[access.Rule, error] {
	return func(yield func(access.Rule, error) bool) {
		rules, err := access.ListRules(func(from *access.RuleList, page *access.RulePage) error {
			return c.link.Ask(ctx, protocol.OpRuleList, "", from, page)
		})
		if err != nil {
			yield(access.Rule{}, err)
			return
		}
		for _, r := range rules {
			if !yield(r, nil) {
				return
			}
		}
	}
}

// CheckAccess reports whether a user has a right, and why. It returns UnknownUser if there is no such user.
func (c *Client) CheckAccess(ctx context.Context, user string, m access.RuleCheck) (answer access.RuleCheckReply, err error) {
	err = c.link.Ask(ctx, protocol.OpRuleCheck, user, &access.HostCheck{Host: m.Host, Check: m}, &answer)
	return answer, err
}
