package deploy_test

import (
	"errors"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/onsi/gomega"
)

// script returns a command that runs towtank-ovs in a new network namespace, with its files in dir.
func script(dir string, args ...string) *exec.Cmd {
	c := exec.Command("unshare", append([]string{"--net", "./towtank-ovs"}, args...)...)
	c.Env = append(os.Environ(), "OVS_RUNDIR="+dir, "OVS_DBDIR="+dir, "OVS_DATAPATH=netdev")
	c.SysProcAttr = &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL}
	return c
}

// serve starts towtank-ovs with the argument what, and kills it when the test ends.
func serve(t *testing.T, dir, what string) (cmd *exec.Cmd, ended chan error) {
	t.Helper()
	c := script(dir, what)
	var stderr strings.Builder
	c.Stderr = &stderr
	if err := c.Start(); err != nil {
		t.Fatal(err)
	}
	ended = make(chan error, 1)
	go func() {
		ended <- c.Wait()
		close(ended)
	}()
	t.Cleanup(func() {
		_ = c.Process.Kill() // it may have ended
		<-ended
		if t.Failed() {
			t.Logf("%s: %s", what, stderr.String())
		}
	})
	return c, ended
}

// The image's script configures Open vSwitch as the agent needs it, restarts after the daemon was killed, and exits on
// SIGTERM.
func TestOVSScript(t *testing.T) {
	if err := ovsAvailable(); err != nil {
		if os.Getenv("TOWTANK_ROOT") == "1" && os.Getenv("TOWTANK_OVS") == "1" {
			t.Fatal(err)
		}
		t.Skip(err) // a developer's machine without root or Open vSwitch; CI fails above
	}
	dir, err := os.MkdirTemp("", "ovs") // shorter than t.TempDir, because socket paths have a length limit
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = os.RemoveAll(dir) })
	db, dbEnded := serve(t, dir, "db")
	within20s(t, "ovsdb-server answers", func() bool { return vsctl(dir, "show") == nil })
	first, firstEnded := serve(t, dir, "switch")
	ready := func() bool { return script(dir, "ready").Run() == nil }
	within20s(t, "ovs-vswitchd answers", ready)
	within20s(t, "the bridge is there", func() bool {
		_, err := os.Stat(filepath.Join(dir, "br-int.mgmt"))
		return err == nil
	})
	out, err := exec.Command("ovs-vsctl", "--db=unix:"+dir+"/db.sock",
		"get", "bridge", "br-int", "datapath_type", "fail_mode", "protocols").Output()
	want := "netdev\nsecure\n[\"OpenFlow15\"]\n"
	got := strings.ReplaceAll(string(out), "[OpenFlow15]", `["OpenFlow15"]`)
	if err != nil || got != want {
		t.Errorf("the bridge: %v, %q, want %q", err, out, want)
	}
	if err := first.Process.Kill(); err != nil {
		t.Fatal(err)
	}
	<-firstEnded
	if ready() {
		t.Error("a dead ovs-vswitchd is ready")
	}
	second, secondEnded := serve(t, dir, "switch")
	within20s(t, "another ovs-vswitchd answers", ready)
	for _, p := range []struct {
		cmd   *exec.Cmd
		ended chan error
	}{{second, secondEnded}, {db, dbEnded}} {
		if err := p.cmd.Process.Signal(syscall.SIGTERM); err != nil {
			t.Fatal(err)
		}
		select {
		case <-p.ended:
		case <-time.After(10 * time.Second):
			t.Errorf("%s did not end within 10 s", p.cmd)
		}
	}
	if err := script(dir, "everything").Run(); err == nil {
		t.Error("an unknown word passed")
	}
}

// In a container the script is process 1, which ignores signals that it has no handler for. It must still stop cleanly.
func TestOVSScriptAsProcess1(t *testing.T) {
	if err := ovsAvailable(); err != nil {
		t.Skip(err) // TestOVSScript fails if skipping is not allowed
	}
	dir, err := os.MkdirTemp("", "ovs")
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = os.RemoveAll(dir) })
	var started []*exec.Cmd
	for _, what := range []string{"db", "switch"} {
		c := script(dir, what)
		c.SysProcAttr.Cloneflags = syscall.CLONE_NEWPID
		if err := c.Start(); err != nil {
			t.Fatal(err)
		}
		t.Cleanup(func() { _ = c.Process.Kill() }) // it may have ended
		started = append(started, c)
	}
	within20s(t, "ovs-vswitchd answers", func() bool { return script(dir, "ready").Run() == nil })
	for _, c := range []*exec.Cmd{started[1], started[0]} {
		if err := errors.Join(c.Process.Signal(syscall.SIGTERM), c.Wait()); err != nil {
			t.Errorf("%s: %v", c, err)
		}
	}
	if left, _ := filepath.Glob(filepath.Join(dir, "*.pid")); len(left) > 0 {
		t.Errorf("they did not end in order: %v", left)
	}
}

func vsctl(dir string, args ...string) error {
	return exec.Command("ovs-vsctl", append([]string{"--db=unix:" + dir + "/db.sock", "--no-wait"}, args...)...).Run()
}

func ovsAvailable() error {
	if os.Geteuid() != 0 || exec.Command("unshare", "--net", "true").Run() != nil {
		return errors.New("needs root with the right to create network namespaces")
	}
	for _, p := range []string{"unshare", "ovsdb-server", "ovs-vswitchd", "ovs-vsctl", "ovsdb-tool"} {
		if _, err := exec.LookPath(p); err != nil {
			return err
		}
	}
	return nil
}

func within20s(t *testing.T, what string, ok func() bool) {
	t.Helper()
	gomega.NewWithT(t).Eventually(ok, "20s", "10ms").Should(gomega.BeTrue(), what)
}

// Without the module, the container fails with the cause and the remedy, and leaves the datapath type for the agent.
func TestOVSScriptWithoutTheModule(t *testing.T) {
	if err := ovsAvailable(); err != nil {
		t.Skip(err) // TestOVSScript fails if skipping is not allowed
	}
	if err := exec.Command("unshare", "--net", "ovs-dpctl", "dump-dps").Run(); err == nil {
		t.Skip("this kernel has the module openvswitch") // a test must not unload it
	}
	g := gomega.NewWithT(t)
	dir, err := os.MkdirTemp("", "ovs")
	g.Expect(err).NotTo(gomega.HaveOccurred())
	t.Cleanup(func() { _ = os.RemoveAll(dir) })
	g.Expect(os.Symlink("/bin/false", filepath.Join(dir, "modprobe"))).To(gomega.Succeed())
	serve(t, dir, "db")
	c := script(dir, "switch")
	c.Env = append(c.Env, "OVS_DATAPATH=system", "PATH="+dir+":"+os.Getenv("PATH"))
	var stderr strings.Builder
	c.Stderr = &stderr
	g.Expect(c.Start()).To(gomega.Succeed())
	t.Cleanup(func() { _ = c.Process.Kill() }) // it should have ended
	ended := make(chan error, 1)
	go func() { ended <- c.Wait() }()
	g.Eventually(ended, "1m").Should(gomega.Receive(gomega.MatchError("exit status 1")))
	g.Expect(stderr.String()).To(gomega.MatchRegexp("openvswitch is missing.*ovs.datapath=netdev"))
	g.Expect(vsctl(dir, "--timeout=20", "wait-until", "bridge", "br-int", "datapath_type=system")).To(gomega.Succeed())
}
