//go:build linux

package netns

import (
	"slices"
	"testing"
)

// The first look at a node can come before ovs-vswitchd has created the device for the agent's tunnel.
func TestDevicesOfTheDatapathAreNotForeign(t *testing.T) {
	got := sortHost(`@ovsport
vpn0,{}
@link
3: ovs-system: <BROADCAST,MULTICAST> mtu 1500
4: genev_sys_6081: <BROADCAST,MULTICAST,UP> mtu 65000 master ovs-system
5: vxlan_sys_4789: <BROADCAST,MULTICAST,UP> mtu 65000 master ovs-system
6: vxlan.other: <BROADCAST,MULTICAST,UP> mtu 1450
`, nil).foreign
	if want := []string{"OVS port vpn0", "link vxlan.other"}; !slices.Equal(got, want) {
		t.Errorf("foreign objects: found %q, want %q", got, want)
	}
}
