package ovs_test

import (
	"fmt"
	"maps"
	"net/netip"
	"regexp"
	"slices"
	"strings"
	"testing"

	"towtank/agent/config"
	"towtank/agent/pipeline"
	"towtank/datapath"
	"towtank/datapath/openflow"
)

// The test traces which endpoint Open vSwitch picks for each value of the hash's lowest bits, so the shares are exact.
// A megaflow that matches neither the source port nor the higher bits serves all connections with that value.
func TestSharesOfEndpoints(t *testing.T) {
	megaflow := regexp.MustCompile(`Megaflow: .*`)
	picked := regexp.MustCompile(`set_field:(\w+)->reg3`)
	for _, c := range []struct{ endpoints, values int }{
		{3, 32}, {9, 128}, {16, 256}, {17, 256}, {25, 256}, {26, 512}, {129, 2048}, {256, 1024}, {700, 8192},
	} {
		t.Run(fmt.Sprint(c.endpoints), func(t *testing.T) {
			l := start(t)
			l.addPort()
			s := &pipeline.Service{Unit: "svcport/a", Proto: openflow.ProtoTCP, ClusterGroup: 1,
				SubGroups: func(_ uint32, i int) uint32 { return 2 + uint32(i) },
				Frontends: []pipeline.Frontend{{Addr: netip.MustParseAddr("10.96.0.1"), Port: 80}}}
			for ip := netip.MustParseAddr("10.10.0.1"); len(s.Cluster) < c.endpoints; ip = ip.Next() {
				s.Cluster = append(s.Cluster, pipeline.Backend{AddrPort: netip.AddrPortFrom(ip, 8080)})
			}
			list := &pipeline.List{}
			(&pipeline.Node{Cfg: &config.Config{}}).ServiceFlows(list, s)
			// Without the DNAT flows, a trace ends when the endpoint is selected.
			objects := slices.DeleteFunc(list.Objects(), func(o datapath.Object) bool {
				f, ok := o.(*openflow.Flow)
				return ok && f.Table() == pipeline.TableEndpointDNAT
			})
			objects = append(objects, flow(t, "cookie=0x100000000000000,actions=set_field:0x10000->reg4,goto_table:33"))
			for i, r := range l.apply(datapath.StageBundle, put(objects...)...) {
				if r.Outcome == datapath.Refused {
					t.Fatalf("%.200s: %v", objects[i], r.Err)
				}
			}
			there := l.dump()
			shares := map[string]int{}
			for _, o := range objects {
				if !slices.Contains(there, string(o.Kind())+" "+o.String()) {
					t.Fatalf("%.200s is not read back", o)
				}
			}
			for v := range c.values {
				trace, err := l.server.Call("ofproto/trace", "br-int",
					fmt.Sprintf("in_port=1,tcp,nw_dst=10.96.0.1,tp_src=40000,tp_dst=80,dp_hash=%#x", 1<<31|v))
				endpoint := picked.FindStringSubmatch(trace)
				if err != nil || endpoint == nil {
					t.Fatalf("no endpoint is picked: %v\n%s", err, trace)
				}
				if m := megaflow.FindString(trace); strings.Contains(m, "tp_src") || strings.Contains(m, "0x8000") {
					t.Fatalf("a megaflow for one connection: %s", m)
				}
				shares[endpoint[1]]++
			}
			all := slices.Collect(maps.Values(shares))
			if least, most := slices.Min(all), slices.Max(all); len(all) != c.endpoints || 10*most > 11*least {
				t.Errorf("%d endpoints get %d to %d of %d values", len(all), least, most, c.values)
			}
		})
	}
}
