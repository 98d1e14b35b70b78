package kubelet

import (
	"fmt"
	"net/netip"
	"slices"
	"strings"
	"testing"
	"time"

	"towtank/agent/boundary"
	"towtank/sim/kube"
)

// fakeShell logs the calls of a Kubelet. CNI calls and timers stay pending until the test completes them.
type fakeShell struct {
	api    *kube.Cluster
	down   bool
	log    []string
	calls  []func(boundary.CNIReply)
	timers []func()
}

func (s *fakeShell) note(format string, args ...any) {
	s.log = append(s.log, fmt.Sprintf(format, args...))
}

func (s *fakeShell) API(f func(k *kube.Cluster))                { f(s.api) }
func (s *fakeShell) Node(name string) (exists, up, online bool) { return name == "n1", !s.down, true }
func (s *fakeShell) Addresses(string) []netip.Addr {
	return []netip.Addr{netip.MustParseAddr("172.18.0.11")}
}
func (s *fakeShell) Drop(b *Sandbox[int]) { s.note("drop %s", b.ID) }
func (s *fakeShell) Serve(node, pod string, ports []kube.PodPort) {
	s.note("serve %q on %s", pod, node)
}
func (s *fakeShell) Make(b *Sandbox[int], _ []kube.PodPort) { b.Net = 1; s.note("make %s", b.ID) }
func (s *fakeShell) After(d time.Duration, what string, f func()) boundary.Timer {
	s.note("in %s: %s", d, what)
	s.timers = append(s.timers, f)
	return noopTimer{}
}

func (s *fakeShell) Later(d time.Duration, what string, f func()) boundary.Timer {
	return s.After(d, what, f)
}

func (*fakeShell) ListensOnDemand() bool                     { return false }
func (*fakeShell) PortsClosed()                              {}
func (*fakeShell) StopServers(*Sandbox[int], []kube.PodPort) {}

func (s *fakeShell) Call(verb boundary.CNIVerb, b *Sandbox[int], done func(boundary.CNIReply)) {
	s.note("%s %s", verb, b.ID)
	s.calls = append(s.calls, done)
}

type noopTimer struct{}

func (noopTimer) Stop() {}

// answer completes the oldest pending CNI call with r.
func (s *fakeShell) answer(r boundary.CNIReply) {
	done := s.calls[0]
	s.calls = s.calls[1:]
	done(r)
}

// onePod returns a Kubelet and its Shell. The Pod default/a exists, but has not been passed to Look yet.
func onePod(t *testing.T) (*fakeShell, *Kubelet[int]) {
	t.Helper()
	api, err := kube.New(kube.Config{IPv4: true, Now: func() time.Time { return time.Unix(1, 0) }})
	if err == nil {
		err = api.CreatePod(kube.PodConfig{Namespace: "default", Name: "a", Node: "n1"})
	}
	if err != nil {
		t.Fatal(err)
	}
	s := &fakeShell{api: api}
	return s, New[int](s)
}

// A sandbox whose ADD fails is torn down, and a new sandbox is created a second later. Stopping a Pod during its ADD
// sends a DEL.
func TestRetryAndStop(t *testing.T) {
	s, k := onePod(t)
	want := func(list ...string) {
		t.Helper()
		if !slices.Equal(s.log, list) {
			t.Errorf("got\n  %s\nwant\n  %s", strings.Join(s.log, "\n  "), strings.Join(list, "\n  "))
		}
		s.log = nil
	}
	k.Look("default/a")
	want("make kubelet-1", "ADD kubelet-1")
	s.answer(boundary.CNIReply{Err: &boundary.CNIError{Code: boundary.CNITryAgainLater, Msg: "no"}})
	want("DEL kubelet-1", "in 1s: retry default/a")
	s.answer(boundary.CNIReply{})
	want("drop kubelet-1")
	s.timers[0]()
	want("make kubelet-2", "ADD kubelet-2")
	if err := k.Stop("default/a"); err != nil {
		t.Fatal(err)
	}
	want("DEL kubelet-2")
	s.answer(boundary.CNIReply{Result: &boundary.CNIResult{IPs: []netip.Prefix{netip.MustParsePrefix("10.10.1.2/24")}}})
	if ip := k.Pod("default/a").Status.PodIP; ip != "" {
		t.Errorf("a Pod that was stopped has the address %s", ip)
	}
	s.answer(boundary.CNIReply{})
	want("drop kubelet-2")
}

// The sandboxes of a node are lost when it goes down, and get their DEL when it is up again.
func TestNodeDown(t *testing.T) {
	s, k := onePod(t)
	k.Look("default/a")
	s.answer(boundary.CNIReply{Result: &boundary.CNIResult{IPs: []netip.Prefix{netip.MustParsePrefix("10.10.1.2/24")}}})
	if got := k.Running(); !slices.Equal(got, []string{"default/a"}) {
		t.Errorf("running: %v", got)
	}
	s.down = true
	k.NodeDown("n1")
	if got := k.Running(); len(got) > 0 {
		t.Errorf("running on a node that is off: %v", got)
	}
	s.down = false
	s.log = nil
	again := k.NodeUp("n1")
	if !slices.Equal(again, []string{"default/a"}) || !slices.Equal(s.log, []string{"DEL kubelet-1"}) {
		t.Errorf("after the boot: to look at %v, did %v", again, s.log)
	}
}
