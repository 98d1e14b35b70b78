package bundle

import (
	"encoding/json"
	"fmt"
	"net/netip"
	"testing"
	"time"

	. "github.com/onsi/gomega"

	"towtank/agent/config"
	"towtank/agent/config/settings"
	"towtank/agent/config/settings/settingstest"
	"towtank/agent/inspect/snapshot"
	"towtank/internal/try/inputs"
	"towtank/internal/try/plan"
	"towtank/lib/version"
	"towtank/scenarios/lang"
)

// oneNode is a cluster with a policy, so that the setting networkPolicy matters.
const oneNode = `{"apiVersion": "v1", "kind": "List", "items": [
{"apiVersion": "v1", "kind": "Node", "metadata": {"name": "n1"}, "spec": {"podCIDRs": ["10.244.1.0/24"]},
 "status": {"addresses": [{"type": "InternalIP", "address": "192.0.2.1"}]}},
{"apiVersion": "networking.k8s.io/v1", "kind": "NetworkPolicy", "metadata": {"name": "deny", "namespace": "default"},
 "spec": {"podSelector": {}}}]}`

var oneNodeManifest = lang.Manifest{Name: "cluster.json", Data: []byte(oneNode)}

// bundleWithNode returns a bundle whose node n1 runs with the given settings.
func bundleWithNode(g Gomega, file *config.Settings) *Bundle {
	n := snapshot.Node{Version: version.Source(), Config: config.Config{Settings: *file}}
	n.Features.Datapath = "system"
	n.Config.NodeName = "n1"
	n.Config.PodCIDRs = []netip.Prefix{netip.MustParsePrefix("10.244.1.0/24")}
	n.Config.TransportV4 = netip.MustParsePrefix("192.0.2.1/24")
	n.Config.ServiceCIDRs = []netip.Prefix{netip.MustParsePrefix("10.96.0.0/12")}
	n.Config.Defaults()
	data, err := json.Marshal(n)
	g.Expect(err).NotTo(HaveOccurred())
	return &Bundle{Name: "bundle", objects: []byte(oneNode), snapshotByNode: map[string][]byte{"n1": data}}
}

func planWithConfigMap(text string, more ...lang.Manifest) (*plan.Plan, error) {
	const format = `{"apiVersion": "v1", "kind": "ConfigMap", "data": {"settings.yaml": %q},
		"metadata": {"name": "towtank-agent", "namespace": "kube-system"}}`
	configMap := lang.Manifest{Name: "settings.json", Data: fmt.Appendf(nil, format, text)}
	return plan.NewForReal(plan.Real{}, "", append(more, configMap)...)
}

func simulatedSettings(p *plan.Plan) *config.Settings {
	options := p.File.Options("sim")
	return &options.Settings
}

// A changedSetting is a settings file, with its text, that changes one setting.
type changedSetting struct {
	*settings.Setting
	file *config.Settings
	text string
}

// sources has a function for each source of settings, which builds a plan from that source.
var sources = map[string]func(Gomega, changedSetting) (*plan.Plan, error){
	"a bundle": func(g Gomega, c changedSetting) (*plan.Plan, error) {
		b := bundleWithNode(g, c.file)
		if c.Name == "serviceCIDRs" {
			b.settings = []byte(c.text)
		}
		p, err := b.Plan("")
		if err == nil {
			g.Expect(p.Real.Compared).To(ConsistOf("n1"))
		}
		return p, err
	},
	"a bundle without nodes": func(_ Gomega, c changedSetting) (*plan.Plan, error) {
		b := &Bundle{Name: "bundle", objects: []byte(oneNode), settings: []byte(c.text)}
		return b.Plan("")
	},
	"a ConfigMap": func(_ Gomega, c changedSetting) (*plan.Plan, error) {
		return planWithConfigMap(c.text, oneNodeManifest)
	},
	"serve": func(_ Gomega, c changedSetting) (*plan.Plan, error) {
		var given lang.Option
		if err := inputs.AddOption(&given, c.Name+"="+settings.Format(c.Value(c.file))); err != nil {
			return nil, err
		}
		var real plan.Real
		real.SetServed(given)
		return plan.NewForReal(real, "", oneNodeManifest)
	},
}

// Each source of settings must give the simulated agents a setting, or else the plan must report it.
func TestEachSettingIsHonouredOrReported(t *testing.T) {
	for source, build := range sources {
		for _, s := range settings.Table {
			t.Run(source+"/"+s.Name, func(t *testing.T) {
				g := NewWithT(t)
				file, text := settingstest.Changed(t, &s, s.TankDefault())
				p, err := build(g, changedSetting{&s, file, text})
				if source == "serve" && s.Simulation == settings.NotSimulated {
					g.Expect(err).To(MatchError(ContainSubstring("not simulated")))
					return
				}
				g.Expect(err).NotTo(HaveOccurred())
				simulated := simulatedSettings(p)
				switch {
				case s.Simulation == settings.Simulated:
					g.Expect(s.Value(simulated)).To(Equal(s.Value(file)))
				default:
					g.Expect(p.Assumptions).To(ContainElement(MatchRegexp(": %s(=false)? is not simulated$", s.Name)))
				}
			})
		}
	}
}

// What an agent computes for itself, such as the MTU, is no setting of the user.
func TestBundleReportsOnlyWhatWasSet(t *testing.T) {
	g := NewWithT(t)
	s := settings.Defaults()
	s.ProxyAll = true
	p, err := bundleWithNode(g, &s).Plan("")
	g.Expect(err).NotTo(HaveOccurred())
	g.Expect(p.Unsimulated).To(BeEmpty())
}

func TestRunningAgentOverridesTheBundlesConfigMap(t *testing.T) {
	g := NewWithT(t)
	b := bundleWithNode(g, &config.Settings{})
	b.settings = []byte("{strictEgress: true, exceptCIDRs: [10.0.0.0/8], memberTimeout: 20s, ofALaterRelease: 1}")
	p, err := b.Plan("")
	g.Expect(err).NotTo(HaveOccurred())
	simulated := simulatedSettings(p)
	g.Expect(simulated.StrictEgress).To(BeFalse())
	g.Expect(simulated.ExceptCIDRs).To(BeEmpty())
	g.Expect(simulated.MemberTimeout).To(Equal(20 * time.Second))
	g.Expect(p.Assumptions).To(ContainElement(HaveSuffix("have no effect: ofALaterRelease")))
}

// Made-up nodes are outside the user's networks, and would serve no node port.
func TestNodePortAddressesNeedRealNodes(t *testing.T) {
	g := NewWithT(t)
	p, err := planWithConfigMap("nodePortAddresses: [192.0.2.0/24]", lang.Manifest{Name: "pod.yaml",
		Data: []byte("{apiVersion: v1, kind: Pod, metadata: {name: a}, spec: {containers: [{name: c, image: c}]}}")})
	g.Expect(err).NotTo(HaveOccurred())
	g.Expect(simulatedSettings(p).NodePortAddresses).To(BeEmpty())
	g.Expect(p.Assumptions).To(ContainElement(HaveSuffix("nodePortAddresses is not simulated")))
}
