//go:build clients

package oracle

import (
	"flag"
	"testing"

	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/millrace-mq/millrace/gateway/test/acltest"
	"github.com/millrace-mq/millrace/test/testenv/system"
)

var recordACLs = flag.Bool("record-acls", false, "store the answers of Kafka's authorizer in package acltest")

func TestRecordKafkasAuthorizer(t *testing.T) {
	if !*recordACLs {
		t.Skip("needs -record-acls")
	}
	withLogin := system.FreeAddrs(t, loopback, 1)[0]
	kafka := startKafkaWithSCRAM(t, findJDK(t, "kafka"), withLogin)
	lines := acltest.Run(t, kafka.client(t), func(login ...kgo.Opt) *kgo.Client { return endpoint{withLogin, login}.client(t) })
	acltest.Record(t, lines)
}
