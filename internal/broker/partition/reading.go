package partition

// FollowerMayServe reports whether a replica, which knows nothing of transactions, may serve a subscription from an
// offset on. It may then continue until its log has a TXN_BEGIN record after index.
func (p *Core) FollowerMayServe(from uint64) (index uint64, ok bool) {
	st := p.lockState() // so that the tracker has every marker up to index
	defer st.Unlock()
	return p.log.Written().Index, p.tracker.QuietFrom(from)
}
