//go:build linux

package linux

import (
	"os"
	"path/filepath"
	"testing"
)

// The state file of each release can be opened, and saving it keeps all known keys.
func TestStateOfEveryRelease(t *testing.T) {
	const first = `"sysctls":{"net.ipv4.ip_forward":"0"},"macs":{"gw0":"02:00:00:00:00:01"}`
	const second = first + `,"moved":{"pod1":{"device":"vf0","netns":"/run/netns/a","name":"eth0","mtu":9000}},` +
		`"raised":["eth1"]`
	for stored, want := range map[string]string{
		first: first, second: second, `"version":2,` + second: second, `"version":3,"more":1,` + second: second,
	} {
		path := filepath.Join(t.TempDir(), "state.json")
		if err := os.WriteFile(path, []byte("{"+stored+"}"), 0o600); err != nil {
			t.Fatal(err)
		}
		s, err := openState(path)
		if err == nil {
			err = s.save()
		}
		if got, _ := os.ReadFile(path); err != nil || string(got) != `{"version":2,`+want+"}" {
			t.Errorf("{%s} became %s, error %v", stored, got, err)
		}
	}
}
