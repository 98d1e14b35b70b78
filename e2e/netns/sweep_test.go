//go:build linux

package netns

import (
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"testing"

	. "github.com/onsi/gomega"

	"towtank/e2e/machine/namespace"
	"towtank/lib/cleanup"
	"towtank/lib/cleanup/marker"
)

// endedPID is above the kernel's limit for process IDs, so no process has it.
const endedPID = 1<<22 + 1

// sweepers are the two ways to clean up after a killed process. Each calls create with the prefix of that process,
// and returns when the cleanup has ended.
var sweepers = map[string]func(t *testing.T, create func(prefix string)){
	"the next run": func(_ *testing.T, create func(string)) {
		create(cleanup.Prefix(endedPID + os.Getpid()))
		sweep()
	},
	"the guard": func(t *testing.T, create func(string)) {
		g := NewWithT(t)
		child := exec.Command(os.Args[0], "-test.run=^TestGuardedChild$")
		child.Env = append(os.Environ(), guardedChild+"=1")
		_, err := child.StdinPipe() // the child waits for its end
		g.Expect(err).NotTo(HaveOccurred())
		// The child and its guard inherit this pipe, so it ends when both have ended.
		ended, inherited, err := os.Pipe()
		g.Expect(err).NotTo(HaveOccurred())
		defer ended.Close()
		child.ExtraFiles = []*os.File{inherited}
		g.Expect(child.Start()).To(Succeed())
		defer func() { _, _ = child.Process.Kill(), child.Wait() }()
		g.Expect(inherited.Close()).To(Succeed())
		g.Expect(ended.Read(make([]byte, 1))).To(Equal(1), "the child has started its guard")

		create(cleanup.Prefix(child.Process.Pid))
		g.Expect(child.Process.Kill()).To(Succeed())
		g.Expect(io.ReadAll(ended)).To(BeEmpty())
	},
}

const guardedChild = "TOWTANK_TEST_GUARDED_CHILD"

// TestGuardedChild is the process that the sweeper "the guard" kills.
func TestGuardedChild(t *testing.T) {
	if os.Getenv(guardedChild) == "" {
		t.Skip("only runs as the child of another test")
	}
	g := NewWithT(t)
	g.Expect(cleanup.OnSignal(func() {})).Error().NotTo(HaveOccurred())
	g.Expect(os.NewFile(3, "pipe").WriteString("!")).To(Equal(1))
	g.Expect(io.ReadAll(os.Stdin)).To(BeEmpty())
}

func TestOnlyMarkedDirectoriesAreSwept(t *testing.T) {
	for name, sweeper := range sweepers {
		t.Run(name, func(t *testing.T) {
			g := NewWithT(t)
			tmp := t.TempDir()
			t.Setenv("TMPDIR", tmp)
			marked := func(prefix string) string {
				dir, err := marker.MkdirTemp(prefix)
				g.Expect(err).NotTo(HaveOccurred())
				return dir
			}
			var leftover string
			kept := map[string]string{"the directory of a running process": marked(cleanup.Prefix(os.Getpid()))}
			sweeper(t, func(prefix string) {
				leftover = marked(prefix)

				notes := filepath.Join(tmp, prefix+"notes")
				g.Expect(os.Mkdir(notes, 0o700)).To(Succeed())
				kept["a directory without a marker"] = notes

				file := filepath.Join(tmp, prefix+"file")
				g.Expect(os.WriteFile(file, nil, 0o600)).To(Succeed())
				kept["a file"] = file

				copied := filepath.Join(tmp, prefix+"copy")
				g.Expect(os.CopyFS(copied, os.DirFS(leftover))).To(Succeed())
				kept["a copy"] = copied

				link := marked(prefix)
				target := filepath.Join(tmp, "saved")
				g.Expect(os.Rename(link, target)).To(Succeed())
				g.Expect(os.Symlink(target, link)).To(Succeed())
				kept["the target of a link"] = filepath.Join(link, marker.File)

				if os.Geteuid() == 0 {
					const nobody = 65534
					foreign := marked(prefix)
					g.Expect(os.Chown(foreign, nobody, nobody)).To(Succeed())
					kept["another user's directory"] = foreign
				}
			})
			g.Expect(leftover).NotTo(BeAnExistingFile())
			for what, path := range kept {
				g.Expect(path).To(BeAnExistingFile(), what)
			}
		})
	}
}

func TestOnlyMarkedNamespacesAreSwept(t *testing.T) {
	if err := namespace.Available(); err != nil {
		if os.Getenv("TOWTANK_ROOT") == "1" {
			t.Fatal(err)
		}
		t.Skip(err) // a developer's machine; CI fails above
	}
	for name, sweeper := range sweepers {
		t.Run(name, func(t *testing.T) {
			g := NewWithT(t)
			var leftover, foreign string
			running := cleanup.Prefix(os.Getpid()) + "running"
			sweeper(t, func(prefix string) {
				leftover = prefix + "leftover"
				foreign = prefix + "foreign"
				for _, ns := range []string{leftover, foreign, running} {
					t.Cleanup(func() { g.Expect(namespace.Delete(ns)).To(Succeed()) })
				}
				g.Expect(exec.Command("ip", "netns", "add", foreign).Run()).To(Succeed())
				g.Expect(namespace.Add(leftover)).To(Succeed())
				g.Expect(namespace.Add(running)).To(Succeed())
			})
			g.Expect("/run/netns/" + leftover).NotTo(BeAnExistingFile())
			g.Expect(marker.Namespaces()).NotTo(ContainElement(leftover))
			g.Expect("/run/netns/" + foreign).To(BeAnExistingFile())
			g.Expect("/run/netns/" + running).To(BeAnExistingFile())
		})
	}
}
