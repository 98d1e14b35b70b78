//go:build linux

package daemon_test

import (
	"context"
	"net/http"
	"testing"
	"time"

	. "github.com/onsi/gomega"
	"github.com/vishvananda/netlink"

	"towtank/agent/shell/daemon"
)

// An agent whose node has lost its address is alive but not ready. It gets ready on the same port.
func TestProbesWhileTheAgentWaitsForItsAddress(t *testing.T) {
	g := NewWithT(t)
	node := newNode(t, "probes")
	node.run(t, "ip", "addr", "del", "172.18.0.11/16", "dev", "eth0")
	ended := make(chan error)
	go func() { ended <- daemon.Run(t.Context(), node.options) }()
	t.Cleanup(func() { g.Expect(<-ended).To(Succeed()) })
	probe := func(path string) (int, error) {
		response, err := http.Get("http://" + node.options.MetricsAddress + path)
		if err != nil {
			return 0, err
		}
		return response.StatusCode, response.Body.Close()
	}
	g.Eventually(probe, "1m", "50ms").WithArguments("/healthz").Should(Equal(http.StatusOK))
	g.Expect(probe("/readyz")).To(Equal(http.StatusServiceUnavailable))

	node.run(t, "ip", "addr", "add", "172.18.0.11/16", "dev", "eth0")
	g.Eventually(probe, "2m", "50ms").WithArguments("/readyz").Should(Equal(http.StatusOK))
}

// Preflight does not wait for a bridge that the kernel cannot provide.
func TestPreflightWithoutTheModule(t *testing.T) {
	g := NewWithT(t)
	node := newNode(t, "module")
	if _, err := netlink.GenlFamilyGet("ovs_datapath"); err == nil {
		t.Skip("this kernel has the module openvswitch") // a test must not unload it
	}
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	o := node.options
	g.Expect(daemon.Preflight(ctx, o)).To(Succeed(), "the userspace datapath needs no module")

	o.Bridge = "br-kernel"
	o.OpenFlow += ".missing"
	node.run(t, "ovs-vsctl", "--db=unix:"+o.Database, "--no-wait", "add-br", o.Bridge, "--",
		"set", "bridge", o.Bridge, "datapath_type=system")
	g.Expect(daemon.Preflight(ctx, o)).To(MatchError(MatchRegexp("openvswitch is missing.*ovs.datapath=netdev")))
	g.Expect(ctx.Err()).NotTo(HaveOccurred())
}
