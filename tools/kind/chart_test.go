package main

import "testing"

func TestAClusterKeepsItsDatapath(t *testing.T) {
	const installed = `{"ovs": {"datapath": "netdev"}}`
	for _, c := range []struct{ values, wanted, want string }{
		{"{}", "system", "system"},
		{installed, "", "netdev"}, {installed, "netdev", "netdev"}, {installed, "system", ""},
	} {
		got, err := chooseDatapath(c.values, c.wanted, image{})
		if got != c.want || (err != nil) != (c.want == "") {
			t.Errorf("%+v: got %q, %v", c, got, err)
		}
	}
}
