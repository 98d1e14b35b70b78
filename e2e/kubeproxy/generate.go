package main

import (
	"bytes"
	"fmt"
	"math/rand/v2"
	"regexp"
	"slices"
	"strings"

	corev1 "k8s.io/api/core/v1"
	"sigs.k8s.io/yaml"

	"towtank/scenarios/fuzz"
	"towtank/scenarios/lang"
)

const flushNAT = "iptables -t nat -F"

// proxyNameLabel is the label that some seeds give all their Services. kube-proxy would then serve none of them.
const proxyNameLabel = "labels: {service.kubernetes.io/service-proxy-name: towtank}, "

// externalIPs matches the externalIPs field in a manifest. The fuzzer creates some Services that try to hijack an
// address through this field. The function generate empties the field in those Services, because kube-proxy lets a
// Service take over any address (CVE-2020-8554).
var externalIPs = regexp.MustCompile(`externalIPs: \[[^\]]*\]`)

// generate returns the fuzzer's scenario for a seed, adapted to kube-proxy. If the boolean argument is true, the
// scenario is for nodes that run kube-proxy without Towtank's agent.
func generate(seed uint64, alone bool) (*lang.File, error) {
	cfg := fuzz.DefaultConfig()
	cfg.OneCard = true // the checks of kube-proxy expect nodes with one address
	// Those changes include addresses that two Services claim, for which kube-proxy has no rule.
	cfg.NoFieldChanges = true
	if alone {
		cfg.Profile = "services"
	}
	f, err := fuzz.Generate(seed, cfg)
	if err != nil {
		return nil, err
	}
	for i, m := range f.Files {
		if bytes.Contains(m.Data, []byte("namespace: intruder")) || bytes.Contains(m.Data, []byte("name: taken,")) {
			f.Files[i].Data = externalIPs.ReplaceAll(m.Data, []byte("externalIPs: []"))
		}
		f.Files[i].Data = bytes.ReplaceAll(f.Files[i].Data, []byte(proxyNameLabel), nil)
	}
	a := &adapter{file: f, rand: rand.New(rand.NewPCG(seed, 0))}
	lines := beforeLifecycle(f.Lines)
	f.Lines = nil
	if !alone {
		a.add("option proxyAll=false")
	}
	for _, l := range lines {
		option, isOption := l.Step.(lang.Option)
		switch {
		case isOption && slices.Contains([]string{"proxyAll", "dirty"}, option.Settings[0].Key):
			// Drop these options. "dirty" would install leftover rules of an earlier kube-proxy.
		case isOption && slices.Contains([]string{"transportInterface", "noSNAT"}, option.Settings[0].Key):
			// The checks of kube-proxy expect nodes with one address, which masquerade their Pods.
		case isOption && option.Settings[0].Key == "serviceProxyName":
			// Its label has been removed from the Services.
		case alone && len(l.Only) > 0 && !(isOption && option.Settings[0].Key == "datapath"):
			// These are the steps of encryption, which needs the agent.
		case alone:
			a.addWithoutAgent(l)
		default:
			f.Lines = append(f.Lines, l)
		}
	}
	for i := range f.Lines {
		f.Lines[i].Number = i + 1
	}
	return f, a.err
}

// beforeLifecycle returns the scenario lines that precede the first cluster lifecycle step, such as a node joining. The
// fuzzer puts such steps at the end of a scenario. They are left out because the simulator does not restart kube-proxy
// when its Node changes. The removal of kube-proxy, which begins with a copy of its chains, is such a step too.
func beforeLifecycle(lines []lang.Line) []lang.Line {
	for i, l := range lines {
		switch step := l.Step.(type) {
		case lang.NodeJoin, lang.NodeRemove, lang.NodeChange, lang.APIBackup, lang.ConntrackFill:
			return lines[:i]
		case lang.Host:
			if strings.HasSuffix(step.Text, "-N KUBE-NODEPORTS") {
				return lines[:i]
			}
		}
	}
	return lines
}

// adapter builds a scenario for kube-proxy from the lines of a generated scenario.
type adapter struct {
	file    *lang.File
	rand    *rand.Rand
	streams []string // the names of the streams that may be stopped, oldest first
	started int      // the number of streams started so far
	skipped []string // the Pods of cni steps, which are left out
	created []string // the Pods of pod steps
	err     error
}

func (a *adapter) add(format string, args ...any) {
	step, err := lang.ParseStep(fmt.Sprintf(format, args...))
	if err != nil {
		a.err = err
		return
	}
	a.file.Lines = append(a.file.Lines, lang.Line{Step: step})
}

func (a *adapter) pick(list ...string) string { return list[a.rand.IntN(len(list))] }

// addWithoutAgent adapts line l of a generated scenario to nodes that run only kube-proxy, and adds the result to the
// new scenario:
//   - A step that needs Towtank's agent is dropped.
//   - A fault that was meant for the agent is changed to hit kube-proxy.
//   - A step that applies a Service is followed by steps that start UDP clients for that Service.
func (a *adapter) addWithoutAgent(l lang.Line) {
	switch s := l.Step.(type) {
	case lang.CNI:
		a.skipped = append(a.skipped, s.Pod.Name)
		return
	case lang.Pod:
		a.created = append(a.created, s.Name)
	case lang.Delete:
		if a.neverCreated(s.Object.Name) {
			return
		}
	case lang.PodReady:
		if s.Pod.Backend != "" { // it refers to the result of a probe, and probes are dropped
			return
		}
	case lang.OVS, lang.Probe, lang.Stream, lang.StreamStop, lang.Open, lang.Send, lang.Close, lang.Inject,
		lang.Clock, lang.ExpectOwner, lang.ExpectStatus, lang.ExpectEvent, lang.ExpectWrites, lang.ExpectClean,
		lang.ExpectObjects, lang.ExpectDump, lang.Observe:
		return
	case lang.Patch:
		if a.neverCreated(s.Object.Name) {
			return
		}
	case lang.Agent:
		if s.Op == "antrea" {
			s.Op = "kill"
		}
		l.Step = s
	case lang.Fail:
		if !s.Clear {
			if s.Node.Name != lang.Controller {
				a.add("fail %s iptables skip=%d mode=%s", s.Node.Name, s.Skip, a.pick("refuse", "refuse", "die-after"))
			}
			return
		}
	case lang.Host:
		if s.Pod.IsZero() && strings.HasPrefix(s.Text, "iptables") {
			a.add("host %s : %s", s.Node.Name, flushNAT)
		}
		return
	case lang.External:
		if s.Name == "ext" {
			defer a.addEarlyClients()
		}
	case lang.Apply:
		defer a.addServiceClients(s.File)
	}
	a.file.Lines = append(a.file.Lines, l)
}

func (a *adapter) neverCreated(name string) bool {
	return name != "" && slices.Contains(a.skipped, name) && !slices.Contains(a.created, name)
}

// addEarlyClients adds a client Pod to the scenario. In an IPv4 cluster, it also starts UDP streams from an external
// host to addresses that Services may get later.
func (a *adapter) addEarlyClients() {
	a.add("pod default/udp node=n1")
	a.add("settle")
	if !a.file.Options("sim").IPv4() {
		return
	}
	for range 6 {
		host := a.pick("10", "11", "12", "13", "20", "21")
		a.stream("ext", fmt.Sprintf("192.0.2.%s:%s/udp", host, a.pick("53", "80")))
	}
	a.streams = nil // they never stop
}

// addServiceClients adds steps that start a stream of requests to each UDP port of the Service in the named manifest.
// It does nothing if the manifest is not a Service.
func (a *adapter) addServiceClients(name string) {
	i := slices.IndexFunc(a.file.Files, func(m lang.Manifest) bool { return m.Name == name })
	var s corev1.Service
	if yaml.Unmarshal(a.file.Files[i].Data, &s) != nil || s.Kind != "Service" {
		return
	}
	for _, p := range s.Spec.Ports {
		switch {
		case p.Protocol != corev1.ProtocolUDP:
		case s.Spec.Type == corev1.ServiceTypeNodePort && a.rand.IntN(2) == 0:
			a.stream("ext", fmt.Sprintf("nodeport/n1/%s/%s:%s", s.Namespace, s.Name, p.Name))
		default:
			from := a.pick("default/udp", "node/n1", "node/n2")
			a.stream(from, fmt.Sprintf("svc/%s/%s:%d/udp", s.Namespace, s.Name, p.Port))
		}
	}
}

// maxStreams limits the UDP streams to Services that run at once in a generated scenario. Starting another stream stops
// the oldest.
const maxStreams = 8

func (a *adapter) stream(from, to string) {
	if len(a.streams) == maxStreams {
		a.add("stream-stop %s", a.streams[0])
		a.streams = a.streams[1:]
	}
	a.started++
	name := fmt.Sprint("udp", a.started)
	a.streams = append(a.streams, name)
	a.add("stream %s %s -> %s sport=%d every=10s flow=one", name, from, to, 5000+a.started)
}
