package annotate

// The fields that the requests of transactional producers share.
var (
	txnProducerID = MessageField{"producerID", "u64", "", "from TXN_INIT or the last TXN_END", nil}
	txnEpoch      = MessageField{"epoch", "u16", "", "likewise", nil}
	txnTopic      = MessageField{"topic", "str", "", "", nil}
	txnPartition  = MessageField{"partition", "u32", "", "", nil}
)

// transactionalMessages are the rows of Messages that package txncall has the codecs of.
var transactionalMessages = []MessageSpec{
	{"TxnInit", "takes over the transactional ID in the key: aborts its open transaction, and fences its earlier producers", []MessageField{
		{"timeoutMillis", "u32", "", "of each transaction; 1 ms to 1 hour", nil},
		{"instance", "u64", "", "a random number by which a repeat is recognized; 0 = none", nil},
		{"producerID", "u64", "", "what the caller held until now; 0 for a new process, which is never refused as fenced", nil},
		{"epoch", "u16", "", "likewise", nil}}},
	{"TxnProducer", "what the next transaction is sent with", []MessageField{
		{"producerID", "u64", "", "below 2^63; replaced when the epochs are used up", nil},
		{"epoch", "u16", "", "0 to 32,766; sequences start at 0 in each", nil}}},
	{"TxnAdd", "opens a transaction unless one is open, and lets it write to more partitions", []MessageField{
		txnProducerID, txnEpoch,
		{"verify", "u8", "bool", "refuse unless a transaction is open and has these partitions already", nil},
		{"partitions", "list", "", "at most 250", []MessageField{txnTopic, txnPartition}}}},
	{"TxnAdded", "the partitions accept the transaction's runs", []MessageField{
		{"serial", "u64", "", "of the open transaction", nil}}},
	{"TxnOffsets", "adds partitions as TxnAdd does, and stores a group's offsets in them, which take effect if the transaction commits", []MessageField{
		txnProducerID, txnEpoch,
		{"group", "str", "", "", nil},
		{"items", "list", "", "at most 250", []MessageField{txnTopic, txnPartition,
			{"offset", "u64", "", "the next one to read", nil},
			{"ownerEpoch", "u32", "", "of the member that owns the partition; 0 if it has never had one; 2^32-1 = any owner; 2^32-2 = unless a member owns it", nil},
			{"metadata", "str", "", "the text that a Kafka client attaches", nil}}}}},
	{"TxnEnd", "commits or aborts the open transaction", []MessageField{
		txnProducerID, txnEpoch,
		{"commit", "u8", "bool", "", nil},
		{"raiseEpoch", "u8", "bool", "give the next transaction an epoch of its own, so that no late request can enter it", nil},
		{"serial", "u64", "", "end only this transaction; 0 = the open one", nil}}},
	{"TxnStatus", "a transactional ID and its latest transaction", []MessageField{
		{"id", "str", "", "", nil},
		{"user", "str", "", "who initialized the producer; empty without authentication", nil},
		{"producerID", "u64", "", "", nil},
		{"epoch", "u16", "", "", nil},
		{"state", "u8", "", "0 = none since TXN_INIT, 1 = open, 2 = committed, 3 = aborted", nil},
		{"serial", "u64", "", "counts the ID's transactions from 1", nil},
		{"timeoutMillis", "u32", "", "", nil},
		{"began", "u64", "time", "0 = never", nil},
		{"changed", "u64", "time", "", nil}}},
	{"TxnList", "requests a page of one coordinator's transactional IDs, sorted", []MessageField{
		{"coordinator", "u32", "", "0, or that of the previous reply", nil},
		{"after", "str", "", "empty, or that of the previous reply", nil},
		{"openOnly", "u8", "bool", "only IDs with an open transaction", nil}}},
	{"TxnListing", "a page of transactional IDs; it may be empty although more follow", []MessageField{
		{"more", "u8", "bool", "another page follows", nil},
		{"coordinator", "u32", "", "for the next request", nil},
		{"after", "str", "", "likewise", nil},
		{"items", "list", "", "at most 150", []MessageField{{"txnstatus", "txnstatus", "", "", nil}}}}},
	{"TxnDescribe", "requests the state of the transactional ID in the key", []MessageField{
		{"skip", "u32", "", "0, or next of the previous reply", nil}}},
	{"TxnDescription", "a transactional ID, with a page of the partitions of its open transaction", []MessageField{
		{"txnstatus", "txnstatus", "", "", nil},
		{"next", "u32", "", "skip of the next page; 0 = there is none", nil},
		{"partitions", "list", "", "those that the user may describe", []MessageField{txnTopic, txnPartition}}}},
	{"TxnForce", "aborts the open transaction of the ID in the key or, with a topic, ends one that only this partition still holds", []MessageField{
		{"serial", "u64", "", "without a topic: of the transaction to abort", nil},
		{"topic", "str", "", "needs the right admin on the cluster", nil},
		txnPartition,
		{"producerID", "u64", "", "with a topic: as the partition reports it", nil},
		{"epoch", "u16", "", "likewise", nil},
		{"commit", "u8", "bool", "only with a topic", nil}}},
	{"ProducerList", "requests a page of the producers that a partition of the topic in the key knows, sorted by their IDs", []MessageField{
		txnPartition,
		{"from", "u64", "", "0, or next of the previous reply", nil},
		{"openOnly", "u8", "bool", "only those with an open transaction in the partition", nil},
		{"countFrom", "u64", "", "the first offset of a range in which the reply counts the aborted ones", nil},
		{"countTo", "u64", "", "the offset after that range", nil}}},
	{"ProducerListing", "a page of idempotent and transactional producers", []MessageField{
		{"next", "u64", "", "from of the next page; 0 = there is none", nil},
		{"aborted", "u64", "", "the number of aborted offsets in the requested range", nil},
		{"items", "list", "", "", []MessageField{
			{"producerID", "u64", "", "", nil},
			{"epoch", "u16", "", "", nil},
			{"nextSequence", "u32", "", "", nil},
			{"lastUse", "u64", "time", "0 = unknown", nil},
			{"began", "u64", "time", "of its open transaction in the partition; 0 = none is open", nil},
			{"first", "u64", "", "the offset of that transaction's first message; 2^64-1 = none", nil},
			{"id", "str", "", "its transactional ID, if the user may describe it", nil}}}}},
}
