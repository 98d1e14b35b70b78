package shell

import (
	"net/netip"
	"reflect"
	"testing"

	"github.com/hashicorp/memberlist"
	"k8s.io/klog/v2"
)

// No map of Members keeps a node that is gone, whether its Node was deleted before or after its agent left.
func TestRemovedNodeIsForgotten(t *testing.T) {
	loopback := netip.MustParseAddr("127.0.0.1")
	for _, isDeletedFirst := range []bool{false, true} {
		cfg := MembersConfig{Node: "n1", Bind: netip.AddrPortFrom(loopback, 0)}
		cfg.Ping = func(netip.Addr) bool { return true }
		m, err := NewMembers(NewQueue(), cfg, func(any) {}, klog.Background())
		if err != nil {
			t.Fatal(err)
		}
		t.Cleanup(m.Close)
		m.runLocked(func() { m.peers = map[string]netip.Addr{"n1": loopback, "n2": loopback} })
		events := eventDelegate{m, memberlist.DefaultLANConfig()}
		events.NotifyJoin(&memberlist.Node{Name: "n2", Addr: loopback.AsSlice(), Meta: gossipDelegate{m}.NodeMeta(0)})
		remaining := map[string]netip.Addr{"n1": loopback}
		if isDeletedFirst {
			m.SetPeers(remaining)
		}
		events.NotifyLeave(&memberlist.Node{Name: "n2", Meta: []byte(leavingMetadata)})
		m.SetPeers(remaining)
		m.runLocked(func() {
			name := reflect.ValueOf("n2")
			for field, v := range reflect.ValueOf(m).Elem().Fields() {
				if v.Kind() == reflect.Map && v.Type().Key() == name.Type() && v.MapIndex(name).IsValid() {
					t.Errorf("Node deleted first: %t: Members.%s still has n2", isDeletedFirst, field.Name)
				}
			}
		})
	}
}
