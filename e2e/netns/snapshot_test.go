//go:build linux

package netns

import (
	"errors"
	"testing"
	"testing/synctest"

	"github.com/onsi/gomega"

	"towtank/agent"
	"towtank/agent/shell"
)

// A snapshot of a node must neither overlap a CNI ADD nor precede the agent's first writes.
func TestSnapshotIsTakenBetweenWrites(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		g := gomega.NewWithT(t)
		idle := func(lastWrite uint64) shell.Report {
			return shell.Report{Status: agent.Status{Connected: true, Idle: true}, LastWrite: lastWrite}
		}
		starting := shell.Report{Status: agent.Status{Connected: true}}
		adding := shell.Report{Status: agent.Status{Connected: true, InFlight: agent.InFlight{Links: 1}}, LastWrite: 5}
		reports := []shell.Report{starting, idle(5), adding, adding, idle(6), idle(7), idle(7), idle(7)}
		status := func() (shell.Report, error) {
			r := reports[0]
			reports = reports[1:]
			return r, nil
		}
		reads := 0
		last, err := betweenWrites(status, func() error {
			reads++
			if reads < 3 {
				return errors.New("a link has just gone")
			}
			return nil
		})
		g.Expect(err).NotTo(gomega.HaveOccurred())
		g.Expect([]any{reads, last.LastWrite, len(reports)}).To(gomega.Equal([]any{3, uint64(7), 0}))

		_, err = betweenWrites(func() (shell.Report, error) { return adding, nil }, nil)
		g.Expect(err).To(gomega.MatchError(gomega.ContainSubstring("does not stop writing")))
	})
}
