package agent

// connectPeerWatches makes the seams start and stop the watches for the Pods that policies need.
func (l *Loop) connectPeerWatches() {
	l.state.WatchesByNamespace = l.seams.WatchPeersIn != nil
	l.state.PeersWanted.Follow(func(_ string, _, namespaces []string, _, isWanted bool) {
		if l.state.WatchesByNamespace {
			l.seams.WatchPeersIn(namespaces)
		} else {
			l.seams.WatchPeers(isWanted)
		}
	})
}
