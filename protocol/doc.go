// Package protocol defines the errors, positions and settings that applications use with
// [github.com/millrace-mq/millrace/client], and the wire format of millrace. The first three sections list the names
// that most applications need.
//
// # Errors
//
// A request that the broker refuses returns an [*Error]. Match its [Code] with errors.Is:
//
//	if errors.Is(err, protocol.UnknownTopic) { … }
//
// [AsError] gives the details, such as the limit that was exceeded and its setting. [Error.Retriable] reports whether
// another attempt can succeed. After [UnknownOutcome], the request may or may not have taken effect.
//
// # Positions and messages
//
// A [Position] says where reading starts or ends: [Start], [End], [At] an offset, [Since] a time, or the [Last] n
// messages.
//
//	c.Read(ctx, "orders", client.From(protocol.Last(10)), client.Until(protocol.End))
//
// An [Address] identifies a stored message, and a [Ticket] a batch of delayed messages. [MessageState] says how far a
// queue has processed a message.
//
// # Settings
//
// [Level] is the durability of a publish, and [Lane] is the priority of a message. [RetentionPolicy], [Cleanup],
// [Compression], [KeyHash] and [ReplicaAck] are values of topic settings. The client's options build the lists
// [TopicSettings] and [SubscriptionSettings], and the broker reports them in [TopicInfo] and [SubscriptionInfo].
// In these names, "subscription" means a queue.
//
// Users, tokens and access rules are in [github.com/millrace-mq/millrace/protocol/access].
//
// # Wire format
//
// Most other names are for authors of clients and tools. The package encodes and decodes frames, and has no socket,
// file or goroutine. DATA frames have the same bytes on the wire and on disk.
//
// Every frame starts with the same 29-byte header and is exactly 29 + keySize + payloadSize bytes long:
//
//	 0        1                 9                 17        21            25           29
//	| magic  | timestamp u64   | offset u64      | keySize | payloadSize | recordCount |  key … | payload … |
//	|  u8    |                 |                 |  u32    |   u32       |   u32       |
//
// All integers are big-endian. The high nibble of magic is the class, and the low nibble is the version (1). The
// meaning of timestamp, offset and recordCount depends on the class, as defined by the table Classes. Package
// annotate decodes frames for display with these tables and its own, and docs/reference/protocol.md is generated from both.
//
// A DATA frame carries no connection state. The handle or subscription is in the PRODUCE or DELIVER header that
// precedes a run of DATA frames, so frames are stored and sent unchanged.
package protocol
