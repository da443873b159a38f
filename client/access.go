package client

import (
	"context"
	"crypto/rand"
	"errors"
	"iter"
	"time"
	"unicode/utf8"

	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/access"
	"github.com/millrace-mq/millrace/protocol/scram"
)

// PutUser durably creates or changes a user and returns the result. Changing or removing the password closes the
// connections that used the old one. Passwords are not normalized (no SASLprep), so the Logger gets a warning for one
// that is not ASCII.
func (c *Client) PutUser(ctx context.Context, name string, u access.UserChange) (info access.UserInfo, err error) {
	salt := make([]byte, scram.SaltSize)
	if _, err := rand.Read(salt); err != nil {
		return info, err
	}
	m, err := u.Request(salt)
	if err != nil {
		return info, err
	}
	if u.Password != nil && utf8.RuneCountInString(*u.Password) != len(*u.Password) {
		c.peer.Log.Warn("the password has non-ASCII characters and is not normalized (no SASLprep): a client that normalizes it cannot log in", "user", name)
	}
	if m.Salt != "" { // the change sets a password, which needs keys for both SCRAM mechanisms
		return c.defineUser(ctx, name, m, *u.Password)
	}
	err = c.link.Ask(ctx, protocol.OpUserPut, name, &m, &info)
	return info, err
}

// defineUser sends a change that sets a password. The broker gets only keys that are derived from the password, here
// for both SCRAM-SHA-256 and SCRAM-SHA-512.
func (c *Client) defineUser(ctx context.Context, name string, put access.UserPut, password string) (info access.UserInfo, err error) {
	salt := make([]byte, scram.SaltSize)
	if _, err := rand.Read(salt); err != nil {
		return info, err
	}
	m, err := access.WithSHA512(put, password, salt)
	if err == nil {
		err = c.link.Ask(ctx, protocol.OpUserDefine, name, m, &info)
	}
	return info, err
}

// DeleteUser removes a user with their tokens and allow rules, and closes their connections. Deny rules remain.
// Durability and errors are those of PutUser.
func (c *Client) DeleteUser(ctx context.Context, name string) error {
	return c.link.Ask(ctx, protocol.OpUserDelete, name, nil, nil)
}

// Users lists all users by name. An error is yielded last.
func (c *Client) Users(ctx context.Context) iter.Seq2[access.UserInfo, error] {
	name := func(u access.UserInfo) string { return u.Name }
	return listAfter(protocol.OpUserList, "", name, func(after string) ([]access.UserInfo, bool, error) {
		var page access.UserListReply
		err := c.link.Ask(ctx, protocol.OpUserList, "", &protocol.TopicList{After: after}, &page)
		return page.Items, page.More, err
	})
}

// NewToken creates a token for a user. The broker stores only its hash, so the token cannot be retrieved
// later. A zero expires means never. The token is durable when NewToken succeeds.
func (c *Client) NewToken(ctx context.Context, user string, expires time.Time) (token, id string, err error) {
	var random [8 + access.TokenBytes]byte
	if _, err := rand.Read(random[:]); err != nil {
		return "", "", err
	}
	m, token := access.NewToken(random, expires)
	_, err = c.request(ctx, protocol.OpTokenPut, user, m.AppendTo(nil))
	return token, m.ID, err
}

// DeleteToken revokes a token and closes the connections that used it. It returns UnknownUser if the user
// or the token does not exist.
func (c *Client) DeleteToken(ctx context.Context, user, id string) error {
	_, err := c.request(ctx, protocol.OpTokenPut, user, (&access.TokenPut{ID: id}).AppendTo(nil))
	return err
}

// AddRules durably allows or denies rights in addition to the stored rules. After an error, some rules may be stored,
// but no allow rule before all deny rules. The call can be repeated.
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
