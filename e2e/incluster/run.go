//go:build linux

package incluster

import (
	"cmp"
	"encoding/json"
	"fmt"
	"net/netip"
	"regexp"
	"slices"
	"strings"
	"sync"
	"time"

	"towtank/agent/config/settings"
	"towtank/internal/remote"
	"towtank/scenarios/judge/invariant"
	"towtank/scenarios/lang"
	"towtank/scenarios/runner"
	"towtank/sim/kube"
	"towtank/sim/packet"
)

// backend is the name by which scenario files and results refer to this package's way of running scenarios: in a real
// cluster.
const backend = "cluster"

// sharedSite holds the connection to the real cluster that all scenario runs of this process share, or the error from
// opening it. The first call of Settings.Available sets it.
var sharedSite struct {
	once sync.Once
	site *Site
	err  error
}

// Available returns nil if scenarios can run in the cluster, and otherwise an error with the reason. The first call in
// a process connects to the cluster and prepares it (see Open). Later calls return the same result.
func (s Settings) Available() error {
	sharedSite.once.Do(func() {
		c, err := remote.Connect(s.Kubeconfig, "")
		if err == nil {
			sharedSite.site, err = Open(s, c, c)
		}
		sharedSite.err = err
	})
	return sharedSite.err
}

// Run runs a scenario file in the real cluster, like runner.Run.
func (s Settings) Run(f *lang.File, opts runner.Options, obs runner.Observer) (runner.End, error) {
	if err := s.Available(); err != nil {
		return runner.End{File: f.Name, Backend: backend, Outcome: runner.Fail},
			fmt.Errorf("%w: %w", runner.ErrTank, err)
	}
	return sharedSite.site.Run(f, opts, obs)
}

// Run runs a scenario file in the cluster, or skips it if the cluster cannot support it. Concurrent calls run one after
// the other, because they share the cluster's node ports and addresses.
func (t *Site) Run(f *lang.File, opts runner.Options, obs runner.Observer) (runner.End, error) {
	t.runMu.Lock()
	defer t.runMu.Unlock()
	opts.Backend = backend
	failed := runner.End{File: f.Name, Backend: backend, Outcome: runner.Fail}
	var why string
	if len(f.Backends()) == 0 {
		var err error
		if why, err = t.whySkipFile(f); err != nil {
			return failed, fmt.Errorf("%w: %w", runner.ErrCall, err)
		}
		if why == "" {
			if f, why, err = t.translate(f); err != nil {
				return failed, fmt.Errorf("%w: %w", runner.ErrTank, err)
			}
		}
	}
	if why != "" {
		end := runner.End{File: f.Name, Backend: backend, Seed: opts.Seed, Outcome: runner.Skip, Why: why}
		obs.End(end)
		return end, nil
	}
	var in *tank
	opts.NewTank = func(lang.Options, func([]invariant.Result)) (_ runner.Tank, err error) {
		in, err = newTank(t)
		return in, err
	}
	opts.Cannot = func(to lang.Address, f runner.Flow) string { return in.whySkipFlow(to, f) }
	opts.Unseen = whySkipStep
	defer func() {
		if in != nil {
			in.close()
		}
	}()
	return runner.Run(f, opts, obs)
}

// whySkipFile finds the first step that prevents the scenario file f from running in a real cluster. It returns that
// step's line number and the reason as one message, or "" if there is no such step.
func (t *Site) whySkipFile(f *lang.File) (string, error) {
	list, err := f.Expand()
	if err != nil {
		return "", err
	}
	hosts := 0
	var totalAdvance time.Duration
	for i := range list {
		in := &list[i]
		if !in.RunsOn(backend) || whySkipStep(in.Step) != "" {
			continue
		}
		why := steps.Cannot(in.Step)
		switch st := in.Step.(type) {
		case lang.Option:
			why = t.settingsMismatch(f, st)
		case lang.Advance:
			totalAdvance += st.Duration
			if totalAdvance > maxAdvance {
				why = fmt.Sprintf("more than %s pass in all advances of the file together, and they are real ones",
					maxAdvance)
			}
		case lang.External:
			hosts++
			why = cmp.Or(t.whySkipExternal(st, hosts), why)
		case lang.Label:
			for _, c := range st.Changes {
				if strings.HasPrefix(c.Key, "topology.kubernetes.io/") {
					why = "zones are those of the cluster"
				}
			}
		case lang.PodTerminate:
			if st.NotServing {
				why = "a kubelet does not say any more that a Pod is not ready which is ending"
			}
		case lang.Patch:
			why = whySkipPatch(st)
		case lang.NodeCordon, lang.NodeUncordon:
			why = "the Nodes are the cluster's own"
		case lang.Annotate:
			why = "the nodes' annotations are the cluster's own"
		case lang.Pod:
			switch {
			case len(st.IPs) > 0:
				why = reasonFixedPodIPs
			case st.NoAdd:
				why = "a kubelet starts every Pod of its node"
			}
		case lang.DNS, lang.Lookup:
			why = "the agents learn names only from the cluster's own DNS servers"
		case lang.Host:
			why = "nobody types commands on the nodes of a real cluster"
		case lang.HostAddress:
			if t.numFreeIPs == 0 {
				why = reasonNoFreeIPs
			}
		}
		if why == "" && namesIPv6(in.Step) {
			why = reasonIPv4Only
		}
		if why != "" {
			return fmt.Sprintf("line %d: %s", in.Line.Number, why), nil
		}
	}
	return "", nil
}

// whySkipPatch returns the reason why the patch would not reach the real cluster, or "" if it does.
func whySkipPatch(st lang.Patch) string {
	kind, _ := kube.KindNamed(st.Object.Kind) // the step itself reports an unknown kind
	var patch struct{ Status any }
	_ = json.Unmarshal([]byte(st.JSON), &patch) // the parser has checked it
	switch {
	case kind == kube.KindNode:
		return "the Nodes are the cluster's own"
	case patch.Status != nil && kind != kube.KindService:
		return "only the statuses of Services are written to a real cluster"
	}
	return ""
}

// whySkipExternal returns the reason why this machine cannot act as the external host that the step st declares, or ""
// if it can. hostCount is the number of external hosts that the scenario has declared up to and including that step.
func (t *Site) whySkipExternal(st lang.External, hostCount int) string {
	switch {
	case hostCount > 1:
		return "there is one host outside the cluster, this machine"
	case len(st.IPs) > 0 || st.Net != "" || !st.Next.IsZero():
		return "the host outside is this machine, with the address and the routes that it has"
	}
	return t.whyNoOutside
}

const reasonFixedPodIPs = "Pods get the addresses that the cluster gives them"

const reasonNoFreeIPs = "no addresses are free for Egresses: --free-addresses says which are"

// settingsMismatch compares the option step o of the file f with the cluster. It describes the first option that
// differs or cannot be compared, or returns "" if all match.
func (t *Site) settingsMismatch(f *lang.File, o lang.Option) string {
	var keys []string
	for _, option := range o.Settings {
		switch {
		case settings.IsRetired(option.Key):
		case settings.Lookup(option.Key) != nil:
			keys = append(keys, option.Key)
		case option.Key == "ip":
			if option.Value == "v6" {
				return reasonIPv4Only
			}
		case option != lang.Setting{Key: "dirty", Value: "false"}:
			return fmt.Sprintf("it sets %s, and a real cluster stays as it is", option.Key)
		}
	}
	options := f.Options(backend)
	wanted := &options.Settings
	for _, key := range keys {
		s := settings.Lookup(key)
		want := settings.Format(s.Value(wanted))
		if have := settings.Format(s.Value(&t.agents.Settings)); want != have {
			return fmt.Sprintf("it is for %s=%s, and the agents have %s", key, want, cmp.Or(have, "none"))
		}
	}
	return ""
}

const reasonIPv4Only = "scenarios have IPv4 alone in a real cluster"

var hexAndColons = regexp.MustCompile(`[0-9a-fA-F:]+`)

func namesIPv6(st lang.Step) bool {
	text := st.String()
	isIPv6 := func(word string) bool {
		_, err := netip.ParseAddr(word)
		return err == nil
	}
	return strings.Contains(text, "family=v6") || slices.ContainsFunc(hexAndColons.FindAllString(text, -1), isIPv6)
}

// onlyIPv6 reports whether a scenario step uses IPv6 and can be skipped without affecting the IPv4 steps, such as a
// probe to an IPv6 address. It returns false for a step that creates an API object, even if the step names an IPv6
// address.
func onlyIPv6(st lang.Step) bool {
	switch st.(type) {
	case lang.Probe, lang.Trace, lang.Open, lang.Send, lang.Stream, lang.StreamStop, lang.HostAddress,
		lang.ExpectOwner, lang.ExpectStatus, lang.ExpectEvent, lang.ExpectDump, lang.ExpectRecords:
		return namesIPv6(st)
	}
	return false
}

// whySkipStep returns the reason for skipping one scenario step while the other steps still run, or "" if there is no
// such reason. It skips IPv6 traffic and checks, steps that inject raw frames, and checks that a real cluster cannot
// support.
func whySkipStep(st lang.Step) string {
	if onlyIPv6(st) {
		return reasonIPv4Only
	}
	switch s := st.(type) {
	case lang.ExpectStatus:
		if text := st.String(); strings.Contains(text, "10.10.") || strings.Contains(text, "message=") {
			return "the addresses of Pods and the names in messages are others in a real cluster"
		}
	case lang.ExpectOwner:
		if podAddresses.Contains(s.IP) {
			return "it names an address of a Pod network, and the cluster's nodes have others"
		}
	case lang.Observe, lang.ExpectRecords:
		return "this backend does not read the agents' records"
	case lang.ExpectWrites:
		return "the agents of a real cluster have others' work, too: what they write is not counted"
	case lang.ExpectDump:
		if s.Where != "store" {
			return "the switches and hosts of a real cluster are not read, only what their agents want"
		}
	case lang.Inject, lang.Forge:
		return "no frames are made up in a real cluster"
	}
	return ""
}

// whySkipFlow returns the reason why the test traffic f cannot be sent in a real cluster, or "" if it can be sent. The
// parameter destination is the traffic's target as the scenario file wrote it.
func (t *tank) whySkipFlow(destination lang.Address, f runner.Flow) string {
	if f.Proto == packet.ProtoSCTP {
		return "the peers have no SCTP"
	}
	if f.Bind.IsValid() {
		return "clients here bind to no address"
	}
	if f.Proto == packet.ProtoTCP && f.Size > maxSegment {
		return "TCP cuts to the size of its segments"
	}
	if f.From.Name == t.host && t.host != "" {
		if f.Next != "" || !t.onLink(f.To) {
			return "the routes of this machine, the host outside, lead to the nodes' own addresses only"
		}
	}
	if destination.Kind == lang.AddrIP && podAddresses.Contains(destination.IP) {
		return "it names a Pod's address, and the cluster gives others"
	}
	if n := t.nodeAt(f.To); n != nil && n.serveErr != nil && f.Port == servedPort {
		return n.serveErr.Error()
	}
	return ""
}

// maxSegment is the size of the largest TCP packet, in bytes, that is sent as a single segment.
const maxSegment = 1430
