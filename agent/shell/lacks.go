package shell

import (
	"sync"
	"time"

	corev1 "k8s.io/api/core/v1"
	"k8s.io/apimachinery/pkg/types"
	"k8s.io/client-go/tools/record"
)

// Lacks reports missing prerequisites of the agent, such as a kernel module or an RBAC permission, as Warning Events on
// the agent's Node. It uses Events because users rarely read the log of an agent that they have just installed.
type Lacks struct {
	recorder record.EventRecorder
	node     *corev1.ObjectReference

	mu       sync.Mutex
	byReason map[string]*missingPrerequisite // by reason
}

// missingPrerequisite records when one missing prerequisite of the agent was first seen, last seen and last reported.
// Lacks uses these times to rate-limit its Events.
type missingPrerequisite struct{ firstSeen, lastSeen, lastReported time.Time }

// The rate limits of the Events about missing prerequisites. firstEventDelay hides problems that last only a moment
// while a node starts.
const (
	firstEventDelay    = 5 * time.Second
	eventInterval      = time.Minute
	prerequisiteExpiry = 90 * time.Second // a problem not seen for this long counts as solved
)

// NewLacks returns a Lacks that records Events for the named Node. Like the kubelet, it uses the Node's name as the
// UID.
func NewLacks(recorder record.EventRecorder, node string) *Lacks {
	ref := &corev1.ObjectReference{APIVersion: "v1", Kind: "Node", Name: node, UID: types.UID(node)}
	return &Lacks{recorder: recorder, node: ref, byReason: map[string]*missingPrerequisite{}}
}

// Say notes that a prerequisite is missing; call it each time a check fails. It records a Warning Event once the same
// reason has persisted for 5 seconds, and then at most once a minute. It does nothing if the receiver or its recorder
// is nil.
func (l *Lacks) Say(reason, message string) {
	if l == nil || l.recorder == nil {
		return
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	now := time.Now()
	missing := l.byReason[reason]
	if missing == nil || now.Sub(missing.lastSeen) > prerequisiteExpiry {
		missing = &missingPrerequisite{firstSeen: now}
		l.byReason[reason] = missing
	}
	missing.lastSeen = now
	if now.Sub(missing.firstSeen) >= firstEventDelay && now.Sub(missing.lastReported) >= eventInterval {
		missing.lastReported = now
		l.recorder.Event(l.node, corev1.EventTypeWarning, reason, message)
	}
}

// Resolve notes that the prerequisite with the given reason is present; call it each time a check passes. If Say has
// recorded a Warning, Resolve records a Normal Event whose reason ends in "Resolved", so that towtank check no longer
// reports the Warning. It does nothing if the receiver is nil.
func (l *Lacks) Resolve(reason string) {
	if l == nil {
		return
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	missing := l.byReason[reason]
	if missing == nil || missing.lastReported.IsZero() {
		return
	}
	// Several prerequisites can share a reason. If another one is still missing, the next Say reports it at once.
	missing.lastReported = time.Time{}
	l.recorder.Event(l.node, corev1.EventTypeNormal, reason+"Resolved", "The cause of the warning "+reason+" is gone.")
}
