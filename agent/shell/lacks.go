package shell

import (
	"sync"
	"time"

	corev1 "k8s.io/api/core/v1"
	"k8s.io/apimachinery/pkg/types"
	"k8s.io/client-go/tools/record"
)

// Lacks tells people what an agent cannot begin without, in Events of its Node: nobody reads the log of an agent that
// was just installed.
type Lacks struct {
	recorder record.EventRecorder
	node     *corev1.ObjectReference

	mu       sync.Mutex
	byReason map[string]*missingPrerequisite // by reason
}

type missingPrerequisite struct{ firstSeen, lastSeen, lastReported time.Time }

// Times of an Event: what is missing for a moment only while a node starts is not told.
const (
	firstEventDelay    = 5 * time.Second
	eventInterval      = time.Minute
	prerequisiteExpiry = 90 * time.Second // without a word about it
)

// NewLacks returns what tells of a Node. A kubelet's Events have the name in place of the UID, too.
func NewLacks(recorder record.EventRecorder, node string) *Lacks {
	ref := &corev1.ObjectReference{APIVersion: "v1", Kind: "Node", Name: node, UID: types.UID(node)}
	return &Lacks{recorder: recorder, node: ref, byReason: map[string]*missingPrerequisite{}}
}

// Say is called each time that something is found missing.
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
