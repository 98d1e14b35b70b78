package cli

import (
	"bytes"
	"strings"
	"testing"
	"time"

	. "github.com/onsi/gomega"
)

// Files that pass print nothing, so the progress line must stay on the screen until the summary replaces it.
func TestProgressStaysWhileFilesPass(t *testing.T) {
	defer func(after, every time.Duration) {
		progressDelay = after
		progressInterval = every
	}(progressDelay, progressInterval)
	progressDelay = 0
	progressInterval = 0
	var screen bytes.Buffer
	term := &terminal{out: &screen, err: &screen, interactive: true}
	g := NewWithT(t)
	const file = "builtin:tour/first.scenario"
	g.Expect(term.run(&runOptions{backend: "sim", seed: 1, jobs: 1}, []string{file, file, file})).To(Succeed())

	shown := strings.Split(screen.String(), "\r\x1b[K")[1:]
	g.Expect(shown[len(shown)-1]).To(HavePrefix("3 files: 3 passed"))
	g.Expect(shown[:len(shown)-1]).To(HaveEach(MatchRegexp(`^[012] of 3 files done \(\w+\)$`)))
	g.Expect(shown).To(ContainElement(HavePrefix("2 of 3")))
}
