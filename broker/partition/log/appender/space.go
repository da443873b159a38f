package appender

import (
	"errors"

	"github.com/millrace-mq/millrace/broker/cluster/clusterapi"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/storage"
)

// DiskFull reports whether this node or one of the partition's followers refuses messages for lack of space.
func (a *Appender) DiskFull() bool {
	if a.log.Node.DiskFull() {
		return true
	}
	w, replicated := a.writer.(clusterapi.ReplicaWriter)
	return replicated && w.FollowerFull()
}

// claimFinishing claims bytes of the disk's reserve for an append that finishes accepted work. In a cluster, the
// followers must have room for it too. The caller calls release after the append.
func (a *Appender) claimFinishing(bytes int64) (release func(), err error) {
	release, err = a.log.Node.Store.ClaimReserve(bytes)
	if err != nil {
		return nil, err
	}
	if w, replicated := a.writer.(clusterapi.ReplicaWriter); replicated {
		if err := w.AdmitFinishing(); err != nil {
			release()
			return nil, err
		}
	}
	return release, nil
}

// NoSpaceToLease reports whether leases must stop. Jobs that cannot end are leased again and again, and their records
// would use up the space that a trim needs.
func (a *Appender) NoSpaceToLease() bool {
	if w, replicated := a.writer.(clusterapi.ReplicaWriter); replicated && !w.MajorityCanLease() {
		return true
	}
	return a.log.Node.DiskFull() && a.log.Node.Store.ReserveLeft() < clusterapi.KeptForDeletions
}

// JobsLackSpace reports whether the disk is so full that the result or the next steps of a typical job cannot be
// stored.
func (a *Appender) JobsLackSpace() bool {
	const usualEnding = 256 << 10 // bytes
	if !a.DiskFull() {
		return false
	}
	release, err := a.claimFinishing(usualEnding)
	if err == nil {
		release()
	}
	return LacksSpace(err)
}

// LacksSpace reports whether an append was refused for this node's disk or for those of the followers.
func LacksSpace(err error) bool {
	return errors.Is(err, storage.ErrNoSpace) || errors.Is(err, protocol.NoSpace)
}

// NeedsFullFollowers reports whether no majority can be reached without a follower whose disk is full.
func (a *Appender) NeedsFullFollowers() bool {
	w, replicated := a.writer.(clusterapi.ReplicaWriter)
	return replicated && w.NeedsFullFollowers()
}
