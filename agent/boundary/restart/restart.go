// Package restart detects when the agent or the controller must restart. Both rebuild their state from the API and the
// node at startup, so rare events such as a restore of etcd need no handling of their own. Traffic keeps flowing during
// a restart.
package restart

import (
	"errors"
	"fmt"

	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"towtank/agent/boundary"
)

// ErrNeeded is wrapped by any error that should make the program stop and restart immediately.
var ErrNeeded = errors.New("restarting")

// Versions detects that the API server was restored from a backup, by noticing that resource versions have decreased.
// The zero value is ready to use.
//
// The agent and the controller must restart after a restore. They cache the API server's responses, and prefer them to
// watch events with a lower resource version. Without a restart, they would keep objects that no longer exist.
type Versions struct{ kinds map[string]*kindVersions }

// kindVersions holds the resource versions that the watch for one kind has reported.
type kindVersions struct {
	synced  bool
	highest uint64
	byKey   map[string]uint64
}

// Check returns an error that wraps ErrNeeded if the event ev shows that resource versions have decreased. Call it with
// every event that the process receives.
func (v *Versions) Check(ev any) error {
	switch e := ev.(type) {
	case boundary.SyncedEvent:
		// The watch for all Pods is stopped and restarted, and may then list from an API server that lags.
		v.of(e.Kind).synced = e.Kind != boundary.KindPeerPod
	case boundary.ListedEvent:
		k := v.of(e.Kind)
		if k.synced && e.Version < k.highest {
			return rollbackError("the list of kind "+e.Kind, k.highest, e.Version)
		}
		k.highest = e.Version
	case boundary.ObjectEvent:
		return v.of(e.Kind).checkObject(e)
	}
	return nil
}

// checkObject returns an error if the resource version of the object in the event e has decreased since that object's
// previous event. This detects a restore from a backup, even if later writes have already raised the cluster's resource
// version above its value before the restore. EndpointSlices are not checked, nor are events from the watch for the
// Pods of all nodes (KindPeerPod).
func (k *kindVersions) checkObject(e boundary.ObjectEvent) error {
	k.highest = max(k.highest, e.Version)
	if e.Kind == boundary.KindPeerPod || e.Kind == boundary.KindEndpointSlice {
		return nil // these are numerous, and come only from their watch
	}
	if _, exists := e.Object.(metav1.Object); !exists {
		delete(k.byKey, e.Key)
		return nil
	}
	if before := k.byKey[e.Key]; e.Version != 0 && e.Version < before {
		return rollbackError(e.Kind+" "+e.Key, before, e.Version)
	}
	k.byKey[e.Key] = e.Version
	return nil
}

func (v *Versions) of(kind string) *kindVersions {
	if v.kinds == nil {
		v.kinds = map[string]*kindVersions{}
	}
	if v.kinds[kind] == nil {
		v.kinds[kind] = &kindVersions{byKey: map[string]uint64{}}
	}
	return v.kinds[kind]
}

func rollbackError(what string, from, to uint64) error {
	return fmt.Errorf("the resource version of %s went back from %d to %d, as after a restore from a backup: %w",
		what, from, to, ErrNeeded)
}
