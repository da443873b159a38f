// Package group is the state machine of a consumer group: its members, the partitions that each owns, and cooperative
// rebalancing, in which only the partitions that move are paused.
//
// It has no clock, lock, goroutine or I/O. A coordinator calls it under a lock with the current time, carries out the
// events that each call returns, and reports when an OWNER record is durable:
//
//	JOIN, HEARTBEAT, RELEASED, LEAVE, connection lost, time
//	   │
//	   ▼                ┌── Assign: the target, balanced, with the fewest moves
//	 Group ─────────────┘
//	   │  EventPush    revoke, assign, lost        ──▶ connection of the member
//	   │  EventWrite   OWNER(partition, epoch + 1) ──▶ log of the partition ──▶ Owned, Failed
//	   └─ EventEnd     the membership is over      ──▶ connection of the member
//
// Each epoch of a partition has one owner, which an OWNER record names before the member is notified. From that
// record on, the partition answers FENCED to earlier epochs, whether or not the previous owner knows that it has lost
// the partition.
package group
