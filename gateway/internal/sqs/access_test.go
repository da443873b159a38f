package sqs_test

import (
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net"
	"net/http"
	"net/netip"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
	"time"

	"github.com/aws/aws-sdk-go-v2/aws"
	v4 "github.com/aws/aws-sdk-go-v2/aws/signer/v4"
	sdk "github.com/aws/aws-sdk-go-v2/service/sqs"
	"github.com/aws/aws-sdk-go-v2/service/sqs/types"
	smithyhttp "github.com/aws/smithy-go/transport/http"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/broker/auth"
	"github.com/millrace-mq/millrace/broker/auth/guard"
	"github.com/millrace-mq/millrace/broker/brokertest"
	"github.com/millrace-mq/millrace/broker/metrics"
	"github.com/millrace-mq/millrace/broker/server"
	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/gateway/internal/sqs"
	"github.com/millrace-mq/millrace/gateway/internal/upstream"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/access"
	"github.com/millrace-mq/millrace/protocol/scram"
	"github.com/millrace-mq/millrace/storage/vfs"
	"github.com/millrace-mq/millrace/test/testenv"
	"github.com/millrace-mq/millrace/test/testenv/memnet"
	"github.com/millrace-mq/millrace/test/testenv/system"
)

// authFixture is a gateway in front of a broker with authentication. Each user has an access key of the same name.
type authFixture struct {
	endpoint
	admin  *client.Client
	audit  *system.Output
	keys   string // the file
	broker upstream.Config
}

// clientAddr is where the gateway sees its clients.
var clientAddr = &net.TCPAddr{IP: net.IPv4(192, 0, 2, 7), Port: 4711}

type remoteListener struct{ net.Listener }
type remoteConn struct{ net.Conn }

func (remoteConn) RemoteAddr() net.Addr { return clientAddr }

func (l remoteListener) Accept() (net.Conn, error) {
	c, err := l.Listener.Accept()
	return remoteConn{c}, err
}

func withAuthentication(t *testing.T, test func(*testing.T, authFixture)) {
	testenv.Run(t, func(t *testing.T) {
		s := authFixture{audit: &system.Output{}, keys: filepath.Join(t.TempDir(), "keys")}
		g := must(guard.Open(vfs.NewMem(), func() int64 { return time.Now().UnixNano() }, slog.New(slog.NewTextHandler(s.audit, nil))))
		root := must((&access.UserChange{New: true, Roles: new(access.RoleAdmin)}).Request(nil))
		v := must(scram.Derive(secret, []byte("0123456789abcdef"), scram.MinIterations))
		root.What, root.Iterations, root.Salt, root.StoredKey, root.ServerKey = root.What|access.UserPassword, v.Iterations, string(v.Salt), string(v.StoredKey[:]), string(v.ServerKey[:])
		require.NoError(t, g.Change(func(table *auth.Table) (*auth.Table, error) {
			next, _, err := table.PutUser("root", &root, 0)
			return next, err
		}))
		b := testenv.Start(t, brokertest.Options{Server: func(o *server.Options) {
			o.Auth, o.Guard, o.Proxies = true, g, []netip.Prefix{netip.MustParsePrefix("127.0.0.0/8")}
		}})
		s.admin = b.Client(client.User("root", secret), client.Dialer(func(ctx context.Context, network, addr string) (net.Conn, error) {
			c, err := b.Dial(ctx, network, addr)
			if err == nil {
				_, err = c.Write([]byte("\r\n\r\n\x00\r\nQUIT\n\x20\x00\x00\x00")) // the PROXY header of the proxy itself
			}
			return c, err
		}))
		keys := "stale " + secret + " a-token-that-nobody-has\n"
		for user, role := range map[string]access.Roles{"owner": access.RoleAdmin, "sender": access.RoleProducer, "worker": access.RoleConsumer} {
			must(s.admin.PutUser(t.Context(), user, access.UserChange{New: true, Roles: &role}))
			token, _, err := s.admin.NewToken(t.Context(), user, time.Time{})
			require.NoError(t, err)
			keys += user + " " + secret + " " + token + "\n"
		}
		require.NoError(t, os.WriteFile(s.keys, []byte(keys), 0o600))
		s.broker = upstream.Config{Addr: b.Addr(), Dial: b.Dial, Proxy: true}
		s.endpoint = serveOn(t, remoteListener{must(memnet.Listen("127.0.0.1:0"))}, s.broker, must(sqs.LoadKeys(s.keys)),
			func(c *sqs.Config) { c.Log = slog.New(slog.NewTextHandler(s.audit, nil)) })
		test(t, s)
	})
}

// refusal returns the HTTP status and the code of an error.
func refusal[T any](out T, err error) string {
	if response, ok := errors.AsType[*smithyhttp.ResponseError](err); ok {
		return fmt.Sprint(response.HTTPStatusCode(), " ", errorCode(out, err))
	}
	return errorCode(out, err)
}

// skewed signs with a clock that is wrong by d.
type skewed struct {
	sdk.HTTPSignerV4
	d time.Duration
}

func (s skewed) SignHTTP(ctx context.Context, c aws.Credentials, r *http.Request, hash, service, region string, at time.Time, o ...func(*v4.SignerOptions)) error {
	return s.HTTPSignerV4.SignHTTP(ctx, c, r, hash, service, region, at.Add(s.d), o...)
}

// tampering changes a request after it was signed.
type tampering func(*http.Request)

func (change tampering) Do(r *http.Request) (*http.Response, error) {
	change(r)
	return web.Do(r)
}

func TestBadCredentialsGetTheErrorsOfSQS(t *testing.T) {
	withAuthentication(t, func(t *testing.T, s authFixture) {
		owner := s.as("owner", secret)
		q := owner.create("jobs", nil)
		send := func(e endpoint, options ...func(*sdk.Options)) string {
			return refusal(e.SendMessage(t.Context(), &sdk.SendMessageInput{QueueUrl: q, MessageBody: new("pay 1")}, options...))
		}
		skew := func(d time.Duration) endpoint {
			e := owner
			e.Client = sdk.New(e.Options(), once, func(o *sdk.Options) { o.HTTPSignerV4, o.AuthSchemes = skewed{v4.NewSigner(), d}, nil })
			return e
		}
		tamper := func(change tampering) func(*sdk.Options) { return func(o *sdk.Options) { o.HTTPClient = change } }
		require.Equal(t, "403 SignatureDoesNotMatch", send(s.as("owner", secret+"x")))
		require.Equal(t, "403 InvalidClientTokenId", send(s.as("nobody", secret)))
		require.Equal(t, "403 InvalidClientTokenId", send(s.as("stale", secret)))
		require.Equal(t, "403 MissingAuthenticationToken", send(owner, tamper(func(r *http.Request) { r.Header.Del("Authorization") })))
		require.Equal(t, "403 SignatureDoesNotMatch", send(owner, tamper(func(r *http.Request) { r.Header.Set("X-Amz-Target", "AmazonSQS.PurgeQueue") })))
		require.Equal(t, "403 SignatureDoesNotMatch", send(owner, tamper(func(r *http.Request) {
			r.Body = io.NopCloser(strings.NewReader(strings.Replace(string(must(io.ReadAll(r.Body))), "pay 1", "pay 9", 1)))
		})))
		require.Equal(t, "400 RequestExpired", send(skew(-16*time.Minute)))
		require.Equal(t, "400 RequestExpired", send(skew(16*time.Minute)))
		require.Equal(t, "0 0 0", owner.counts(q))
		require.Empty(t, send(skew(-14*time.Minute)))

		require.Equal(t, 1, strings.Count(s.audit.String(), "error=SignatureDoesNotMatch access_key=owner peer="+clientAddr.String()))
		var scraped strings.Builder
		out := metrics.NewWriter(&scraped, nil)
		s.server.WriteMetrics(out)
		must(out.Close())
		require.Contains(t, scraped.String(), `auth_failures_total{error="SignatureDoesNotMatch"} 3`)
		testenv.Sleep(time.Second)
		send(s.as(secret, "owner"))
		require.NotContains(t, s.audit.String(), secret)
	})
}

func TestRightsAreThoseOfTheKeysUserAndAreAudited(t *testing.T) {
	withAuthentication(t, func(t *testing.T, s authFixture) {
		const denied = "403 AccessDenied"
		ctx, owner, sender, worker := t.Context(), s.as("owner", secret), s.as("sender", secret), s.as("worker", secret)
		q := owner.create("jobs", nil)
		require.Equal(t, q, must(sender.GetQueueUrl(ctx, &sdk.GetQueueUrlInput{QueueName: new("jobs")})).QueueUrl)
		sender.send(q, "a")
		m := worker.one(q)

		require.Equal(t, denied, refusal(sender.ReceiveMessage(ctx, &sdk.ReceiveMessageInput{QueueUrl: q})))
		require.Equal(t, denied, refusal(sender.DeleteMessageBatch(ctx, &sdk.DeleteMessageBatchInput{QueueUrl: q,
			Entries: []types.DeleteMessageBatchRequestEntry{{Id: new("a"), ReceiptHandle: m.ReceiptHandle}}})))
		require.Equal(t, denied, refusal(sender.PurgeQueue(ctx, &sdk.PurgeQueueInput{QueueUrl: q})))
		require.Equal(t, denied, refusal(sender.TagQueue(ctx, &sdk.TagQueueInput{QueueUrl: q, Tags: map[string]string{"a": "b"}})))
		testenv.Sleep(time.Second) // the audit log has a rate limit
		require.Equal(t, denied, refusal(worker.SendMessage(ctx, &sdk.SendMessageInput{QueueUrl: q, MessageBody: new("b")})))
		require.Equal(t, denied, refusal(worker.CreateQueue(ctx, &sdk.CreateQueueInput{QueueName: new("other")})))
		require.Equal(t, denied, refusal(worker.DeleteQueue(ctx, &sdk.DeleteQueueInput{QueueUrl: q})))
		require.Equal(t, "0 1 0", worker.counts(q))
		require.Empty(t, worker.delete(q, m))

		require.NoError(t, s.admin.DeleteUser(ctx, "sender"))
		testenv.Sleep(time.Second)
		require.Equal(t, "403 InvalidClientTokenId", refusal(sender.SendMessage(ctx, &sdk.SendMessageInput{QueueUrl: q, MessageBody: new("b")})))

		must(owner.DeleteQueue(ctx, &sdk.DeleteQueueInput{QueueUrl: q}))
		testenv.Sleep(time.Second)
		for _, record := range []string{"audit=auth user=sender peer=%s", "audit=denied user=worker peer=%s what=TOPIC_DELETE", "audit=destroyed user=owner peer=%s what=TOPIC_DELETE on=jobs"} {
			require.Contains(t, s.audit.String(), fmt.Sprintf(record, clientAddr))
		}
	})
}

func TestSignaturesAndReloadedKeys(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		b, file := testenv.Start(t), filepath.Join(t.TempDir(), "keys")
		write := func(text string) { require.NoError(t, os.WriteFile(file, []byte(text), 0o600)) }
		write("\ufeff# workers\r\nKEY " + secret + " token\r\n")
		e := serve(t, upstream.Config{Addr: b.Addr(), Dial: b.Dial}, must(sqs.LoadKeys(file)))
		list := func(e endpoint) string { return errorCode(e.ListQueues(t.Context(), &sdk.ListQueuesInput{})) }
		require.Empty(t, list(e))
		require.Equal(t, "SignatureDoesNotMatch", list(e.as("KEY", secret+"x")))
		require.Equal(t, "InvalidClientTokenId", list(e.as("NEW", secret)))
		require.Contains(t, e.post("/", "Action=ListQueues"), "<Code>MissingAuthenticationToken<")
		require.Contains(t, e.post("/", "Action=ListQueues", "X-Amz-Date", "19991231T234000Z", "Authorization",
			"AWS4-HMAC-SHA256 Credential=KEY/19991231/eu-west-1/sqs/aws4_request, SignedHeaders=host, Signature=00"), "<Code>RequestExpired<")
		write("broken")
		testenv.Sleep(3 * time.Second)
		require.Empty(t, list(e))
		write("NEW " + secret + " token")
		testenv.Sleep(3 * time.Second)
		require.Equal(t, []string{"InvalidClientTokenId", ""}, []string{list(e), list(e.as("NEW", secret))})
	})
}

func TestEmptyKeysFileCountsOnlyIfItStaysEmpty(t *testing.T) {
	withAuthentication(t, func(t *testing.T, s authFixture) {
		list := func() string { return errorCode(s.as("owner", secret).ListQueues(t.Context(), &sdk.ListQueuesInput{})) }
		require.NoError(t, os.Truncate(s.keys, 0))
		testenv.Sleep(3 * time.Second)
		require.Empty(t, list())
		testenv.Sleep(2 * time.Second)
		require.Equal(t, "InvalidClientTokenId", list())
		_, err := sqs.LoadKeys(s.keys)
		require.ErrorContains(t, err, "has no access keys")
	})
}

func TestNewTokenOfAKeyDoesNotFailItsWaitingReceives(t *testing.T) {
	withAuthentication(t, func(t *testing.T, s authFixture) {
		owner := s.as("owner", secret)
		q := owner.create("jobs", nil)
		received := make(chan string)
		go func() {
			out, err := s.as("worker", secret).ReceiveMessage(t.Context(), &sdk.ReceiveMessageInput{QueueUrl: q, WaitTimeSeconds: 20})
			received <- errorCode(out, err)
		}()
		token, _, err := s.admin.NewToken(t.Context(), "worker", time.Time{})
		require.NoError(t, err)
		keys := regexp.MustCompile(`(?m)^worker .*`).ReplaceAllLiteral(must(os.ReadFile(s.keys)), []byte("worker "+secret+" "+token))
		require.NoError(t, os.WriteFile(s.keys, keys, 0o600))
		testenv.Sleep(3 * time.Second)
		owner.send(q, "a")
		require.Empty(t, <-received)
		require.Equal(t, "0 1 0", owner.counts(q))
	})
}

func TestRefusedCreateQueueLeavesNoTopic(t *testing.T) {
	withAuthentication(t, func(t *testing.T, s authFixture) {
		require.Equal(t, "403 AccessDenied", refusal(s.as("sender", secret).CreateQueue(t.Context(), &sdk.CreateQueueInput{QueueName: new("jobs")})))
		_, err := s.admin.DescribeTopic(t.Context(), "jobs")
		require.ErrorIs(t, err, protocol.UnknownTopic)
	})
}

func TestRefusedRedrivePolicyChangesNothing(t *testing.T) {
	withAuthentication(t, func(t *testing.T, s authFixture) {
		ctx, owner, worker := t.Context(), s.as("owner", secret), s.as("worker", secret)
		allow := func(topic string, rights ...protocol.Right) {
			require.NoError(t, s.admin.PutRule(ctx, access.Rule{Name: "worker", Resource: access.ResourceTopic, Pattern: topic, Rights: access.RightsOf(rights...)}))
		}
		owner.create("dead", nil)
		q := owner.create("old", nil)
		allow("new", protocol.RightCreate)
		allow("old", protocol.RightAlter)
		attributes := map[string]string{"MessageRetentionPeriod": "60", "RedrivePolicy": `{"deadLetterTargetArn":"arn:aws:sqs:eu-west-1:000000000000:dead"}`}
		create, set := &sdk.CreateQueueInput{QueueName: new("new"), Attributes: attributes}, &sdk.SetQueueAttributesInput{QueueUrl: q, Attributes: attributes}
		before := owner.attributes(q)

		require.Equal(t, "403 AccessDenied", refusal(worker.CreateQueue(ctx, create)))
		_, err := s.admin.DescribeTopic(ctx, "new")
		assert.ErrorIs(t, err, protocol.UnknownTopic)
		require.Equal(t, "403 AccessDenied", refusal(worker.SetQueueAttributes(ctx, set)))
		require.Equal(t, before, owner.attributes(q))

		allow("dead", protocol.RightWrite)
		must(worker.SetQueueAttributes(ctx, set))
		require.Equal(t, "345600", worker.attributes(worker.create("new", map[string]string{"RedrivePolicy": attributes["RedrivePolicy"]}))["MessageRetentionPeriod"])
		require.Len(t, must(owner.ListDeadLetterSourceQueues(ctx, &sdk.ListDeadLetterSourceQueuesInput{QueueUrl: new("/dead")})).QueueUrls, 2)
	})
}

func TestProducerReadsAttributesWithDescribeOnTheGroup(t *testing.T) {
	withAuthentication(t, func(t *testing.T, s authFixture) {
		q, sender := s.as("owner", secret).create("jobs", nil), s.as("sender", secret)
		require.Equal(t, "403 AccessDenied", refusal(sender.GetQueueAttributes(t.Context(), &sdk.GetQueueAttributesInput{QueueUrl: q})))
		require.Equal(t, "403 AccessDenied", refusal(sender.ListDeadLetterSourceQueues(t.Context(), &sdk.ListDeadLetterSourceQueuesInput{QueueUrl: q})))
		require.NoError(t, s.admin.PutRule(t.Context(), access.Rule{Name: "sender", Resource: access.ResourceGroup, Pattern: "sqs", Rights: access.RightsOf(protocol.RightDescribe)}))
		require.Equal(t, "0 0 0", sender.counts(q))
	})
}

func TestLongerRetentionNeedsNoRightToDescribeGroups(t *testing.T) {
	withAuthentication(t, func(t *testing.T, s authFixture) {
		must(s.admin.CreateTopic(t.Context(), "jobs", nil, false)) // a retention of 7 days, and no ttl
		q, sender := s.as("owner", secret).create("jobs", nil), s.as("sender", secret)
		require.NoError(t, s.admin.PutRule(t.Context(), access.Rule{Name: "sender", Resource: access.ResourceTopic, Pattern: "jobs", Rights: access.RightsOf(protocol.RightRead, protocol.RightAlter)}))
		require.NoError(t, s.admin.PutRule(t.Context(), access.Rule{Name: "sender", Resource: access.ResourceGroup, Pattern: "sqs", Rights: access.RightsOf(protocol.RightCreate)}))
		require.Empty(t, sender.set(q, "MessageRetentionPeriod", "700000"))
	})
}

func TestDeniedCreateQueueLeavesNoTopic(t *testing.T) {
	withAuthentication(t, func(t *testing.T, s authFixture) {
		require.NoError(t, s.admin.PutRule(t.Context(), access.Rule{Name: "sender", Resource: access.ResourceTopic, Pattern: "jobs", Rights: access.AllRights}))
		require.Equal(t, "403 AccessDenied", refusal(s.as("sender", secret).CreateQueue(t.Context(), &sdk.CreateQueueInput{QueueName: new("jobs")})))
		_, err := s.admin.DescribeTopic(t.Context(), "jobs")
		require.ErrorIs(t, err, protocol.UnknownTopic)
	})
}

func TestMoveTaskNeedsTheRightToReadTheLetters(t *testing.T) {
	withAuthentication(t, func(t *testing.T, s authFixture) {
		owner := s.as("owner", secret)
		_, q := owner.withDeadLetters()
		owner.fail(q, "a")
		allow := func(on access.Resource, rights access.Rights) {
			require.NoError(t, s.admin.PutRule(t.Context(), access.Rule{Name: "sender", Resource: on, Match: access.MatchPrefix, Rights: rights}))
		}
		allow(access.ResourceTopic, access.AllRights)
		allow(access.ResourceGroup, access.RightsOf(protocol.RightDescribe, protocol.RightCreate))
		require.Equal(t, "403 AccessDenied", refusal(s.as("sender", secret).startMove("", 0)))
		allow(access.ResourceGroup, access.AllRights)
		require.Equal(t, "COMPLETED 1/1", s.as("sender", secret).move(""))
	})
}

func TestActionMustBeSigned(t *testing.T) {
	withAuthentication(t, func(t *testing.T, s authFixture) {
		r := must(http.NewRequest(http.MethodPost, s.url+"/", nil))
		key, hash := aws.Credentials{AccessKeyID: "owner", SecretAccessKey: secret}, fmt.Sprintf("%x", sha256.Sum256(nil))
		post := func() string {
			require.NoError(t, v4.NewSigner().SignHTTP(t.Context(), key, r, hash, "sqs", "eu-west-1", time.Now()))
			return s.post("/", "", "X-Amz-Target", "AmazonSQS.ListQueues", "Authorization", r.Header.Get("Authorization"), "X-Amz-Date", r.Header.Get("X-Amz-Date"))
		}
		require.Contains(t, post(), "#IncompleteSignature")
		r.Header.Set("X-Amz-Target", "AmazonSQS.ListQueues")
		require.JSONEq(t, "{}", post())
	})
}

func TestReadersThatTheUserMayNotSeeAreSpared(t *testing.T) {
	withAuthentication(t, func(t *testing.T, s authFixture) {
		ctx, q, sender := t.Context(), s.as("owner", secret).create("jobs", nil), s.as("sender", secret)
		require.NoError(t, s.admin.PutRule(ctx, access.Rule{Name: "sender", Resource: access.ResourceTopic, Pattern: "jobs", Rights: access.RightsOf(protocol.RightDelete)}))
		require.NoError(t, s.admin.PutRule(ctx, access.Rule{Name: "sender", Resource: access.ResourceGroup, Pattern: "sqs", Rights: access.RightsOf(protocol.RightDescribe)}))
		require.NoError(t, s.admin.CommitGroup(ctx, "readers", "jobs", map[uint32]uint64{0: 0}))
		_, err := sender.DeleteQueue(ctx, &sdk.DeleteQueueInput{QueueUrl: q})
		require.ErrorContains(t, err, `the consumer group "?"`)
		must(s.admin.CreateSubscription(ctx, "jobs", protocol.SubscriptionSpec{Name: "billing"}, false))
		_, err = sender.DeleteQueue(ctx, &sdk.DeleteQueueInput{QueueUrl: q})
		require.ErrorContains(t, err, `the queue "?"`)
	})
}

func TestSignatureForSTSAllowsOnlyGetCallerIdentity(t *testing.T) {
	withAuthentication(t, func(t *testing.T, s authFixture) {
		key, hash := aws.Credentials{AccessKeyID: "owner", SecretAccessKey: secret}, fmt.Sprintf("%x", sha256.Sum256(nil))
		for path, want := range map[string]string{"/?Action=GetCallerIdentity": "<Arn>arn:aws:iam::000000000000:user/owner<", "/?Action=ListQueues": "<Code>InvalidAction<"} {
			r := must(http.NewRequest(http.MethodPost, s.url+path, nil))
			require.NoError(t, v4.NewSigner().SignHTTP(t.Context(), key, r, hash, "sts", "eu-west-1", time.Now()))
			require.Contains(t, s.post(path, "", "Authorization", r.Header.Get("Authorization"), "X-Amz-Date", r.Header.Get("X-Amz-Date")), want)
		}
	})
}

func TestRulesWithAHostApplyToTheClientsAddress(t *testing.T) {
	withAuthentication(t, func(t *testing.T, s authFixture) {
		owner, worker := s.as("owner", secret), s.as("worker", secret)
		require.NoError(t, s.admin.AddRules(t.Context(),
			access.Rule{Name: "worker", Pattern: "client", Rights: access.AllRights, Host: clientAddr.IP.String()},
			access.Rule{Name: "worker", Pattern: "gateway", Rights: access.AllRights, Host: "127.0.0.1"}))
		worker.send(owner.create("client", nil), "a")
		forbidden := &sdk.SendMessageInput{QueueUrl: owner.create("gateway", nil), MessageBody: new("b")}
		require.Equal(t, "403 AccessDenied", refusal(worker.SendMessage(t.Context(), forbidden)))
	})
}
