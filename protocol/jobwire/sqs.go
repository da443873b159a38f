package jobwire

// The names that the SQS gateway shares with the broker and its tools.
const (
	SQSSubscription = "sqs"            // of the topic that has the queue's name
	SQSIDHeader     = "aws.message-id" // holds the MessageId
)
