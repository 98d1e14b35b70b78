package ovsdb

import "testing"

// The agent takes over the ports that Antrea's agent creates, but not the ports of other programs.
func TestAntreaPorts(t *testing.T) {
	const podPort = `web-1a2b3c external_ids:attached-mac=0a:00:00:00:00:01 external_ids:container-id=c1 ` +
		`external_ids:ip-address=10.10.1.2,fd00::2 external_ids:pod-name=web external_ids:pod-namespace=shop`
	for text, want := range map[string]struct {
		ours bool
		role string
		pod  string
	}{
		`antrea-gw0 type=internal external_ids:antrea-type=gateway`:         {true, RoleGateway, ""},
		`my-gw type=internal external_ids:antrea-type=gateway`:              {true, RoleGateway, ""},
		`antrea-tun0 type=geneve`:                                           {true, RoleTunnel, ""},
		podPort:                                                             {true, "", "c1/eth0 shop/web"},
		`web-1a2b3c external_ids:container-id=c1 external_ids:pod-name=web`: {false, "", ""}, // foreign
		`eth1 external_ids:antrea-type=uplink`:                              {false, "uplink", ""},
		`tap7 external_ids:iface-id=x`:                                      {false, "", ""},
	} {
		p, err := ParsePort(text)
		if err != nil {
			t.Fatal(err)
		}
		pod := ""
		if a, ok := p.AntreaPod(); ok {
			pod = a.Container + "/" + a.Ifname + " " + a.Namespace + "/" + a.Name
		}
		if p.Ours() != want.ours || p.Role() != want.role || pod != want.pod {
			t.Errorf("%s: ours %t, role %q, Pod %q; want %v", text, p.Ours(), p.Role(), pod, want)
		}
	}
}
