//go:build linux

package daemon

import (
	"net/netip"
	"testing"
	"time"

	. "github.com/onsi/gomega"

	"towtank/agent"
	"towtank/agent/boundary/routerprobe"
	"towtank/datapath"
)

// slowHost leaves the result of an announcement to the test.
type slowHost struct {
	datapath.Host
	finish func(error)
}

func (h *slowHost) Announce(_ []datapath.Announcement, done func(error)) { h.finish = done }

func TestAnOperationCountsUntilItsResult(t *testing.T) {
	g := NewWithT(t)
	var o operations
	host := &slowHost{}
	seams := agent.Seams{Host: host}
	o.track(&seams)

	var result error
	seams.Host.Announce(nil, func(err error) { result = err })
	g.Expect(o.count()).To(Equal(1))
	host.finish(errNoSwitchModule)
	g.Expect(o.count()).To(BeZero())
	g.Expect(result).To(MatchError(errNoSwitchModule))
}

func TestARouterWatchCountsUntilItsFirstResult(t *testing.T) {
	g := NewWithT(t)
	var o operations
	var seams agent.Seams
	var report func(routerprobe.Result)
	seams.WatchRouter = func(_ routerprobe.NextHop, _ time.Duration, r func(routerprobe.Result)) func() {
		report = r
		return func() {}
	}
	o.track(&seams)
	watch := func() (stop func()) {
		return seams.WatchRouter(routerprobe.NextHop{}, time.Second, func(routerprobe.Result) {})
	}

	stopUnanswered := watch()
	stopAnswered := watch()
	g.Expect(o.count()).To(Equal(2))
	report(routerprobe.Silent)
	report(routerprobe.Replies)
	stopAnswered()
	g.Expect(o.count()).To(Equal(1))
	stopUnanswered()
	g.Expect(o.count()).To(BeZero())
}

// filteringKernel records the addresses by which it should filter conntrack, and never replies.
type filteringKernel struct {
	datapath.KernelConnections
	snatIPs []netip.Addr
}

func (k *filteringKernel) OpenConnections(snatIPs []netip.Addr, _ func([]datapath.OpenConnection, error)) {
	k.snatIPs = snatIPs
}

// A handover must not copy the whole conntrack table into the agent.
func TestTheKernelFiltersCountedConnections(t *testing.T) {
	g := NewWithT(t)
	var o operations
	kernel := &filteringKernel{}
	seams := agent.Seams{Connections: kernel}
	o.track(&seams)

	egressIPs := []netip.Addr{netip.MustParseAddr("172.18.0.50")}
	seams.Connections.OpenConnections(egressIPs, func([]datapath.OpenConnection, error) {})
	g.Expect(kernel.snatIPs).To(Equal(egressIPs))
	g.Expect(o.count()).To(Equal(1))
}
