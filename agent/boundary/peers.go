package boundary

// PeersSyncedEvent takes the place of the SyncedEvent in a watch for KindPeerPod that covers only one Namespace.
type PeersSyncedEvent struct{ Namespace string }
