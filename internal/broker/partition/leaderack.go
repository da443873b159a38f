package partition

// applyReplicaAck follows the topic's setting replica_ack.
func (p *Core) applyReplicaAck() {
	if !p.served.Replicated() {
		return
	}
	st := p.lockState()
	defer st.Unlock()
	if p.leaderAcks.Apply(&st.leaderAcks) {
		st.saved.Dirty = true
	}
}
