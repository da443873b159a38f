package adminwire

// Action is what a Change does.
type Action uint8

// The actions.
const (
	Move         Action = 1 // the partition's replica on Node goes to To; if they are equal, it is copied afresh
	CancelMove   Action = 2 // the partition keeps the replicas that it had
	Remove       Action = 3 // the replicas of Node go to other nodes, and then it stops being a member
	Shrink       Action = 4 // Remove, even if fewer copies remain
	CancelRemove Action = 5 // Node stays, with the replicas that it still has
)

// Change starts or cancels the move of a replica of the key's topic or, without a key, the removal of a node. The reply
// comes when the change is recorded, and CLUSTER_STATUS shows the progress. Repeating it is safe.
//
//wire:message name=ClusterChange,label=CLUSTER_CHANGE
type Change struct {
	Action    Action // 1 move, 2 cancel a move, 3 remove, 4 remove even if fewer copies remain, 5 cancel a removal
	Partition uint32 // of a move
	Node      string // the node that gives up the replica, or that is removed: an address, or at least four digits of its id
	To        string // the node that gets the replica, named likewise
}

// ChangeReply confirms that the change is recorded.
//
//wire:message name=ClusterChangeReply,label=CLUSTER_CHANGE reply
type ChangeReply struct {
	Node    string // id of the node that gets the replica, or that is removed; empty if a move was cancelled
	Changed bool   // there was a change to record: it was neither done nor in progress
}
