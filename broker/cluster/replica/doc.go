// Package replica replicates logs with Raft: one group for each partition and one for the cluster's metadata. It is
// the only package that imports Raft.
//
// The partition's log is the Raft log, and one frame is one entry. A leader appends first, through its Writer, and
// proposes afterwards. Raft sees only indexes and terms; frames travel beside its messages.
//
// # Execution
//
// A Group is a state machine whose inputs are messages, ticks, flushes and calls. Other goroutines only put inputs in
// its mailbox. One worker at a time takes them and runs the group, which writes to the log but waits neither for the
// network nor, except for truncations, rolls and membership changes, for a flush. Slow work (Lead, Resign, copying
// files) runs as a job, one at a time per group. The simulator replaces workers, ticker and transport, and nothing
// else.
//
// # Safety rules
//
//  1. Votes, requests for votes and acknowledgements leave only when the log and the group's term and vote are durable.
//  2. Readers and Writer.Committed follow Raft's commit index.
//  3. A leader that steps down closes its Writer, waits for Resign, and truncates the frames it never proposed, before
//     it takes another message.
//  4. A receiver checks the checksum, index and term of every frame, because the sender's file may have been truncated
//     and rewritten while it was sent.
//  5. Lead is called after the first entry of the term is committed and any copied checkpoint is installed.
//  6. Barrier confirms leadership with a majority.
//  7. The index of a CONF record is durable before the record is written, so a restart finds it. A CONF record proves
//     that the one before it is committed.
//  8. A replica that has lost acknowledged frames stops voting.
//
// # Departures from Raft's contract
//
// Each of these has a test in contract_test.go. Check them when you upgrade the library.
//
// Storage.Entries returns nothing for a follower that waits for its share of the copy rate. Raft then sends an empty
// append, and keeps the follower's position. Entries that are not committed are always returned.
//
// MsgStorageAppendResp is stepped after the write and before the flush. That only makes Raft drop its copy of the
// entries; acknowledgements and votes still wait for the flush.
//
// A snapshot carries the latest committed membership, and not that of its index, because Raft refuses one that does not
// list its receiver. The receiver ignores the older membership records that follow the snapshot.
//
// # Catching up
//
// A snapshot has only the newest checkpoint and the compacted segments. All other segments arrive as ordinary appends.
// The receiver owns the copy rate, because a limit at each sender would grow with the number of nodes.
package replica

// rule names a safety rule that the simulator can switch off, to show that it detects the consequences.
type rule uint8

const (
	_ rule = iota
	ruleFlushBeforeAck
	ruleDurableVote
	ruleQuorumCommit
	ruleCloseWriter
	ruleCutUnproposed
	ruleCheckTerms
	ruleInstallCheckpoint
	ruleConfirmBarrier
	ruleFindChanges
)

// obeys reports whether the node follows a safety rule, which is always so in production. Only the simulator switches a
// rule off, to prove that its checks notice the resulting fault.
func (n *Node) obeys(r rule) bool { return n.omitted != r }
