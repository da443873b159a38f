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
