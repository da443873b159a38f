package jobwire

// This file has the flags of POOL_SUBSCRIBE that only the HTTP API and the gateway set.

// FlagObserve makes a pool subscription that only gets reports. It leases nothing, and does not count as a consumer or as a
// use of the queue.
const FlagObserve uint16 = 1 << 8

// FlagLeave makes a pool subscription that only says that the detached worker with its name has stopped, so that the
// diagnosis no longer counts it.
const FlagLeave uint16 = 1 << 9

// FlagKeyBatches lets one request of a pool subscription lease several messages of a key from an ordered queue, in order.
// The key is busy until all of their leases have ended.
const FlagKeyBatches uint16 = 1 << 10
