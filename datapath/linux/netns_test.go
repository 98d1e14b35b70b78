package linux

import (
	"fmt"
	"os"
	"os/exec"
	"runtime"
	"strings"
	"testing"

	"github.com/vishvananda/netns"

	"towtank/e2e/machine/namespace"
)

// A worker that cannot return from a Pod's namespace would apply the node's changes to the Pod, so the process must
// panic. The test runs itself as a child process with an invalid handle for the node's namespace.
func TestThreadThatCannotReturnEndsTheProcess(t *testing.T) {
	const lost = "TOWTANK_TEST_LOST"
	if name := os.Getenv(lost); name != "" {
		runtime.LockOSThread()
		h := &Host{ns: netns.NsHandle(-1)}
		err := h.inNetns(name, func() error { return nil })
		fmt.Println("went on with", err)
		return
	}
	if err := namespace.Available(); err != nil {
		if os.Getenv("TOWTANK_ROOT") == "1" {
			t.Fatal(err)
		}
		t.Skip(err) // a developer's machine; CI fails above
	}
	name := fmt.Sprintf("towtank-lost-%d", os.Getpid())
	if err := namespace.Add(name); err != nil {
		t.Fatal(err)
	}
	defer func() {
		if err := namespace.Delete(name); err != nil {
			t.Error(err)
		}
	}()
	c := exec.Command(os.Args[0], "-test.run=^"+t.Name()+"$")
	c.Env = append(os.Environ(), lost+"="+name)
	out, err := c.CombinedOutput()
	if err == nil || !strings.Contains(string(out), "panic: leave network namespace "+name) {
		t.Errorf("found %v, want a panic:\n%s", err, out)
	}
}
