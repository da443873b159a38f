package model

import "slices"

// ReplicaSize is the bytes of the frames that one node has of a partition.
type ReplicaSize struct {
	Node  string
	Bytes int64
}

// ReplicaSizes are the replicas of one partition.
type ReplicaSizes []ReplicaSize

// Agree reports whether all have the same size.
func (sizes ReplicaSizes) Agree() bool {
	return !slices.ContainsFunc(sizes, func(s ReplicaSize) bool { return s.Bytes != sizes[0].Bytes })
}

// Check judges replicas that have had time to copy from their leader.
func (sizes ReplicaSizes) Check(partition string) (v Verdict) {
	v.Require(sizes.Agree(), "replicas/size", "the replicas of %s keep different sizes: %v", partition, sizes)
	return v
}
