package jobwire

// The names that the SQS gateway shares with the broker and its tools.
const (
	SQSSubscription = "sqs"            // of the topic that has the queue's name
	SQSIDHeader     = "aws.message-id" // holds the MessageId
)

// SQSMaxMessageBytes is the max_message_bytes of the topics that the SQS gateway creates, by which they are recognized.
// Beyond SQS's 1 MiB, it leaves room for a key, and for the headers of the gateway and of a dead letter.
const SQSMaxMessageBytes = 1<<20 + 128<<10
