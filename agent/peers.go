package agent

// connectPeerWatches makes the seams start and stop the watches for the Pods that policies need.
func (l *Loop) connectPeerWatches() {
	l.env.WatchesByNamespace = l.seams.WatchPeersIn != nil
	l.env.PeersWanted.Follow(func(_ string, _, namespaces []string, _, isWanted bool) {
		if l.env.WatchesByNamespace {
			l.seams.WatchPeersIn(namespaces)
		} else {
			l.seams.WatchPeers(isWanted)
		}
	})
}
