//go:build linux

package daemon

import (
	"net/netip"
	"sync"
	"sync/atomic"
	"time"

	"towtank/agent"
	"towtank/agent/boundary"
	"towtank/agent/boundary/routerprobe"
	"towtank/datapath"
	"towtank/datapath/ctscan"
	"towtank/datapath/kubeproxy"
)

// operations counts the loop's calls to the node that have no result yet, for shell.Report.Operations. It leaves out
// the methods Apply and Dump, for which agent.Status has fields.
type operations struct{ open atomic.Int64 }

func (o *operations) count() int { return int(o.open.Load()) }

// begin counts an operation until the first call of end.
func (o *operations) begin() (end func()) {
	o.open.Add(1)
	return sync.OnceFunc(func() { o.open.Add(-1) })
}

// untilDone counts an operation until the returned wrapper of its callback is called.
func (o *operations) untilDone(done func(error)) func(error) {
	end := o.begin()
	return func(err error) {
		end()
		done(err)
	}
}

// untilResult is like operations.untilDone, for a callback with a result.
func untilResult[T any](o *operations, done func(T, error)) func(T, error) {
	end := o.begin()
	return func(result T, err error) {
		end()
		done(result, err)
	}
}

// track wraps the seams in s, so that their operations are counted.
func (o *operations) track(s *agent.Seams) {
	s.Switch = countedSwitch{s.Switch, o}
	s.Host = countedHost{s.Host, o}
	s.IPAM = countedIPAM{s.IPAM, o}
	if s.Connections != nil {
		s.Connections = countedConnections{s.Connections, o}
	}
	if list := s.AntreaProtections; list != nil {
		s.AntreaProtections = func(done func([]string, error)) { list(untilResult(o, done)) }
	}
	s.KubeProxy = countedKubeProxy{s.KubeProxy, o}
	s.WatchRouter = o.untilFirstProbe(s.WatchRouter)
	scan := s.ScanConntrack
	s.ScanConntrack = func(r ctscan.Request, visit func(ctscan.Batch), done func(error)) {
		scan(r, visit, o.untilDone(done))
	}
}

// untilFirstProbe wraps a Watcher, so that each watch counts as an operation until it has a result or is stopped.
func (o *operations) untilFirstProbe(watch routerprobe.Watcher) routerprobe.Watcher {
	return func(hop routerprobe.NextHop, interval time.Duration, report func(routerprobe.Result)) func() {
		end := o.begin()
		stop := watch(hop, interval, func(r routerprobe.Result) {
			end()
			report(r)
		})
		return func() {
			end()
			stop()
		}
	}
}

type countedSwitch struct {
	datapath.Switch
	o *operations
}

func (s countedSwitch) FlushConntrack(tuples []datapath.Tuple, done func(error)) {
	s.Switch.FlushConntrack(tuples, s.o.untilDone(done))
}

func (s countedSwitch) DumpConntrack(zones []uint16, done func([]datapath.ConntrackEntry, error)) {
	s.Switch.DumpConntrack(zones, untilResult(s.o, done))
}

func (s countedSwitch) ResolveTunnel(peers []netip.Addr, done func(error)) {
	s.Switch.ResolveTunnel(peers, s.o.untilDone(done))
}

type countedHost struct {
	datapath.Host
	o *operations
}

func (h countedHost) Announce(list []datapath.Announcement, done func(error)) {
	h.Host.Announce(list, h.o.untilDone(done))
}

func (h countedHost) FlushConntrack(tuples []datapath.Tuple, done func(error)) {
	h.Host.FlushConntrack(tuples, h.o.untilDone(done))
}

func (h countedHost) DumpConntrack(done func([]datapath.ConntrackEntry, error)) {
	h.Host.DumpConntrack(untilResult(h.o, done))
}

func (h countedHost) Check(object datapath.Object, done func(error)) {
	h.Host.Check(object, h.o.untilDone(done))
}

type countedIPAM struct {
	ipam boundary.IPAM
	o    *operations
}

func (i countedIPAM) Add(a boundary.Attachment, done func([]netip.Prefix, error)) {
	i.ipam.Add(a, untilResult(i.o, done))
}

func (i countedIPAM) Del(a boundary.Attachment, done func(error)) { i.ipam.Del(a, i.o.untilDone(done)) }

func (i countedIPAM) GC(keep []boundary.Attachment, keepIPs []netip.Addr, done func(error)) {
	i.ipam.GC(keep, keepIPs, i.o.untilDone(done))
}

type countedConnections struct {
	kernel datapath.KernelConnections
	o      *operations
}

func (c countedConnections) OpenConnections(snatIPs []netip.Addr, done func([]datapath.OpenConnection, error)) {
	c.kernel.OpenConnections(snatIPs, untilResult(c.o, done))
}

func (c countedConnections) RestoreConnections(list []datapath.OpenConnection, done func(error)) {
	c.kernel.RestoreConnections(list, c.o.untilDone(done))
}

type countedKubeProxy struct {
	host kubeproxy.Host
	o    *operations
}

func (k countedKubeProxy) Listens(done func(bool, error)) { k.host.Listens(untilResult(k.o, done)) }

func (k countedKubeProxy) Find(done func(*kubeproxy.Leftovers, error)) {
	k.host.Find(untilResult(k.o, done))
}

func (k countedKubeProxy) Run(step kubeproxy.Step, done func(error)) {
	k.host.Run(step, k.o.untilDone(done))
}
