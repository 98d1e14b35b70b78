package programs

import (
	"os"
	"path/filepath"
	"testing"

	"github.com/onsi/gomega"
)

// Without Go, the binaries must all be in one directory of the PATH.
func TestFindInPath(t *testing.T) {
	g := gomega.NewWithT(t)
	dir := t.TempDir()
	t.Setenv(DirVariable, "")
	t.Setenv("PATH", t.TempDir()+string(os.PathListSeparator)+dir)
	for _, name := range Names {
		g.Expect(find()).Error().To(gomega.MatchError(gomega.ContainSubstring(DirVariable)))
		g.Expect(os.WriteFile(filepath.Join(dir, name), nil, 0o755)).To(gomega.Succeed())
	}
	g.Expect(find()).To(gomega.Equal(dir))
}
