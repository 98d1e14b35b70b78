package shell_test

import (
	"context"
	"testing"

	. "github.com/onsi/gomega"

	"towtank/agent/shell"
)

// lateSubject is a shell.Subject that cancels a query while it answers that query.
type lateSubject struct {
	fakeSubject
	cancel context.CancelFunc
}

func (s *lateSubject) Unready() string {
	s.cancel()
	return "not ready"
}

// A query that times out while the loop answers it returns either the answer or an error. The race detector reports if
// the late answer is written to the caller's result.
func TestLateAnswerOfTheLoop(t *testing.T) {
	g := NewWithT(t)
	q := shell.NewQueue()
	go q.Run(t.Context())
	for range 1000 {
		ctx, cancel := context.WithCancel(t.Context())
		inspector := &shell.Inspector{Queue: q, Subject: &lateSubject{cancel: cancel}}
		why, err := inspector.Unready(ctx)
		if err != nil {
			g.Expect(why).To(BeEmpty())
		} else {
			g.Expect(why).To(Equal("not ready"))
		}
	}
}
