// Package restart decides when the agent or the controller has to start again. Both then rebuild their state from the
// API and the node, so a rare change of their foundations needs no code of its own. Traffic keeps flowing meanwhile.
package restart

import (
	"errors"
	"fmt"

	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"towtank/agent/boundary"
)

// ErrNeeded is wrapped by the error with which a program stops in order to start again at once.
var ErrNeeded = errors.New("restarting")

// Versions notices that the API server was restored from a backup. A process remembers the answers to its reads and
// writes, and prefers them to watch events with a lower resource version. After a restore it would therefore keep
// objects that no longer exist. The zero value is ready to use.
type Versions struct{ kinds map[string]*kindVersions }

// kindVersions are those that the watch of one kind has reported.
type kindVersions struct {
	synced  bool
	highest uint64
	byKey   map[string]uint64
}

// Check takes each event of a process. It returns an error that wraps ErrNeeded if resource versions have gone back.
func (v *Versions) Check(ev any) error {
	switch e := ev.(type) {
	case boundary.SyncedEvent:
		// The watch of all Pods ends and begins again, and may then list from an API server that lags.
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

// checkObject finds a restore after which the cluster has already passed its former version.
func (k *kindVersions) checkObject(e boundary.ObjectEvent) error {
	k.highest = max(k.highest, e.Version)
	if e.Kind == boundary.KindPeerPod || e.Kind == boundary.KindEndpointSlice {
		return nil // there are many, and they come only from their watch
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
