package reason_test

import (
	"net/netip"
	"testing"

	"github.com/onsi/gomega"
	"k8s.io/apimachinery/pkg/runtime"

	"towtank/scenarios/judge/reason"
	"towtank/sim/kube"
	"towtank/sim/packet"
)

type noObjects struct{}

func (noObjects) List(kube.Kind) []runtime.Object                       { return nil }
func (noObjects) Events(kube.Kind, string, string) []kube.RecordedEvent { return nil }

func TestWhyUsesTheSettingsAndTheTrace(t *testing.T) {
	g := gomega.NewWithT(t)
	c := reason.Cluster{Objects: noObjects{}, ServiceCIDRs: []netip.Prefix{netip.MustParsePrefix("10.96.0.0/16")}}
	x := reason.Connection{To: netip.MustParseAddrPort("10.96.0.7:80")}
	g.Expect(c.Why(x)).To(gomega.Equal("no Service has the address 10.96.0.7"))
	x = reason.Connection{End: reason.End{Event: packet.PoweredOff{Machine: "n2"}}}
	g.Expect(c.WhyWithNames(x, nil)).To(gomega.Equal("n2 is off"))
}
