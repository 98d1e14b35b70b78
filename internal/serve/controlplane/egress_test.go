package controlplane

import "testing"

func TestOnlyRealHostsAreDialled(t *testing.T) {
	for host, want := range map[string]bool{
		"127.0.0.1": true, "::1": true, "localhost": true, "hooks.example.com": true,
		"10.96.0.7": false, "fd00:96::7": false, "::ffff:10.10.1.2": false, "127.96.0.7": false, "10.96.0.7.": false,
		"10.96.7": false, "0xa600007": false, "": false, "hook.shop.svc": false, "hook.shop.svc.Cluster.Local.": false,
	} {
		if got := isRealHost(host); got != want {
			t.Errorf("%q: got %t, want %t", host, got, want)
		}
	}
}
