package ovs_test

import (
	"os"
	"strings"
	"syscall"
	"testing"

	"towtank/datapath"
	"towtank/datapath/ovsdb"
)

// A port is deleted and added again while ovs-vswitchd is busy. The new port must not inherit the former device, which
// has counted a packet.
func TestPortAddedAgainGetsANewDevice(t *testing.T) {
	l := start(t)
	port := func(text string) datapath.Object {
		p, err := ovsdb.ParsePort(text)
		if err != nil {
			t.Fatal(err)
		}
		return p
	}
	call := func(command string, args ...string) string {
		out, err := l.server.Call(command, args...)
		if err != nil {
			t.Fatal(err)
		}
		return out
	}
	hasReceived := func() bool {
		if err := l.server.Round(); err != nil {
			t.Fatal(err)
		}
		return strings.Contains(call("dpctl/show", "-s"), "RX packets:1 ")
	}
	l.addPort()
	call("netdev-dummy/receive", "p1", frame)
	if !hasReceived() {
		t.Fatal("the device has not counted its packet")
	}

	vswitchd, err := os.FindProcess(l.server.PID())
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = vswitchd.Signal(syscall.SIGCONT) })
	if err := vswitchd.Signal(syscall.SIGSTOP); err != nil {
		t.Fatal(err)
	}
	p1 := port("p1 type=dummy ofport_request=1")
	l.mustApply(datapath.StagePortDelete, datapath.Op{Old: p1})
	var results []datapath.OpResult
	l.Apply(datapath.StagePortAdd, put(p1), func(r []datapath.OpResult) { results = r })
	// Another port need not wait. Its result shows that the database has handled all earlier requests.
	l.mustApply(datapath.StagePortAdd, put(port("p2 type=dummy ofport_request=2"))...)
	if err := vswitchd.Signal(syscall.SIGCONT); err != nil {
		t.Fatal(err)
	}

	isApplied := false
	l.until("the result", func() bool { return results != nil })
	l.SyncPorts(func(err error) { isApplied = err == nil })
	l.until("the new configuration", func() bool { return isApplied })
	if results[0].Outcome != datapath.Done {
		t.Errorf("adding the port again: %v", results[0].Err)
	}
	if hasReceived() {
		t.Error("the new port has the device of the deleted one")
	}
}
