//go:build compat

package compat_test

import (
	"context"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/sasl/scram"

	"github.com/millrace-mq/millrace/test/testenv/system"
)

// addUser uses Kafka's API to add a user with keys for SCRAM-SHA-512, whose ACLs allow every topic except events. It
// returns the name.
func (c clients) addUser(name string) string {
	ctx, cancel := context.WithTimeout(c.t.Context(), system.Patience)
	defer cancel()
	admin := kadm.NewClient(c.producer)
	keys := kadm.UpsertSCRAM{User: name, Mechanism: kadm.ScramSha512, Iterations: 4096, Password: password}
	altered, err := admin.AlterUserSCRAMs(ctx, nil, []kadm.UpsertSCRAM{keys})
	require.NoError(c.t, err)
	require.NoError(c.t, altered.Error())

	for _, acl := range []*kadm.ACLBuilder{
		kadm.NewACLs().Allow("User:" + name).Topics("*"),
		kadm.NewACLs().Deny("User:" + name).Topics(topic),
	} {
		created, err := admin.CreateACLs(ctx, acl.ResourcePatternType(kadm.ACLPatternLiteral).Operations(kadm.OpAll))
		require.NoError(c.t, err)
		require.NoError(c.t, created[0].Err)
	}
	return name
}

// requireUser logs in as a user of addUser, and checks both of its ACLs.
func (c clients) requireUser(name string) {
	ctx, cancel := context.WithTimeout(c.t.Context(), system.Patience)
	defer cancel()
	user, err := kgo.NewClient(kgo.SeedBrokers(c.addr), kgo.SASL(scram.Auth{User: name, Pass: password}.AsSha512Mechanism()))
	require.NoError(c.t, err)
	defer user.Close()
	const allowed = "released" // a topic of startTransactions
	described, err := kadm.NewClient(user).DescribeTopicConfigs(ctx, allowed)
	require.NoError(c.t, err, name)
	require.NoError(c.t, described[0].Err, name)
	denied := user.ProduceSync(ctx, &kgo.Record{Topic: topic, Value: []byte(name)}).FirstErr()
	require.ErrorIs(c.t, denied, kerr.TopicAuthorizationFailed, name)
}
