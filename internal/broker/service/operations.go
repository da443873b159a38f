package service

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"

	"github.com/millrace-mq/millrace/broker"
	"github.com/millrace-mq/millrace/protocol"
)

// operation decodes the arguments of one opcode, validates them and executes the request.
type operation func(c *call, args []byte) (Reply, error)

// operations lists what the service executes. The right that each opcode needs is in protocol.Opcodes.
var operations = map[protocol.Opcode]operation{
	protocol.OpTopicCreate:        decoded((*call).topicCreate),
	protocol.OpTopicAlter:         decoded((*call).topicAlter),
	protocol.OpTopicDelete:        noArgs((*call).topicDelete),
	protocol.OpTopicList:          decoded((*call).topicList),
	protocol.OpTopicDescribe:      noArgs((*call).topicDescribe),
	protocol.OpTopicTrim:          decoded((*call).topicTrim),
	protocol.OpTopicCompact:       decoded((*call).topicCompact),
	protocol.OpOffsets:            decoded((*call).offsets),
	protocol.OpStats:              noArgs((*call).stats),
	protocol.OpHealth:             decoded((*call).health),
	protocol.OpPeek:               decoded((*call).peek),
	protocol.OpSubscriptionCreate: decoded((*call).subscriptionCreate),
	protocol.OpSubscriptionDelete: decoded((*call).subscriptionDelete),
	protocol.OpSubscriptionPause:  decoded((*call).subscriptionPause),
	protocol.OpSubscriptionResume: decoded((*call).subscriptionPause),
	protocol.OpTopicBacklog:       noArgs((*call).topicBacklog),
	protocol.OpSubscriptionList:   decoded((*call).subscriptionList),
	protocol.OpSubscriptionShow:   decoded((*call).subscriptionShow),
	protocol.OpCommitted:          decoded((*call).committed),
	protocol.OpSeek:               decoded((*call).seek),
	protocol.OpGroupList:          decoded((*call).groupList),
	protocol.OpGroupDescribe:      decoded((*call).groupDescribe),
	protocol.OpGroupDelete:        noArgs((*call).groupDelete),
	protocol.OpScheduleCancel:     decoded((*call).scheduleCancel),
	protocol.OpScheduleList:       decoded((*call).scheduleList),
	protocol.OpScheduleFireNow:    decoded((*call).scheduleMove),
	protocol.OpScheduleMove:       decoded((*call).scheduleMove),
	protocol.OpCronPut:            decoded((*call).cronPut),
	protocol.OpCronList:           decoded((*call).cronList),
	protocol.OpCronPause:          decoded((*call).cronPause),
	protocol.OpCronDelete:         decoded((*call).cronDelete),
	protocol.OpTrace:              decoded((*call).trace),
	protocol.OpRoutes:             noArgs((*call).routes),
	protocol.OpUserPut:            decoded((*call).userPut),
	protocol.OpUserList:           decoded((*call).userList),
	protocol.OpUserDelete:         noArgs((*call).userDelete),
	protocol.OpTokenPut:           decoded((*call).tokenPut),
	protocol.OpACLPut:             decoded((*call).aclPut),
	protocol.OpACLList:            decoded((*call).aclList),
	protocol.OpACLDelete:          decoded((*call).aclDelete),
	protocol.OpACLCheck:           decoded((*call).aclCheck),
	protocol.OpClusterBackup:      decoded((*call).clusterBackup),
	protocol.OpBackupRead:         decoded((*call).backupRead),
	protocol.OpClusterVerify:      decoded((*call).clusterVerify),
	protocol.OpClusterStatus:      decoded((*call).clusterStatus),
	protocol.OpClusterChange:      decoded((*call).clusterChange),
	protocol.OpClusterTransfer:    decoded((*call).clusterTransfer),
	protocol.OpConfig:             process,
	protocol.OpLogLevel:           process,
	protocol.OpLogLines:           process,
}

// decoded makes an operation of a method that takes a decoded request.
func decoded[T any, P interface {
	*T
	Decode([]byte) error
}](execute func(*call, P) (Reply, error)) operation {
	return func(c *call, args []byte) (Reply, error) {
		m := P(new(T))
		if err := m.Decode(args); err != nil {
			return nil, err
		}
		return execute(c, m)
	}
}

// noArgs makes an operation of a method that needs only the request's key.
func noArgs(execute func(*call) (Reply, error)) operation {
	return func(c *call, args []byte) (Reply, error) {
		if err := NoArgs(c.opcode, args); err != nil {
			return nil, err
		}
		return execute(c)
	}
}

// call is one request while it executes.
type call struct {
	Session
	ctx    context.Context
	opcode protocol.Opcode
	flags  uint16
	key    string // the topic, group or user
}

// topic returns the topic that the request's key names.
func (c *call) topic() (*broker.Topic, error) { return c.Broker.Topic(c.key) }

// partition returns a partition of the request's topic.
func (c *call) partition(number uint32) (*broker.Partition, error) {
	t, err := c.topic()
	if err != nil {
		return nil, err
	}
	return t.Partition(number)
}

// now is the broker's time in nanoseconds since 1970.
func (c *call) now() int64 { return int64(c.Broker.Now()) }

// NoArgs refuses a payload for an opcode that takes none.
func NoArgs(op protocol.Opcode, args []byte) error {
	if len(args) != 0 {
		return &protocol.Error{Code: protocol.BadRequest, Detail: fmt.Sprintf("%s takes no arguments, got %d bytes", op, len(args))}
	}
	return nil
}

// UnknownFlags refuses flag bits that this version does not define.
func UnknownFlags[T uint8 | uint16](bits T, of string) error {
	digits := 2 * binary.Size(bits)
	return &protocol.Error{Code: protocol.Unsupported, Detail: fmt.Sprintf("undefined flags 0x%0*x of %s", digits, bits, of)}
}

// Interrupted gives TIMEOUT or SHUTTING_DOWN to an error without a code that occurred because ctx ended.
func Interrupted(ctx context.Context, err error) error {
	if err == nil || ctx.Err() == nil || broker.CodeOf(err).Code != protocol.Internal {
		return err
	}
	if errors.Is(ctx.Err(), context.DeadlineExceeded) {
		return &protocol.Error{Code: protocol.Timeout, Detail: err.Error()}
	}
	return &protocol.Error{Code: protocol.ShuttingDown, Detail: err.Error()}
}
