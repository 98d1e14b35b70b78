//go:build linux

package netns

import (
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	. "github.com/onsi/gomega"

	"towtank/e2e/machine/prereq"
	"towtank/scenarios/lang"
)

var (
	userspace = platform{backend: "netns"}
	inGuest   = platform{backend: "kernel", has: func(prereq.Feature) bool { return true }}
)

// TestGuestsRunWhatNetnsSkips checks that e2e/kernel.txt has every file that a guest can run, and that make e2e LONG=1
// skips on the userspace datapath. Otherwise that file would run on no real node.
func TestGuestsRunWhatNetnsSkips(t *testing.T) {
	g := NewWithT(t)
	t.Chdir("../..")
	list, err := os.ReadFile("e2e/kernel.txt")
	g.Expect(err).NotTo(HaveOccurred())
	listed := strings.Split(string(list), "\n")
	runs := func(f *lang.File, s Settings, p platform) bool {
		why, err := s.skipReason(f, p)
		g.Expect(err).NotTo(HaveOccurred())
		return f.RunsOn(p.backend) && why == ""
	}
	long := Settings{MaxAdvance: time.Hour}
	var onlyInGuests, unlisted []string
	for _, f := range scenarioFiles(g) {
		needsNewerOVS := f.Options(userspace.backend).OpenVSwitch != ""
		switch {
		case !runs(f, Settings{}, inGuest):
			if slices.Contains(listed, f.Name) {
				t.Errorf("e2e/kernel.txt has %s, which guests skip", f.Name)
			}
		case !runs(f, long, userspace) || needsNewerOVS:
			onlyInGuests = append(onlyInGuests, f.Name)
			if !slices.Contains(listed, f.Name) {
				unlisted = append(unlisted, f.Name)
			}
		}
	}
	g.Expect(onlyInGuests).NotTo(BeEmpty())
	if len(unlisted) > 0 {
		t.Errorf("these files run on no real node; add them to e2e/kernel.txt:\n%s", strings.Join(unlisted, "\n"))
	}
}

// scenarioFiles returns the files that make e2e runs.
func scenarioFiles(g *WithT) (files []*lang.File) {
	g.Expect(filepath.WalkDir("scenarios", func(path string, e fs.DirEntry, err error) error {
		switch {
		case err != nil:
			return err
		case e.Name() == "testdata":
			return fs.SkipDir
		case filepath.Ext(path) != ".scenario":
			return nil
		}
		text, err := os.ReadFile(path)
		if err != nil {
			return err
		}
		f, err := lang.Parse(path, text)
		files = append(files, f)
		return err
	})).To(Succeed())
	return files
}
