package broker

// rememberedIDs returns, for the statistics, how many message IDs the partitions that this node serves remember in
// order to drop duplicates.
func (b *Broker) rememberedIDs() (n uint64) {
	for _, t := range b.Topics() {
		for _, p := range t.Partitions() {
			if p.PartLog().Unavailable() == nil {
				n += uint64(p.RememberedIDs())
			}
		}
	}
	return n
}
