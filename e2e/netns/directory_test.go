//go:build linux

package netns

import (
	"os"
	"path/filepath"
	"testing"

	"github.com/onsi/gomega"
)

// A signal can tear a cluster down while another goroutine still builds it.
func TestRemovedDirectoryIsNotCreatedAgain(t *testing.T) {
	g := gomega.NewWithT(t)
	c := &cluster{dir: t.TempDir()}
	path := filepath.Join(c.dir, "n1", "run")
	g.Expect(c.mkdirAll(path)).To(gomega.Succeed())
	g.Expect(path).To(gomega.BeADirectory())

	g.Expect(os.RemoveAll(c.dir)).To(gomega.Succeed())
	g.Expect(c.mkdirAll(path)).NotTo(gomega.Succeed())
	g.Expect(c.dir).NotTo(gomega.BeAnExistingFile())
}
