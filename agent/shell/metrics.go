package shell

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"net/netip"
	"strconv"
	"time"

	discoveryv1 "k8s.io/api/discovery/v1"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/collectors"
	"github.com/prometheus/client_golang/prometheus/promhttp"

	"towtank/agent"
	"towtank/agent/config"
	"towtank/agent/serviceip"
	"towtank/agent/shell/listen"
	"towtank/agent/unit"
	"towtank/lib/httplimit"
	"towtank/lib/version"
)

// The prefixes of the metric names of the agent and of the controller.
const (
	AgentMetrics      = "towtank_agent"
	ControllerMetrics = "towtank_controller"
)

// ServeMetrics serves the Prometheus endpoint /metrics and the probes /healthz and /readyz on the TCP address
// HOST:PORT. The names of Towtank's own metrics begin with the given prefix. The returned function stops the server.
func ServeMetrics(address, prefix string, i *Inspector) (closeServer func() error, err error) {
	l, err := listen.TCP(address)
	if err != nil {
		return nil, fmt.Errorf("metrics: %w", err)
	}
	mux := http.NewServeMux()
	i.Probes(mux)
	mux.Handle("GET /metrics", promhttp.HandlerFor(i.registry(prefix), promhttp.HandlerOpts{}))
	server := httplimit.Server(mux)
	go func() { _ = server.Serve(l) }() // ends with Close
	return server.Close, nil
}

func (i *Inspector) registry(prefix string) *prometheus.Registry {
	r := prometheus.NewRegistry()
	r.MustRegister(collectors.NewGoCollector(), collectors.NewProcessCollector(collectors.ProcessCollectorOpts{}),
		collector{prefix, i})
	return r
}

// collector is a prometheus.Collector that samples the metrics of the agent or controller for each scrape. It reads the
// loop's state on the loop's goroutine, between two events, so that those values are consistent with each other.
type collector struct {
	prefix string
	i      *Inspector
}

// Describe implements prometheus.Collector. It describes no metrics, because the set of metrics changes at run time.
func (collector) Describe(chan<- *prometheus.Desc) {}

func (c collector) Collect(out chan<- prometheus.Metric) {
	s := &sample{prefix: c.prefix}
	if err := c.i.runOnLoop(context.Background(), func() { c.i.sample(s) }); err != nil {
		out <- prometheus.NewInvalidMetric(prometheus.NewDesc(c.prefix, "The event loop did not respond.", nil, nil),
			err)
		return
	}
	c.i.NATUsage.sample(s, s.egressIPs)
	for _, m := range s.metrics {
		out <- m
	}
}

// sample accumulates the metrics of one scrape. Its methods take labels as alternating names and values.
type sample struct {
	prefix  string
	metrics []prometheus.Metric
	// egressIPs are the Egress IPs that this node holds.
	egressIPs []netip.Addr
}

func (s *sample) desc(name, help string, labels []string) (d *prometheus.Desc, values []string) {
	var names []string
	for i := 0; i+1 < len(labels); i += 2 {
		names = append(names, labels[i])
		values = append(values, labels[i+1])
	}
	return prometheus.NewDesc(s.prefix+"_"+name, help, names, nil), values
}

func (s *sample) gauge(name, help string, v int, labels ...string) {
	d, values := s.desc(name, help, labels)
	s.metrics = append(s.metrics, prometheus.MustNewConstMetric(d, prometheus.GaugeValue, float64(v), values...))
}

func (s *sample) counter(name, help string, v uint64, labels ...string) {
	d, values := s.desc(name, help, labels)
	s.metrics = append(s.metrics, prometheus.MustNewConstMetric(d, prometheus.CounterValue, float64(v), values...))
}

func (s *sample) histogram(name, help string, h *agent.Histogram, labels ...string) {
	d, values := s.desc(name, help, labels)
	n, sum, buckets := h.Snapshot()
	s.metrics = append(s.metrics, prometheus.MustNewConstHistogram(d, n, sum, buckets, values...))
}

func boolToInt(b bool) int {
	if b {
		return 1
	}
	return 0
}

// sample adds the metrics of the agent or controller to the scrape s, except for those of NATUsage. It runs on the
// queue's goroutine.
func (i *Inspector) sample(s *sample) {
	s.gauge("build_info", "Always 1. The label has the version of the program.", 1, "version", version.Source())
	s.gauge("ready",
		"1 if the program is ready. An agent is ready if it can start Pods and the node has rejected none of its "+
			"configuration. A controller is ready once its watches have synced.", boolToInt(i.Subject.Ready()))
	for kind, k := range i.Cluster.Known() {
		s.gauge("api_objects", "Number of Kubernetes objects in the program's cache, by kind.", k.Objects, "kind", kind)
	}
	outdated := 0
	if o := i.Cluster.outage.oldest(); o != nil {
		outdated = int(time.Since(o.Since).Seconds())
	}
	s.gauge("api_outdated_seconds", "Time for which the API server has been unreachable, in seconds, or 0.", outdated)
	s.gauge("api_requests_open", "Number of requests to the API server that are in flight.", i.Journal.openRequests)
	i.Journal.sample(s)
	switch t := i.Subject.(type) {
	case *agent.Loop:
		i.sampleLoop(s, t)
	case interface{ Leading() bool }:
		s.gauge("leading", "1 if this controller is the leader.", boolToInt(t.Leading()))
	}
}

// sample adds the journal's metrics to the scrape s: writes, the outcomes of datapath operations, API requests and CNI
// calls.
func (j *Journal) sample(s *sample) {
	for k, n := range j.writeCounts {
		s.counter("writes_total", "Number of batches of operations sent, by destination (seam) and class.",
			n, "seam", k.seam, "class", string(k.class))
	}
	for k, n := range j.opCounts {
		s.counter("ops_total",
			"Number of operations on single flows, routes, rules and similar objects, by class and outcome.",
			n, "class", string(k.class), "outcome", k.outcome.String())
	}
	for k, n := range j.requestCounts {
		s.counter("api_requests_total", "Number of finished requests to the API server, by kind, verb and result.",
			n, "kind", k.kind, "verb", k.verb, "result", k.result)
	}
	for k, n := range j.callCounts {
		s.counter("cni_requests_total",
			"Number of finished CNI requests, by verb and error code. The code 0 means success.",
			n, "verb", string(k.verb), "code", strconv.Itoa(k.code))
	}
	for verb, h := range j.callDurations {
		s.histogram("cni_request_duration_seconds", "Time that the agent took to handle a CNI request, in seconds.",
			h, "verb", string(verb))
	}
}

// sampleLoop adds to the scrape s the metrics that the agent has but the controller does not.
func (i *Inspector) sampleLoop(s *sample, loop *agent.Loop) {
	st := loop.Status()
	s.gauge("switch_connected", "1 if the agent is connected to Open vSwitch.", boolToInt(st.Connected))
	s.gauge("members",
		"Number of nodes that are alive according to gossip.", len(st.Alive))
	s.gauge("isolated", "1 if this node has lost its network, and therefore takes over no addresses.",
		boolToInt(st.Isolated))
	s.gauge("cni_requests_open", "Number of CNI requests in progress.", i.Journal.openCalls)
	if i.Refused != nil {
		s.counter("packets_refused_total",
			"Number of packets that the agent rejected with a TCP reset or an ICMP error.", i.Refused())
	}
	if i.Connections != nil {
		i.Connections.sample(s)
	}
	if i.Drops != nil {
		i.Drops.sample(s, loop.Env().Cfg.NetworkPolicy)
	}
	byKind := func(name, help string, units []string) {
		for kind, n := range countUnitsByKind(loop, units) {
			s.gauge(name, help, n, "kind", kind)
		}
	}
	byKind("units_dirty", "Number of units whose configuration must be recomputed, by kind.", st.Dirty)
	byKind("units_pending", "Number of units whose configuration is not yet installed on the node, by kind.",
		st.Pending)
	var waiting []string
	for _, q := range st.Quarantined {
		waiting = append(waiting, q.Unit)
	}
	byKind("units_quarantined", "Number of units that wait for a retry after the node rejected them, by kind.", waiting)
	byKind("units",
		"Number of units, by kind. A unit is the configuration for one item, such as a Pod or a Service port.",
		loop.Env().Store.Units())
	for kind, n := range loop.Env().Store.Count() {
		s.gauge("node_objects",
			"Number of flows, routes, rules and similar objects in the node's desired state, by kind.",
			n, "kind", string(kind))
	}
	sampleEncryption(s, st.Encryption)
	sampleTables(s, loop)
	sampleEgresses(s, loop)
	samplePools(s, loop)
	sampleStats(s, loop.Stats())
}

// countUnitsByKind returns how many of the named units belong to each kind of unit, such as Pod sandboxes or Service
// ports. Kinds without units are included with a count of 0.
func countUnitsByKind(loop *agent.Loop, units []string) map[string]int {
	n := map[string]int{}
	for _, k := range loop.Kinds() {
		n[k] = 0
	}
	for _, u := range units {
		n[unit.KindOf(u).Name]++
	}
	return n
}

// sampleTables adds the gauges that count Kubernetes objects to the scrape s: Pods, Services, endpoints,
// NetworkPolicies and Egresses.
func sampleTables(s *sample, loop *agent.Loop) {
	env := loop.Env()
	s.gauge("pods", "Number of Pod sandboxes that are attached to this node's network.", env.Sandboxes.Len())
	s.gauge("services", "Number of Services in the agent's cache.", env.Services.Len())
	ports := map[string]int{"IPv4": 0, "IPv6": 0}
	for _, u := range env.Store.Units() {
		if unit.KindOf(u) == unit.ServicePort.Kind {
			ports[familyOf(unit.ServicePort.Key(u).V6)]++
		}
	}
	// These two gauges also have the label "family", which queries written for the first release use.
	for family, n := range ports {
		s.gauge("service_ports", "Number of Service ports that the agent serves, by IP family.",
			n, "ip_family", family, "family", family)
	}
	endpoints := map[string]int{"IPv4": 0, "IPv6": 0}
	for _, sl := range env.Slices.All() {
		endpoints[familyOf(sl.AddressType == discoveryv1.AddressTypeIPv6)] += len(sl.Endpoints)
	}
	for family, n := range endpoints {
		s.gauge("service_endpoints", "Number of endpoints in the cached EndpointSlices, by IP family.",
			n, "ip_family", family, "family", family)
	}
	ignored := env.NetworkPolicies.Len()
	if env.Cfg.NetworkPolicy == config.PolicyEnforce {
		ignored = 0
	}
	s.gauge("network_policies_not_enforced", "Number of NetworkPolicies that exist but are not enforced.", ignored)
	balancers := 0
	for _, eg := range env.Egresses.All() {
		if serviceip.IsService(eg) {
			balancers++
		}
	}
	s.gauge("egresses", "Number of Egresses in the agent's cache.", env.Egresses.Len()-balancers)
	s.gauge("service_external_ips", "Number of Services that use an ExternalIPPool.", balancers)
	s.gauge("egress_ips", "Number of Egress IPs and load-balancer IPs that this node holds.", len(env.Marks.All()))
}

func familyOf(v6 bool) string {
	if v6 {
		return "IPv6"
	}
	return "IPv4"
}

// sampleStats adds the loop's counters and histograms from st to the scrape s.
func sampleStats(s *sample, st agent.Stats) {
	s.counter("turns_total", "Number of iterations of the agent's event loop.", st.Turns)
	s.counter("renders_total", "Number of times that the configuration of a unit was computed.", st.Renders)
	s.counter("changes_total", "Number of updates that the agent has sent to the node.", st.Changes)
	s.counter("reads_total", "Number of audits, in which the agent reads the node's configuration.", st.Audits)
	s.counter("repairs_total", "Number of objects that an audit found missing or changed on the node.", st.Repairs)
	s.counter("orphans_deleted_total", "Number of leftover objects that the agent has deleted from the node.",
		st.Orphans)
	for kind, n := range st.Refusals {
		s.counter("unit_refusals_total", "Number of times that the node rejected the configuration of a unit, by kind.",
			n, "kind", kind)
	}
	s.histogram("change_duration_seconds", "Time from sending an update to the node until its last result, in seconds.",
		&st.ChangeTime)
	for kind, h := range st.UnitTime {
		s.histogram("unit_duration_seconds",
			"Time from an event until the affected unit is installed on the node, in seconds.", h, "kind", kind)
	}
	// These metrics have the same names as in kube-proxy.
	for family, h := range st.ServiceTime {
		s.histogram("sync_proxy_rules_duration_seconds",
			"Time from an event until the affected Service port is installed on the node, in seconds.",
			h, "ip_family", string(family))
	}
	for family, n := range st.ServiceChanges {
		s.counter("sync_proxy_rules_service_changes_total", "Number of Service changes received from the API server.",
			n, "ip_family", string(family))
	}
	for family, n := range st.EndpointChanges {
		s.counter("sync_proxy_rules_endpoint_changes_total",
			"Number of EndpointSlice changes received from the API server.", n, "ip_family", string(family))
	}
}

// Serve starts two HTTP servers. One serves i.Handler on the given unix socket. The other serves the metrics and probes
// on the given TCP address. An empty socket path or address disables that server. The names of Towtank's own metrics
// begin with the given prefix. The returned function stops both servers.
func (i *Inspector) Serve(socket, address, prefix string) (closeAll func() error, err error) {
	var closers []func() error
	closeAll = func() error {
		var errs []error
		for _, f := range closers {
			errs = append(errs, f())
		}
		return errors.Join(errs...)
	}
	if socket != "" {
		f, err := ServeLocal(socket, i.Handler())
		if err != nil {
			return nil, err
		}
		closers = append(closers, f)
	}
	if address != "" {
		f, err := ServeMetrics(address, prefix, i)
		if err != nil {
			return nil, errors.Join(err, closeAll())
		}
		closers = append(closers, f)
	}
	return closeAll, nil
}
