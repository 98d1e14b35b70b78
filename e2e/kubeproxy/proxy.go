package main

import (
	"errors"
	"maps"
	"net"
	"time"

	corev1 "k8s.io/api/core/v1"
	discoveryv1 "k8s.io/api/discovery/v1"
	"k8s.io/kubernetes/pkg/proxy"
	"k8s.io/kubernetes/pkg/proxy/conntrack"
	"k8s.io/kubernetes/pkg/proxy/healthcheck"
	"k8s.io/kubernetes/pkg/proxy/iptables"
	proxyutil "k8s.io/kubernetes/pkg/proxy/util"
	"k8s.io/kubernetes/pkg/proxy/util/nfacct"

	"towtank/agent/boundary"
	"towtank/sim"
	"towtank/sim/kube"
)

// These are kube-proxy's defaults.
const (
	minSyncPeriod = time.Second
	syncPeriod    = 30 * time.Second
	masqueradeBit = 14
)

// kubeProxy is kube-proxy on one simulated node. It has one proxier for each IP family, and passes watch events to them
// in place of kube-proxy's informers.
type kubeProxy struct {
	node     string
	proxiers []*proxier
	services map[string]*corev1.Service
	slices   sliceMerger
	topology map[string]string
}

func start(p *sim.Process) (*kubeProxy, error) {
	k := &kubeProxy{node: p.Node.Name(), services: map[string]*corev1.Service{}, slices: sliceMerger{}}
	for _, v6 := range []bool{false, true} {
		if !p.Node.Transport(v6).IsValid() {
			continue
		}
		x, err := newProxier(p, v6)
		if err != nil {
			return nil, err
		}
		k.proxiers = append(k.proxiers, x)
	}
	return k, nil
}

// forEachProxier calls f with each proxier, and schedules any sync that the proxier requests during the call.
func (k *kubeProxy) forEachProxier(f func(*proxier)) {
	for _, x := range k.proxiers {
		x.onVirtualTime(func() { f(x) })
		x.schedule()
	}
}

// handle delivers a watch event to the proxiers. An object that kube-proxy's informers would filter out is treated as
// deleted.
func (k *kubeProxy) handle(e kube.Event) {
	switch o := e.Object.(type) {
	case *corev1.Service:
		old := k.services[e.Key]
		if e.Type == kube.Deleted || !isProxied(o) {
			o = nil
		}
		k.services[e.Key] = o
		k.forEachProxier(func(x *proxier) { x.OnServiceUpdate(old, o) })
	case *discoveryv1.EndpointSlice:
		if _, headless := o.Labels[corev1.IsHeadlessService]; headless || e.Type == kube.Deleted {
			o = nil
		}
		for _, c := range k.slices.set(e.Key, o) {
			if c.deleted {
				k.forEachProxier(func(x *proxier) { x.OnEndpointSliceDelete(c.slice) })
			} else {
				k.forEachProxier(func(x *proxier) { x.OnEndpointSliceUpdate(nil, c.slice) })
			}
		}
	case *corev1.Node:
		topology := map[string]string{}
		if zone, ok := o.Labels[corev1.LabelTopologyZone]; ok {
			topology[corev1.LabelTopologyZone] = zone
		}
		if o.Name == k.node && !maps.Equal(topology, k.topology) {
			k.topology = topology
			k.forEachProxier(func(x *proxier) { x.OnTopologyChange(topology) })
		}
	}
	if e.Type == kube.Synced && e.Kind == kube.KindService {
		k.forEachProxier((*proxier).OnServiceSynced)
	}
	if e.Type == kube.Synced && e.Kind == kube.KindEndpointSlice {
		k.forEachProxier((*proxier).OnEndpointSlicesSynced)
	}
}

func isProxied(s *corev1.Service) bool {
	_, other := s.Labels["service.kubernetes.io/service-proxy-name"]
	return !other && s.Spec.ClusterIP != corev1.ClusterIPNone
}

// proxier wraps the iptables proxier of Kubernetes for one IP family. Simulator timers replace its goroutines.
type proxier struct {
	*iptables.Proxier
	process *sim.Process
	kernel  *kernel

	sync       func() error  // syncProxyRules
	requested  chan struct{} // holds a value while a sync is requested
	timestamps []timestamp
	// notBefore is the earliest virtual time for the next requested sync.
	notBefore     time.Duration
	syncScheduled bool
	retrying      bool           // the last scheduled sync has failed
	nextSync      boundary.Timer // the retry, or the hourly sync
}

// timestamp points to a time.Time field of Kubernetes' proxier, and records the virtual time at which the proxier last
// set that field.
type timestamp struct {
	field *time.Time
	at    time.Duration
}

func newProxier(p *sim.Process, v6 bool) (*proxier, error) {
	k := &kernel{process: p, v6: v6, reload: make(chan func())}
	c := settings{family: corev1.IPv4Protocol, node: p.Node.Name(), ip: p.Node.Transport(v6).AsSlice(),
		local: proxyutil.NewDetectLocalByCIDR(sim.ClusterCIDR(v6).String())}
	if v6 {
		c.family = corev1.IPv6Protocol
	}
	for _, cidr := range p.Options().NodePortAddresses {
		c.nodePortAddresses = append(c.nodePortAddresses, cidr.String())
	}
	x := &proxier{process: p, kernel: k}
	var err error
	if failed := withoutSockets(func() { x.Proxier, err = construct(c, k) }); failed != nil || err != nil {
		return nil, errors.Join(failed, err)
	}
	if *privateField[nfacct.Interface](x.Proxier, "nfacct") != nil {
		return nil, errors.New("the constructor has opened a netlink socket of the real host")
	}
	*privateField[nfacct.Interface](x.Proxier, "nfacct") = counters{process: p}
	*privateField[conntrack.Interface](x.Proxier, "conntrack") = k
	*privateField[proxyutil.NetworkInterfacer](x.Proxier, "networkInterfacer") = k
	*privateField[healthcheck.ServiceHealthServer](x.Proxier, "serviceHealthServer") = noHealthServer{}
	k.services = privateField[proxy.ServicePortMap](x.Proxier, "svcPortMap")
	x.sync = *privateField[func() error](x.Proxier, "syncRunner", "fn")
	x.requested = *privateField[chan struct{}](x.Proxier, "syncRunner", "run")
	for _, name := range []string{"lastFullSync", "lastIPTablesCleanup"} {
		x.timestamps = append(x.timestamps, timestamp{field: privateField[time.Time](x.Proxier, name)})
	}
	x.nextSync = p.After(proxyutil.FullSyncPeriod, boundary.Background, x.run)
	x.monitor(<-k.reload)
	return x, nil
}

// settings holds the arguments of iptables.NewProxier that vary with the node, the IP family or the scenario.
type settings struct {
	family            corev1.IPFamily
	node              string
	ip                net.IP
	local             proxyutil.LocalTrafficDetector
	nodePortAddresses []string
}

// onVirtualTime calls f, and makes the proxier observe the simulator's virtual time during the call. The proxier
// compares its stored timestamps with the real clock. So each timestamp is first set to the real time minus the
// timestamp's approximate age in virtual time.
func (x *proxier) onVirtualTime(f func()) {
	now := x.process.Now()
	var before []time.Time
	for _, s := range x.timestamps {
		if !s.field.IsZero() {
			// Round the age to the middle of its minute. It then stays 30 s away from the proxier's one-hour threshold,
			// so the real duration of a sync cannot change the outcome.
			age := (now - s.at).Truncate(time.Minute)
			if age > 0 {
				age += time.Minute / 2
			}
			*s.field = time.Now().Add(-age - time.Second)
		}
		before = append(before, *s.field)
	}
	f()
	for i, s := range x.timestamps {
		if !s.field.Equal(before[i]) {
			x.timestamps[i].at = now
		}
	}
}

// schedule starts a timer for the next sync if the proxier has requested one. The sync runs at least minSyncPeriod
// after the previous sync. The methods schedule and run together replace the BoundedFrequencyRunner of Kubernetes.
func (x *proxier) schedule() {
	if len(x.requested) > 0 && !x.syncScheduled {
		x.syncScheduled = true
		x.process.After(max(x.notBefore-x.process.Now(), 0), boundary.Work, func() {
			x.syncScheduled = false
			<-x.requested
			x.run()
		})
	}
}

// run syncs the rules now, and schedules a retry or the next periodic sync.
func (x *proxier) run() {
	x.nextSync.Stop()
	x.onVirtualTime(func() { x.retrying = x.sync() != nil })
	x.notBefore = x.process.Now() + minSyncPeriod
	next := proxyutil.FullSyncPeriod
	if x.retrying {
		next = syncPeriod
	}
	x.nextSync = x.process.After(next, boundary.Background, x.run)
}

// monitor replaces the Monitor function of Kubernetes' iptables package. It creates a canary chain in the mangle, nat
// and filter tables, and polls every sync period. If the canary in the mangle table is gone, it calls reload.
func (x *proxier) monitor(reload func()) {
	const canary = "KUBE-PROXY-CANARY"
	create := func() {
		for _, table := range []string{"mangle", "nat", "filter"} {
			x.process.Node.ByHand()
			_, _ = x.kernel.iptables("-t", table, "-N", canary) // it may exist already
		}
	}
	var poll func()
	poll = func() {
		if _, err := x.kernel.iptables("-t", "mangle", "-S", canary); err != nil {
			x.onVirtualTime(reload)
			create()
		}
		x.process.After(syncPeriod, boundary.Background, poll)
	}
	create()
	x.process.After(syncPeriod, boundary.Background, poll)
}
