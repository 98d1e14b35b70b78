package shell

import (
	"maps"
	"os"
	"path/filepath"
	"sync"
	"time"

	corev1 "k8s.io/api/core/v1"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
	"k8s.io/apimachinery/pkg/types"
	"k8s.io/client-go/tools/record"
)

// Lacks reports missing prerequisites of the agent, such as a kernel module or an RBAC permission, as Warning Events on
// the agent's Node. It uses Events because users rarely read the log of an agent that they have just installed.
type Lacks struct {
	// Dir, if set, is a directory in which each Warning leaves an empty file until it is resolved. By these files, the
	// next process knows which Warnings it must end. Set Dir before the first use.
	Dir string

	recorder record.EventRecorder
	node     *corev1.ObjectReference

	mu       sync.Mutex
	byReason map[string]*missingPrerequisite
}

// missingPrerequisite records when one missing prerequisite of the agent was first seen, last seen and last reported.
// Lacks uses these times to rate-limit its Events.
type missingPrerequisite struct {
	firstSeen, lastSeen, lastReported time.Time
	// failedAt has the time of the latest failure of each subject that has not passed since. A subject is the kind of
	// API object if several kinds share the reason, and otherwise "".
	failedAt map[string]time.Time
}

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
func (l *Lacks) Say(reason, message string) { l.say(reason, "", message) }

func (l *Lacks) say(reason, subject, message string) {
	if l == nil || l.recorder == nil {
		return
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	now := time.Now()
	missing := l.byReason[reason]
	if missing == nil || now.Sub(missing.lastSeen) > prerequisiteExpiry {
		missing = &missingPrerequisite{firstSeen: now, failedAt: map[string]time.Time{}}
		l.byReason[reason] = missing
	}
	missing.lastSeen = now
	missing.failedAt[subject] = now
	if now.Sub(missing.firstSeen) >= firstEventDelay && now.Sub(missing.lastReported) >= eventInterval {
		missing.lastReported = now
		l.recorder.Event(l.node, corev1.EventTypeWarning, reason, message)
		l.remember(reason)
	}
}

// remember notes in l.Dir that a Warning was recorded. If that fails, the Warning still expires after some minutes.
func (l *Lacks) remember(reason string) {
	if l.Dir != "" && os.MkdirAll(l.Dir, 0o700) == nil {
		_ = os.WriteFile(filepath.Join(l.Dir, reason), nil, 0o600)
	}
}

// forget undoes remember, and reports whether this process or an earlier one had called it.
func (l *Lacks) forget(reason string) bool {
	return l.Dir != "" && os.Remove(filepath.Join(l.Dir, reason)) == nil
}

func (l *Lacks) recordEnd(reason string) {
	l.recorder.Event(l.node, corev1.EventTypeNormal, reason+"Resolved", "The cause of the warning "+reason+" is gone.")
}

// Resolve notes that the prerequisite with the given reason is present; call it each time a check passes. If Say has
// recorded a Warning, Resolve records a Normal Event whose reason ends in "Resolved", so that towtank check no longer
// reports the Warning. It does nothing if the receiver is nil.
func (l *Lacks) Resolve(reason string) { l.resolve(reason, "") }

// resolve records the end of a Warning once no subject fails.
func (l *Lacks) resolve(reason, subject string) {
	if l == nil {
		return
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	missing := l.byReason[reason]
	if missing == nil {
		return
	}
	maps.DeleteFunc(missing.failedAt, func(s string, at time.Time) bool {
		return s == subject || time.Since(at) > prerequisiteExpiry // its watch has stopped
	})
	if len(missing.failedAt) > 0 || missing.lastReported.IsZero() {
		return
	}
	missing.lastReported = time.Time{} // if the problem returns, the next Say reports it at once
	l.forget(reason)
	l.recordEnd(reason)
}

// Pass is like Resolve, but also ends a Warning that an earlier process has recorded; see Dir. Use it for a problem
// that the agent is slow to report and that leaves the agent ready. For such a problem, towtank check cannot take the
// silence of a new process as its end.
func (l *Lacks) Pass(reason string) {
	if l == nil || l.recorder == nil {
		return
	}
	l.Resolve(reason)
	if l.forget(reason) {
		l.recordEnd(reason)
	}
}

// noteList takes the result of listing the given kind of API object, by a list request or a streamed list.
func (l *Lacks) noteList(kind string, err error) {
	switch {
	case apierrors.IsNotFound(err):
		l.resolve("RightsMissing", kind) // the server checks permissions first
		l.say("KindNotInstalled", kind,
			"The API server does not know the kind "+kind+": are the manifests of this version applied?")
	case apierrors.IsForbidden(err):
		l.say("RightsMissing", kind, err.Error())
	case err == nil:
		l.resolve("RightsMissing", kind)
		l.resolve("KindNotInstalled", kind)
	}
}
